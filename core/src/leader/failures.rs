//! Logs permanently failed runs at a limited rate, so that a burst of failures cannot slow the node
//! or fill its disk. The rest are only counted.

use core::time::Duration;

use crate::effect::{Effect, Note};
use crate::id::RecordRef;
use crate::machine::Outbox;
use crate::state::State;
use crate::time::Instant;

/// The most failures logged per [`WINDOW`]: about as many as a person can read.
const TOLD_MAX: u32 = 10;
const SPAN: Duration = Duration::from_secs(1);

/// The rate limiter for log events about failed runs.
#[derive(Debug, Default)]
pub(super) struct Failures {
    since: Instant,
    told: u32,
    /// Failures since the last one that was logged.
    untold: u64,
}

impl Failures {
    pub(super) fn tell(
        &mut self,
        now: Instant,
        run: RecordRef,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        // A recurring task that finishes is not a run. Its last run was already logged.
        let Some((task, view)) = state.run_of(run) else { return };
        if self.since + SPAN <= now {
            (self.since, self.told) = (now, 0);
        }
        if self.told >= TOLD_MAX {
            self.untold += 1;
            return;
        }
        self.told += 1;
        let untold = core::mem::take(&mut self.untold);
        let (run, attempts, why) = (view.run, view.attempts, view.reason);
        out.push(Effect::Note(Note::Failed { task, run, attempts, why, untold }));
    }
}
