//! A few seeded simulations for a bare `cargo test`.
//!
//! They are here because `dtask-sim` is not a default member of the workspace: if it were,
//! `cargo build --release` would also build the simulator.
#![cfg(not(madsim))]

use dtask_sim::run::{RunPlan, report, run};
use dtask_sim::world::Sabotage;

#[test]
fn seeded_simulations_keep_every_invariant() {
    // The tests of `dtask-sim` run the seeds below 16.
    let plan = RunPlan {
        first: 16,
        count: 6,
        profile: None,
        seconds: None,
        probed_within: 0,
        stop_at_failure: true,
        sabotage: Sabotage::Honest,
    };
    let summary = run(&plan, |_, _| {});
    if let Some((config, outcome)) = summary.failures.first() {
        panic!("{}", report(config, outcome));
    }
    assert_eq!(summary.seeds, plan.count);
}
