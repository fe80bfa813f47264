//! Runs the real I/O hosts as a cluster under madsim: `cargo sim --test cluster`. `DTASK_SEED=N`
//! repeats one seed and prints every event. `DTASK_SEEDS=FIRST..END` runs a range of seeds.
#![cfg(madsim)]

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use dtask_sim::shells::coverage::EventCounts;
use dtask_sim::shells::params::Sabotage;
use dtask_sim::shells::run::{SeedOutcome, run_seed};

/// The seeds that run unless the environment selects others.
const SEEDS: std::ops::Range<u64> = 0..120;
/// Without `DTASK_LONG`, [`SEEDS`] run in batches of this size until they have reached every probe.
const BATCH: usize = 40;
/// The number of seeds that run twice to detect nondeterminism.
const RERUN_SEEDS: u64 = 4;

fn selected_seeds() -> std::ops::Range<u64> {
    let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
    if let Ok(seed) = std::env::var("DTASK_SEED") {
        return number(&seed)..number(&seed) + 1;
    }
    match std::env::var("DTASK_SEEDS") {
        Ok(range) => {
            let (first, end) = range.split_once("..").expect("DTASK_SEEDS is FIRST..END");
            number(first)..number(end)
        }
        Err(_) => SEEDS,
    }
}

/// Runs seeds on one thread per core, and returns the outcomes in the order of the seeds.
fn run_all(seeds: impl IntoIterator<Item = u64>, verbose: bool) -> Vec<SeedOutcome> {
    let seeds: Vec<u64> = seeds.into_iter().collect();
    let (next, outcomes) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let threads = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
                    let outcome = run_seed(*seed, Sabotage::Honest, verbose);
                    outcomes.lock().expect("no thread panics with it").push(outcome);
                }
            });
        }
    });
    let mut outcomes = outcomes.into_inner().expect("no thread panics with it");
    outcomes.sort_by_key(|outcome| outcome.seed);
    outcomes
}

#[test]
fn default_seeds_pass_and_reach_every_probe() {
    let single = std::env::var("DTASK_SEED").is_ok();
    let seeds = selected_seeds();
    let is_short = seeds == SEEDS && std::env::var_os("DTASK_LONG").is_none();
    let all: Vec<u64> = seeds.clone().collect();
    let mut outcomes: Vec<SeedOutcome> = Vec::new();
    let mut seen = EventCounts::default();
    for batch in all.chunks(if is_short { BATCH } else { usize::MAX }) {
        for outcome in run_all(batch.iter().copied(), single) {
            seen.add(&outcome.seen);
            outcomes.push(outcome);
        }
        if seen.missed().is_empty() {
            break;
        }
    }
    let failed: Vec<&SeedOutcome> = outcomes.iter().filter(|it| it.failure.is_some()).collect();
    println!(
        "seeds={} simulated_s={} events={} acknowledged={} violations={}",
        outcomes.len(),
        outcomes.iter().map(|it| it.simulated).sum::<u64>() / 1_000_000,
        outcomes.iter().map(|it| it.events).sum::<u64>(),
        outcomes.iter().map(|it| it.acknowledged).sum::<usize>(),
        failed.len()
    );
    for outcome in &failed {
        let violation = outcome.failure.as_ref().map_or_else(String::new, ToString::to_string);
        println!("seed {} {violation:.300}", outcome.seed);
    }
    if let Some(outcome) = failed.first() {
        panic!("{}", outcome.report);
    }
    let missed = seen.missed();
    // Only the default seeds must reach every coverage probe.
    assert!(seeds != SEEDS || missed.is_empty(), "never met: {missed:?}");
}

#[test]
fn the_same_seed_gives_the_same_trace_twice() {
    let first = run_all(0..RERUN_SEEDS, false);
    let second = run_all(0..RERUN_SEEDS, false);
    for (one, other) in first.iter().zip(&second) {
        assert_eq!((one.hash, one.events), (other.hash, other.events), "seed {}", one.seed);
    }
}

#[test]
fn regression_seeds_pass() {
    let text = include_str!("../seeds/shells.txt");
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let seeds = lines.map(|line| {
        let word = line.split_whitespace().next().unwrap_or_default();
        word.parse::<u64>().expect("a regression is `seed what it caught`")
    });
    if let Some(outcome) = run_all(seeds, false).iter().find(|it| it.failure.is_some()) {
        panic!("{}", outcome.report);
    }
}

/// Runs a few seeds with a sabotaged host, and returns the id of the first violated invariant.
fn caught(sabotage: Sabotage) -> Option<&'static str> {
    (0..12).find_map(|seed| run_seed(seed, sabotage, false).failure.map(|it| it.id))
}

#[test]
fn persisted_before_fsync_is_caught() {
    assert_eq!(caught(Sabotage::PersistedBeforeSync), Some("S4"));
}

#[test]
fn stored_before_commit_is_caught() {
    let id = caught(Sabotage::StoredBeforeCommit);
    // Nodes refuse to read from a database that lacks tasks they have dropped from memory, so
    // a client's read can time out (L2) before the history is compared.
    assert!(matches!(id, Some("S18" | "S19" | "L2")), "{id:?}");
}

#[test]
fn a_session_that_drops_results_is_caught() {
    let id = caught(Sabotage::SessionDropsResults);
    assert!(matches!(id, Some("L2" | "L3")), "{id:?}");
}
