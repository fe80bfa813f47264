//! Loads under which a leader's budgets bind. A simulated cluster seldom has the hundreds of due
//! fire times or the competing bulk loads that this takes, so each seed ends with one such load on
//! a `Rig`: a single node with scripted workers, the ledger and the checkers of a leader.

mod bursts;
mod contention;
mod lines;
mod rare;
pub(super) mod rig;

use dtask_core::rng::Rng;

use self::rig::Rig;
use crate::check::{Verdict, Violation};

/// The loads. The cheaper ones appear more often, and the length is prime, so that every load meets
/// every profile.
const LOADS: [fn(&mut Rng) -> Verdict; 17] = [
    contention::run,
    lines::run,
    bursts::fire_times,
    contention::run,
    lines::run,
    bursts::starts,
    bursts::retirement,
    contention::run,
    lines::run,
    bursts::broadcasts,
    contention::run,
    lines::run,
    bursts::timers,
    contention::run,
    lines::run,
    bursts::classes,
    rare::run,
];

/// Runs the load of a seed.
pub fn run(seed: u64) -> Verdict {
    let number = (seed % LOADS.len() as u64) as usize;
    LOADS[number](&mut Rng::new(seed).fork("pressure")).map_err(|Violation { id, detail }| {
        Violation::new(id, format!("under load {number} of world/pressure: {detail}"))
    })
}
