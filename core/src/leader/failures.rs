//! Logs permanently failed runs at a limited rate, so that a burst of failures cannot slow the node
//! or fill its disk. The rest are only counted.

use core::time::Duration;

use crate::effect::{Effect, LogEvent};
use crate::id::RecordRef;
use crate::machine::Outbox;
use crate::state::State;
use crate::time::Instant;

/// The most failures logged per [`WINDOW`]: about as many as a person can read.
const LOGGED_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

/// The rate limiter for log events about failed runs.
#[derive(Debug, Default)]
pub(super) struct FailureLog {
    window_start: Instant,
    logged: u32,
    /// Failures since the last one that was logged.
    suppressed: u64,
}

impl FailureLog {
    pub(super) fn log(
        &mut self,
        now: Instant,
        run: RecordRef,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        // A recurring task that finishes is not a run. Its last run was already logged.
        let Some((task, view)) = state.run_of(run) else { return };
        if self.window_start + WINDOW <= now {
            (self.window_start, self.logged) = (now, 0);
        }
        if self.logged >= LOGGED_MAX {
            self.suppressed += 1;
            return;
        }
        self.logged += 1;
        let suppressed = core::mem::take(&mut self.suppressed);
        let (run, attempts, why) = (view.run, view.attempts, view.reason);
        out.push(Effect::Note(LogEvent::RunFailed { task, run, attempts, why, suppressed }));
    }
}
