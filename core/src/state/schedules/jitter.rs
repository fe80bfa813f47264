//! Computes when the run for a fire time is due. The jitter comes from a keyed hash, so every node
//! computes the same time, and `dtask why` can compute it again later.

use core::fmt;

use crate::id::{RecordRef, Serial};
use crate::rng::mix;
use crate::state::rows::schedules::RunSeries;
use crate::state::{State, digest};
use crate::time::Timestamp;

/// The key of a cluster's jitter. It also keys the digest, so it must not leave the node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct JitterKey(pub u64);

impl JitterKey {
    /// The due time of the run that the schedule `task` has for a fire time.
    pub fn due_time(self, task: Serial, fire_time: Timestamp, jitter_ms: u64) -> Timestamp {
        let jitter = jitter_ms.saturating_mul(1_000);
        if jitter == 0 {
            return fire_time;
        }
        let draw = mix(mix(self.0 ^ task.0).wrapping_add(fire_time.as_micros().cast_unsigned()));
        let wait = ((u128::from(draw) * (u128::from(jitter) + 1)) >> 64) as u64;
        fire_time.plus_micros(i64::try_from(wait).unwrap_or(i64::MAX))
    }
}

impl fmt::Debug for JitterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JitterKey").finish_non_exhaustive()
    }
}

impl State {
    pub const fn jitter_key(&self) -> JitterKey {
        JitterKey(digest::seed(self.key))
    }
}

/// The time at which the run for a fire time is due, with the schedule's current jitter.
pub(super) fn jittered_time(state: &State, task: RecordRef, fire_time: Timestamp) -> Timestamp {
    let details = state.records.series(task.slot).and_then(RunSeries::details);
    let jitter_ms = details.map_or(0, |details| details.jitter_ms);
    state.jitter_key().due_time(task.serial, fire_time, jitter_ms)
}
