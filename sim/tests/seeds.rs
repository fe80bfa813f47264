//! Runs a few simulator seeds, the seeds that once failed, and the canary.
#![cfg(not(madsim))]

use dtask_sim::run::{RunPlan, exit_code, report, run, run_seed};
use dtask_sim::world::Sabotage;
use dtask_sim::world::config::{Config, FaultProfile};

/// Few seeds, because this build is barely optimized. `cargo xtask test` runs hundreds in a release
/// build.
const SEEDS: u64 = 16;

#[test]
fn first_seeds_pass() {
    let plan = RunPlan {
        first: 0,
        count: SEEDS,
        profile: None,
        seconds: None,
        probed_within: 0,
        stop_at_failure: true,
        sabotage: Sabotage::Honest,
    };
    let summary = run(&plan, |_, _| {});
    println!("{}", summary.line());
    if let Some((config, outcome)) = summary.failures.first() {
        panic!("{}", report(config, outcome));
    }
}

#[test]
fn regression_seeds_pass() {
    let text = include_str!("../seeds/regressions.txt");
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let mut words = line.split_whitespace();
        let (Some(profile), Some(seed)) = (words.next(), words.next()) else {
            panic!("a regression is `profile seed what it caught`: {line}");
        };
        let profile: FaultProfile = profile.parse().expect("a profile of config.rs");
        let config = Config::draw(seed.parse().expect("a number"), profile);
        let outcome = run_seed(config.clone(), Sabotage::Honest, false);
        assert!(outcome.failure.is_none(), "{}", report(&config, &outcome));
    }
}

#[test]
fn persisted_before_fsync_is_caught() {
    let plan = RunPlan {
        first: 0,
        count: 64,
        profile: Some(FaultProfile::Elections),
        seconds: None,
        probed_within: 0,
        stop_at_failure: true,
        sabotage: Sabotage::PersistedBeforeSync,
    };
    let summary = run(&plan, |_, _| {});
    let (_, outcome) =
        summary.failures.first().expect("the missing fsync is caught within 64 seeds");
    let violation = outcome.failure.as_ref().expect("a failure names its violation");
    assert_eq!(exit_code(violation), dtask_sim::run::EXIT_SAFETY, "{violation}");
}
