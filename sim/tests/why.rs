//! S82: in seeds without faults, `dtask why` names a cause for nearly all the time of long waits.
#![cfg(not(madsim))]

use dtask_sim::run::{report, run_seed};
use dtask_sim::world::Sabotage;
use dtask_sim::world::config::{Config, FaultProfile};
use dtask_sim::world::trace::{Probe, Probes};

/// A few overloaded seeds have most of the long waits, so the share in a small sample is that of a
/// single seed.
const SEEDS: u64 = 64;

/// A calm seed has spare slots, so no run waits long. This one has the workload and the workers of
/// an ordinary seed, and some handlers fail.
fn busy_and_calm(seed: u64) -> Config {
    let Config { load, mix, workers, slots_max, safety_micros, .. } =
        Config::draw(seed, FaultProfile::Swarm);
    let calm = Config::draw(seed, FaultProfile::Calm);
    let mut config = Config { load, mix, workers, slots_max, safety_micros, ..calm };
    config.worker.fail_permille = 100;
    config
}

#[test]
fn at_most_5_percent_of_long_waits_is_unknown() {
    let mut probes = Probes::default();
    for config in (0..SEEDS).map(busy_and_calm) {
        let outcome = run_seed(config.clone(), Sabotage::Honest, false);
        assert!(outcome.failure.is_none(), "{}", report(&config, &outcome));
        probes.add(&outcome.probes);
    }
    let seconds =
        |probe: Probe| probes.counts().find(|(name, _)| *name == probe.name()).map_or(0, |it| it.1);
    let (waited, unknown) = (seconds(Probe::WhyWaitedSecond), seconds(Probe::WhyUnknownSecond));
    println!("{unknown} of {waited} s are unknown");
    assert!(waited >= 1_000, "the seeds have only {waited} s of long waits");
    assert!(unknown * 20 <= waited, "{unknown} of {waited} s are unknown");
}
