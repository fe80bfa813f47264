//! Loads under which a leader's budgets bind. A simulated cluster seldom has the hundreds of due
//! fire times or the competing bulk loads that this takes, so each seed ends with one such load on
//! a `Rig`: a single node with scripted workers, the ledger and the checkers of a leader. Each seed
//! also runs the short scripts, for situations that a simulated cluster does not produce at all.

mod bursts;
mod contention;
mod database;
mod denied;
mod keys;
mod leaks;
mod lines;
mod many_keys;
mod memory;
pub mod months;
mod pushes;
mod rare;
mod readers;
pub(super) mod rig;
mod rotation;
mod solo;
mod times;
mod turns;
mod worker;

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
    leaks::run,
    lines::run,
    bursts::classes,
    rare::run,
];

/// Runs the load of a seed, and the scripts.
pub fn run(seed: u64) -> Verdict {
    let rng = &mut Rng::new(seed).fork("pressure");
    let verdict = LOADS[(seed % LOADS.len() as u64) as usize](rng)
        .and_then(|()| readers::run(rng))
        .and_then(|()| keys::run(rng))
        .and_then(|()| database::run())
        .and_then(|()| denied::s151_denied_task_makes_the_run_diverge())
        .and_then(|()| times::run())
        .and_then(|()| memory::run(&mut Rng::new(seed).fork("memory")))
        .and_then(|()| rotation::run(&mut Rng::new(seed).fork("rotation")))
        .and_then(|()| worker::run(seed))
        .and_then(|()| pushes::run(rng))
        .and_then(|()| turns::run(rng))
        .and_then(|()| if seed % 23 == 1 { many_keys::run() } else { Ok(()) })
        .and_then(|()| if seed.is_multiple_of(4) { months::run(seed) } else { Ok(()) });
    verdict.map_err(|it| Violation::new(it.id, format!("in world/pressure: {}", it.detail)))
}
