//! A few seeded simulations for a bare `cargo test`.
//!
//! They are here because `dtask-sim` is not a default member of the workspace: if it were,
//! `cargo build --release` would also build the simulator.
#![cfg(not(madsim))]

use dtask_sim::run::{RunPlan, report, run};
use dtask_sim::world::Sabotage;

/// The trace hashes of the first seeds, one a line.
const GOLDEN: &str = include_str!("../../../sim/seeds/golden.txt");

#[test]
fn seeded_simulations_keep_every_invariant_and_their_golden_hashes() {
    // The tests of `dtask-sim` run the seeds below 16, and the stage `world` those below 40.
    let plan = RunPlan {
        first: 16,
        count: 2,
        profile: None,
        seconds: None,
        probed_within: 0,
        stop_at_failure: true,
        sabotage: Sabotage::Honest,
    };
    let mut hashes = Vec::new();
    let summary = run(&plan, |config, outcome| {
        hashes.push(format!("{} {} {:016x}", config.profile, config.seed, outcome.hash));
    });
    if let Some((config, outcome)) = summary.failures.first() {
        panic!("{}", report(config, outcome));
    }
    assert_eq!(summary.seeds, plan.count);
    let golden: Vec<_> = GOLDEN.lines().skip(16).take(2).collect();
    assert_eq!(
        hashes, golden,
        "the traces have changed; if that is intended, refresh the hashes as \
         docs/internals/simulation.md describes"
    );
}
