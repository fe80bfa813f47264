//! Runs a few simulator seeds, the seeds that once failed, and the canary.
#![cfg(not(madsim))]

use dtask_sim::run::{RunPlan, exit_code, failing_regression, report, run};
use dtask_sim::world::Sabotage;
use dtask_sim::world::config::FaultProfile;

/// Few seeds, because this build is barely optimized. `cargo xtask test` runs more in a release build.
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
    if let Some(report) = failing_regression() {
        panic!("{report}");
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
