//! Decides when the steps of the selected stages run.
//!
//! Tests on real processes spend most of their time waiting, and they fail if they get no CPU time
//! when they need it. They therefore run one executable at a time in the foreground. Work that does
//! not depend on the wall clock (lints, simulations) runs at the same time in the background.

use std::fmt;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::command::Lane;

/// A named part of `cargo xtask ci` or `cargo xtask test`.
#[derive(Clone, Copy)]
pub(crate) struct Stage {
    pub name: &'static str,
    pub summary: &'static str,
    pub steps: &'static [Step],
}

/// One part of a stage.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// Runs before foreground and background steps. Builds for foreground steps belong here, because a
    /// background build can hold Cargo's lock for minutes.
    First(fn() -> Result<()>),
    /// Depends on timing. No other foreground step runs at the same time.
    Foreground(fn() -> Result<()>),
    /// Gives the same result however slowly it runs. It must run its commands in the given lane.
    Background(fn(Lane) -> Result<()>),
    /// A background step that needs no other step, and builds outside `target/debug`. These have a
    /// lane that starts at once, and uses the time in which the other steps leave a core idle.
    Independent(fn(Lane) -> Result<()>),
}

/// The error of a step that cannot run because an optional tool is missing. The run continues, and
/// its summary reports the stage as skipped with this reason.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skipped(pub &'static str);

impl fmt::Display for Skipped {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "skipped: {}", self.0)
    }
}

impl std::error::Error for Skipped {}

/// A step and the stage that it belongs to.
type Job<'a> = (&'a Stage, Step);

/// How long a step took.
struct Timing {
    stage: &'static str,
    lane: Lane,
    elapsed: Duration,
    skipped: Option<Skipped>,
}

/// Runs the stages of `cargo xtask COMMAND`. After a failure, no further step starts. With `serial`,
/// nothing overlaps.
pub(crate) fn run(command: &str, stages: &[Stage], serial: bool) -> Result<()> {
    let start = Instant::now();
    let jobs = |wanted: fn(&Step) -> bool| -> Vec<Job<'_>> {
        let all = stages.iter().flat_map(|it| it.steps.iter().map(move |step| (it, *step)));
        all.filter(|(_, step)| wanted(step)).collect()
    };
    let first = jobs(|step| matches!(step, Step::First(_)));
    let mut foreground = jobs(|step| matches!(step, Step::Foreground(_)));
    let mut background = jobs(|step| matches!(step, Step::Background(_)));
    let mut independent = jobs(|step| matches!(step, Step::Independent(_)));
    if serial || foreground.is_empty() {
        foreground.splice(..0, background.drain(..).chain(independent.drain(..)));
    }

    let failed = &AtomicBool::new(false);
    let results = std::thread::scope(|scope| {
        let independent = scope.spawn(|| run_lane(command, &independent, Lane::Background, failed));
        let first = run_lane(command, &first, Lane::Foreground, failed);
        let background = scope.spawn(|| run_lane(command, &background, Lane::Background, failed));
        let foreground = run_lane(command, &foreground, Lane::Foreground, failed);
        let [background, independent] = [background, independent]
            .map(|lane| lane.join().unwrap_or_else(|it| resume_unwind(it)));
        [first, foreground, background, independent]
    });
    // The first error is returned.
    for error in results.iter().filter_map(|result| result.as_ref().err()).skip(1) {
        eprintln!("error: {error:#}");
    }
    let mut timings = Vec::new();
    for result in results {
        timings.extend(result?);
    }

    print!("\n{}", summary(stages, &timings, start.elapsed()));
    Ok(())
}

fn summary(stages: &[Stage], timings: &[Timing], elapsed: Duration) -> String {
    let mut rows = format!("  {:8} {:>10} {:>10}\n", "stage", "foreground", "background");
    let mut skipped = Vec::new();
    for Stage { name, .. } in stages {
        let own = || timings.iter().filter(|timing| timing.stage == *name);
        if let Some(reason) = own().find_map(|timing| timing.skipped) {
            rows += &format!("  {name:8} {reason}\n");
            skipped.push(*name);
            continue;
        }
        let [foreground, background] = [Lane::Foreground, Lane::Background].map(|lane| {
            let in_lane = own().filter(|timing| timing.lane == lane);
            in_lane.map(|timing| timing.elapsed).sum::<Duration>().as_secs()
        });
        rows += &format!("  {name:8} {foreground:8} s {background:8} s\n");
    }
    let seconds = elapsed.as_secs();
    if skipped.is_empty() {
        return format!("all stages passed in {seconds} s\n{rows}");
    }
    let (passed, all, skipped) = (stages.len() - skipped.len(), stages.len(), skipped.join(", "));
    format!("{passed} of {all} stages passed in {seconds} s; skipped: {skipped}\n{rows}")
}

