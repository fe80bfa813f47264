//! Decides when the steps of the selected stages run.
//!
//! Tests on real processes spend most of their time waiting, and they fail if they get no CPU time
//! when they need it. They therefore run one at a time in the foreground. Work that does not depend
//! on the wall clock (lints, simulations) runs at the same time in the background.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::command::Lane;

/// A named part of `cargo xtask test`.
#[derive(Clone, Copy)]
pub(crate) struct Stage {
    pub name: &'static str,
    pub summary: &'static str,
    pub steps: &'static [Step],
}

/// One part of a stage.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// Runs before the two lanes start. Builds for foreground steps belong here, because a
    /// background build can hold Cargo's lock for minutes.
    First(fn() -> Result<()>),
    /// Depends on timing. No other foreground step runs at the same time.
    Foreground(fn() -> Result<()>),
    /// Gives the same result however slowly it runs. It must run its commands in the given lane.
    Background(fn(Lane) -> Result<()>),
}

/// A step and the stage that it belongs to.
type Job<'a> = (&'a Stage, Step);

/// How long a step took.
struct Timing {
    stage: &'static str,
    lane: Lane,
    elapsed: Duration,
}

/// Runs the stages. After a failure, no further step starts. With `serial`, nothing overlaps.
pub(crate) fn run(stages: &[Stage], serial: bool) -> Result<()> {
    let start = Instant::now();
    let jobs = |wanted: fn(&Step) -> bool| -> Vec<Job<'_>> {
        let all = stages.iter().flat_map(|it| it.steps.iter().map(move |step| (it, *step)));
        all.filter(|(_, step)| wanted(step)).collect()
    };
    let first = jobs(|step| matches!(step, Step::First(_)));
    let mut foreground = jobs(|step| matches!(step, Step::Foreground(_)));
    let mut background = jobs(|step| matches!(step, Step::Background(_)));
    if serial || foreground.is_empty() {
        foreground.splice(..0, background.drain(..));
    }

    let failed = AtomicBool::new(false);
    let mut timings = run_lane(&first, Lane::Foreground, &failed)?;
    let (foreground, background) = std::thread::scope(|scope| {
        let background = scope.spawn(|| run_lane(&background, Lane::Background, &failed));
        let foreground = run_lane(&foreground, Lane::Foreground, &failed);
        (foreground, background.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    if let (Err(_), Err(error)) = (&foreground, &background) {
        eprintln!("error: {error:#}");
    }
    timings.extend(foreground?);
    timings.extend(background?);

    println!("\nall stages passed in {} s", start.elapsed().as_secs());
    println!("  {:8} {:>10} {:>10}", "stage", "foreground", "background");
    for stage in stages {
        let [foreground, background] = [Lane::Foreground, Lane::Background].map(|lane| {
            let own = timings.iter().filter(|it| it.stage == stage.name && it.lane == lane);
            own.map(|timing| timing.elapsed).sum::<Duration>().as_secs()
        });
        println!("  {:8} {foreground:8} s {background:8} s", stage.name);
    }
    Ok(())
}

fn run_lane(jobs: &[Job<'_>], lane: Lane, failed: &AtomicBool) -> Result<Vec<Timing>> {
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
            Step::Background(run) => run(lane),
        };
        failed.fetch_or(result.is_err(), Ordering::Relaxed);
        result.with_context(|| {
            format!("stage {name} failed; repeat it with `cargo xtask test {name}`")
        })?;
        timings.push(Timing { stage: name, lane, elapsed: start.elapsed() });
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
    fn failure_in_either_lane_fails_the_run_and_names_the_stage() {
        const FOREGROUND: [Stage; 2] = [
            stage("good", &[Step::Background(|_| Ok(()))]),
            stage("bad", &[Step::Foreground(|| bail!("broken"))]),
        ];
        const BACKGROUND: [Stage; 2] = [
            stage("good", &[Step::Foreground(|| Ok(()))]),
            stage("bad", &[Step::Background(|_| bail!("broken"))]),
        ];
        for stages in [FOREGROUND, BACKGROUND] {
            for serial in [false, true] {
                let error = run(&stages, serial).expect_err("a step fails");
                assert!(error.to_string().contains("cargo xtask test bad"), "{error}");
            }
        }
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
        assert!(run(&[PROBE], false).is_ok());
        assert!(run(&[PROBE, TIMED], true).is_ok());
        assert!(run(&[PROBE, TIMED], false).is_err());
    }
}
