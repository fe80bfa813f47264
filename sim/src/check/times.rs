//! Checks the times that a task reports for its failures and its latest edit.

use std::collections::BTreeMap;

use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;

use super::{Verdict, hold};

/// How each task looked after the last entry that changed it, by serial.
#[derive(Clone, Debug, Default)]
pub struct TaskTimes(BTreeMap<u64, ShownTimes>);

#[derive(Clone, Copy, Debug)]
struct ShownTimes {
    failures: u32,
    failing_since: Option<Timestamp>,
    revision: u32,
    spec_changed_at: Option<Timestamp>,
}

impl TaskTimes {
    /// Forgets a task that may return from the history database, which does not restore these times.
    pub fn forget(&mut self, serial: u64) {
        self.0.remove(&serial);
    }

    /// S64: `failing_since` is the time of the first failure after the latest success, and
    /// `spec_changed_at` is the time of the latest edit. `task` was read after an entry with the time
    /// `at`.
    pub fn s64_task_times_match(&mut self, task: &TaskView, at: Timestamp) -> Verdict {
        let now = ShownTimes {
            failures: task.consecutive_failures,
            failing_since: task.failing_since(),
            revision: task.revision,
            spec_changed_at: task.spec_changed_at(),
        };
        let Some(before) = self.0.insert(task.serial, now) else { return Ok(()) };
        let is_new_streak = before.failures == 0 || task.last_success_at == Some(at);
        let failing_since = match now.failures {
            0 => None,
            _ if is_new_streak => Some(at),
            _ => before.failing_since,
        };
        let spec_changed_at = match now.revision == before.revision {
            true => before.spec_changed_at,
            false => Some(at),
        };
        hold!(
            "S64",
            (now.failing_since, now.spec_changed_at) == (failing_since, spec_changed_at),
            "{} went from {before:?} to {now:?} at {at}",
            task.id
        );
        Ok(())
    }
}