fn run_lane(
    command: &str,
    jobs: &[Job<'_>],
    lane: Lane,
    failed: &AtomicBool,
) -> Result<Vec<Timing>> {
    let mut timings = Vec::new();
    for (Stage { name, summary, .. }, step) in jobs {
        if failed.load(Ordering::Relaxed) {
            break;
        }
        let place = if lane == Lane::Background { " (in the background)" } else { "" };
        println!("\n=== {name}{place}: {summary}");
        let start = Instant::now();
        let result = match step {
            Step::First(run) | Step::Foreground(run) => run(),
            Step::Background(run) | Step::Independent(run) => run(lane),
        };
        let skipped: Option<Skipped> =
            result.as_ref().err().and_then(|error| error.downcast_ref()).copied();
        if let Some(reason) = skipped {
            println!("{reason}");
        } else {
            failed.fetch_or(result.is_err(), Ordering::Relaxed);
            result.with_context(|| {
                format!("stage {name} failed; repeat it with `cargo xtask {command} {name}`")
            })?;
        }
        timings.push(Timing { stage: name, lane, elapsed: start.elapsed(), skipped });
    }
    Ok(timings)
}

#[cfg(test)]
mod tests {
    use anyhow::{bail, ensure};

    use super::*;

    const fn stage(name: &'static str, steps: &'static [Step]) -> Stage {
        Stage { name, summary: "", steps }
    }

    #[test]
    fn failure_in_any_lane_fails_the_run_and_names_the_stage() {
        const FOREGROUND: [Stage; 2] = [
            stage("good", &[Step::Background(|_| Ok(()))]),
            stage("bad", &[Step::Foreground(|| bail!("broken"))]),
        ];
        const BACKGROUND: [Stage; 2] = [
            stage("good", &[Step::Foreground(|| Ok(()))]),
            stage("bad", &[Step::Background(|_| bail!("broken"))]),
        ];
        const INDEPENDENT: [Stage; 2] = [
            stage("good", &[Step::Foreground(|| Ok(()))]),
            stage("bad", &[Step::Independent(|_| bail!("broken"))]),
        ];
        for stages in [FOREGROUND, BACKGROUND, INDEPENDENT] {
            for serial in [false, true] {
                let error = run("ci", &stages, serial).expect_err("a step fails");
                assert!(error.to_string().contains("cargo xtask ci bad"), "{error}");
            }
        }
    }

    #[test]
    fn skipped_stage_does_not_stop_the_run_and_is_not_reported_as_passed() {
        const STAGES: [Stage; 2] = [
            stage("deny", &[Step::First(|| Err(Skipped("no tool").into()))]),
            stage("good", &[Step::First(|| Ok(()))]),
        ];
        let jobs: Vec<Job<'_>> = STAGES.iter().map(|stage| (stage, stage.steps[0])).collect();
        let timings =
            run_lane("test", &jobs, Lane::Foreground, &AtomicBool::new(false)).expect("no error");
        assert_eq!(timings.len(), 2);
        let text = summary(&STAGES, &timings, Duration::ZERO);
        assert!(text.starts_with("1 of 2 stages passed in 0 s; skipped: deny\n"), "{text}");
        assert!(text.contains("deny     skipped: no tool"), "{text}");
    }

    #[test]
    fn background_step_runs_in_the_background_only_beside_a_foreground_step() {
        const PROBE: Stage = stage(
            "probe",
            &[Step::Background(|lane| {
                ensure!(lane == Lane::Foreground, "ran in the background");
                Ok(())
            })],
        );
        const TIMED: Stage = stage("timed", &[Step::Foreground(|| Ok(()))]);
        assert!(run("test", &[PROBE], false).is_ok());
        assert!(run("test", &[PROBE, TIMED], true).is_ok());
        assert!(run("test", &[PROBE, TIMED], false).is_err());
    }
}
