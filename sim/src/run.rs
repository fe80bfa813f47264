//! Runs seeds in parallel, summarizes their outcomes and formats failure reports.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Once, mpsc};
use std::time::Instant;

use rayon::prelude::*;

use crate::check::Violation;
use crate::world::config::{Config, FaultProfile};
use crate::world::trace::Probes;
use crate::world::{RunOutcome, Sabotage, World};

/// Exit status when a state machine panicked.
pub const EXIT_CRASH: i32 = 127;
/// Exit status for a violated liveness invariant.
pub const EXIT_LIVENESS: i32 = 128;
/// Exit status for a violated safety invariant or resource limit.
pub const EXIT_SAFETY: i32 = 129;
/// Exit status when one seed produced two different traces.
pub const EXIT_NONDETERMINISM: i32 = 130;
/// Exit status when a required coverage probe was not reached.
pub const EXIT_UNPROBED: i32 = 131;

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static IN_SEED: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook that saves a seed's panic message for its report. The default hook would
/// print it in the middle of other output.
fn capture_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| match IN_SEED.get() {
            true => PANIC.set(Some(info.to_string())),
            false => usual(info),
        }));
    });
}

/// Runs one seed. A panic in a state machine ends the run with the violation `PANIC`.
pub fn run_seed(config: Config, sabotage: Sabotage, verbose: bool) -> RunOutcome {
    capture_panics();
    let run = AssertUnwindSafe(|| {
        let mut world = World::new(config, sabotage);
        if verbose {
            world.verbose();
        }
        world.run()
    });
    IN_SEED.set(true);
    let ran = catch_unwind(run);
    IN_SEED.set(false);
    match ran {
        Ok(outcome) => outcome,
        Err(_) => {
            let text = PANIC.with(|slot| slot.borrow_mut().take()).unwrap_or_default();
            RunOutcome {
                failure: Some(Violation::new("PANIC", text)),
                hash: 0,
                events: 0,
                simulated: 0,
                probes: Probes::default(),
                tail: String::new(),
                entries: 0,
                acknowledged: 0,
            }
        }
    }
}

/// The totals of a set of seeds.
#[derive(Debug, Default)]
pub struct RunSummary {
    pub seeds: u64,
    /// Simulated time, in microseconds.
    pub simulated: u64,
    pub events: u64,
    pub probes: Probes,
    /// The failed seeds, in ascending order.
    pub failures: Vec<(Config, RunOutcome)>,
    /// Real time, in milliseconds.
    pub wall_ms: u128,
    /// A hash of all the seeds' trace hashes.
    pub hash: u64,
}

impl RunSummary {
    fn add(&mut self, config: Config, outcome: RunOutcome) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        self.probes.add(&outcome.probes);
        self.hash = dtask_core::rng::mix(self.hash ^ outcome.hash);
        if outcome.failure.is_some() {
            self.failures.push((config, outcome));
        }
    }

    /// Formats the totals as the last line of the output.
    pub fn line(&self) -> String {
        format!(
            "seeds={} simulated_s={} wall_s={:.1} events={} probes={}/{} violations={}",
            self.seeds,
            self.simulated / 1_000_000,
            self.wall_ms as f64 / 1_000.0,
            self.events,
            self.probes.hit_count(),
            crate::world::trace::Probe::ALL.len(),
            self.failures.len()
        )
    }

    /// The exit status for the most serious failure: safety, then a panic, then liveness.
    pub fn exit_code(&self) -> i32 {
        self.failures
            .iter()
            .filter_map(|(_, outcome)| outcome.failure.as_ref())
            .map(exit_code)
            .min_by_key(|&code| match code {
                EXIT_SAFETY => 0,
                EXIT_CRASH => 1,
                _ => 2,
            })
            .unwrap_or(0)
    }
}

/// Maps a violation to the process's exit status.
pub fn exit_code(violation: &Violation) -> i32 {
    match violation.id {
        "PANIC" => EXIT_CRASH,
        id if id.starts_with('L') => EXIT_LIVENESS,
        _ => EXIT_SAFETY,
    }
}

/// Which seeds to run, and when to stop.
#[derive(Clone, Copy, Debug)]
pub struct RunPlan {
    pub first: u64,
    pub count: u64,
    /// The fault profile. With `None`, each seed gets its [`default_profile`].
    pub profile: Option<FaultProfile>,
    /// Stop after this much real time.
    pub seconds: Option<u64>,
    /// Stop after the batch of seeds that has the first failure.
    pub stop_at_failure: bool,
    /// Run further seeds until every coverage probe is reached, up to this many in total.
    pub probed_within: u64,
    /// A deliberate fault in the simulated host, for the canary.
    pub sabotage: Sabotage,
}

