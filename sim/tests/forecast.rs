//! Compares forecasts with simulated clusters (S83), and checks that the workloads are varied.
#![cfg(not(madsim))]

use std::collections::BTreeSet;

use dtask_sim::world::forecast::compare;

/// The number of seeds, unless `DTASK_FORECAST_SEEDS` asks for more.
const SEEDS: u64 = 8;

#[test]
fn forecast_has_the_runs_and_skips_of_a_cluster() {
    let seeds =
        std::env::var("DTASK_FORECAST_SEEDS").map_or(SEEDS, |it| it.parse().expect("a number"));
    let (mut endings, mut count) = (BTreeSet::new(), 0);
    for seed in 0..seeds {
        for run in compare(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")) {
            endings.insert(format!("{} {}", run.status.name(), run.reason));
            endings.extend((run.attempts > 1).then(|| "retried".into()));
            endings.extend(run.key.contains('~').then(|| "step".into()));
            count += 1;
        }
    }
    println!("{count} runs in {seeds} seeds");
    let expected = [
        "cancelled ",
        "failed ",
        "failed deadline",
        "failed queue_timeout",
        "retried",
        "skipped overlap",
        "skipped replaced",
        "step",
        "succeeded ",
    ];
    assert_eq!(Vec::from_iter(endings), expected);
}
