//! Checks that a seed gives the same trace in every process. All other simulator results depend on
//! it.
#![cfg(not(madsim))]

use std::process::Command;

use dtask_sim::run::{find_nondeterminism, run_seed};
use dtask_sim::world::Sabotage;
use dtask_sim::world::config::{Config, FaultProfile};

/// The committed trace hashes. Refresh them with `dtask-sim hashes --seeds 20 >
/// sim/seeds/golden.txt`.
const GOLDEN: &str = include_str!("../seeds/golden.txt");
/// The number of seeds that also run in a second process. The golden hashes come from a third.
const RERUN_SEEDS: usize = 1;

fn hashes(seeds: usize) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_dtask-sim"))
        .args(["hashes", "--seeds", &seeds.to_string()])
        .output()
        .expect("the binary that cargo built for this test runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("hashes are ASCII")
}

#[test]
fn traces_match_across_processes_and_the_golden_hashes() {
    let golden: Vec<_> = GOLDEN.lines().collect();
    assert_eq!(golden.len(), 20);
    let seeds = golden.len();
    let (first, second) = (hashes(seeds), hashes(RERUN_SEEDS));
    assert_eq!(first.lines().count(), seeds);
    assert_eq!(second.lines().count(), RERUN_SEEDS);
    for (one, other) in first.lines().zip(second.lines()) {
        assert_eq!(one, other, "two processes disagree");
    }
    for (committed, now) in golden.iter().zip(first.lines()) {
        assert_eq!(
            *committed, now,
            "behaviour has changed: if that is intended, refresh sim/seeds/golden.txt and say so in \
             the commit"
        );
    }
}

#[test]
fn differing_trace_is_reported() {
    let config = Config::draw(15, FaultProfile::Clock);
    let hash = run_seed(config.clone(), Sabotage::Honest, false).hash;
    let seen = [(config.clone(), hash), (config, !hash)];
    let different = find_nondeterminism(&seen, Sabotage::Honest);
    let hashes: Vec<_> = different.iter().map(|it| (it.first, it.second)).collect();
    assert_eq!(hashes, [(!hash, hash)]);
}