impl RunPlan {
    /// Draws the configuration of a seed.
    pub fn config(&self, seed: u64) -> Config {
        Config::draw(seed, self.profile.unwrap_or(default_profile(seed)))
    }
}

/// The fault profile of a seed when none is specified: seeds rotate through those with faults,
/// 3 in 11 add durable functions to the faults of their turn, and 1 in 11 judges the service.
pub const fn default_profile(seed: u64) -> FaultProfile {
    match seed % 11 {
        6..=8 => FaultProfile::Durable,
        10 => FaultProfile::Service,
        _ => FaultProfile::in_rotation(seed),
    }
}

/// Runs the seeds in parallel, and passes each outcome to `seen` in the order of the seeds. A few
/// seeds take a hundred times as long as most, so a free thread never waits for them.
pub fn run(plan: &RunPlan, mut seen: impl FnMut(&Config, &RunOutcome)) -> RunSummary {
    let begun = Instant::now();
    let mut summary = RunSummary::default();
    let end = plan.first.saturating_add(plan.count);
    let most = end.max(plan.first.saturating_add(plan.probed_within));
    let is_over = AtomicBool::new(false);
    let (sender, outcomes) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let seeds = (plan.first..most).take_while(|_| !is_over.load(Relaxed));
            seeds.par_bridge().try_for_each_with(sender, |sender, seed| {
                let outcome = run_seed(plan.config(seed), plan.sabotage, false);
                sender.send((seed, outcome)).ok()
            })
        });
        let (mut next, mut finished) = (plan.first, BTreeMap::new());
        while !is_over.load(Relaxed) {
            let Some(outcome) = finished.remove(&next) else {
                let Ok((seed, outcome)) = outcomes.recv() else { break };
                finished.insert(seed, outcome);
                continue;
            };
            let config = plan.config(next);
            seen(&config, &outcome);
            summary.add(config, outcome);
            next += 1;
            let is_late = plan.seconds.is_some_and(|most| begun.elapsed().as_secs() >= most);
            let has_failed = plan.stop_at_failure && !summary.failures.is_empty();
            let is_enough = next >= end && summary.probes.missed().is_empty();
            is_over.store(is_late || has_failed || is_enough, Relaxed);
        }
        // The closure owns the receiver, so that a panic in `seen` also stops the threads.
        drop(outcomes);
    });
    summary.wall_ms = begun.elapsed().as_millis();
    summary
}

/// Runs the seeds that once failed, and returns the report of the first that fails again.
pub fn failing_regression() -> Option<String> {
    let lines = include_str!("../seeds/regressions.txt").lines();
    let lines: Vec<_> = lines.filter(|line| !line.starts_with('#') && !line.is_empty()).collect();
    lines.into_par_iter().find_map_first(|line| {
        let mut words = line.split_whitespace();
        let (Some(Ok(profile)), Some(Ok(seed))) =
            (words.next().map(str::parse), words.next().map(str::parse))
        else {
            return Some(format!("expected `profile seed description`: {line}"));
        };
        let config = Config::draw(seed, profile);
        let outcome = run_seed(config.clone(), Sabotage::Honest, false);
        outcome.failure.is_some().then(|| report(&config, &outcome))
    })
}

/// A seed that produced two different traces.
#[derive(Clone, Debug)]
pub struct TraceMismatch {
    pub config: Config,
    /// The trace hash of the first run.
    pub first: u64,
    /// The trace hash of the second run.
    pub second: u64,
}

/// Runs seeds again and returns those whose trace hash differs from the one in `seen`. Any such
/// seed invalidates all other results.
pub fn find_nondeterminism(seen: &[(Config, u64)], sabotage: Sabotage) -> Vec<TraceMismatch> {
    seen.into_par_iter()
        .map(|(config, first)| {
            let second = run_seed(config.clone(), sabotage, false).hash;
            TraceMismatch { config: config.clone(), first: *first, second }
        })
        .filter(|it| it.first != it.second)
        .collect()
}

/// Formats a failure with the end of its trace and the command that repeats it.
pub fn report(config: &Config, outcome: &RunOutcome) -> String {
    let violation = outcome.failure.as_ref().map_or_else(String::new, ToString::to_string);
    let (seed, profile) = (config.seed, config.profile);
    format!(
        "{}VIOLATION {violation}\n  seed {seed}, profile {profile}, simulated {:.6} s, {} entries, \
         {} submits acknowledged\n  drawn: {config:?}\n  repeat: cargo run --release -p dtask-sim -- \
         run --seed {seed} --profile {profile}\n",
        outcome.tail,
        outcome.simulated as f64 / 1e6,
        outcome.entries,
        outcome.acknowledged,
    )
}
