//! Notices when the leader falls behind with timers and fire times, and when it has caught up.
//!
//! A run that is still outside its line in such a period may be waiting only for the leader.

use crate::limits;
use crate::state::{WaitEntry, WaitEvent};
use crate::time::Timestamp;

/// How far a leader has acted on due times since its latest own entry.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The leader has acted on all earlier due times. It decreases only with the clock, so an old
    /// due time that appears at once, as with a resume, counts from when the leader could see it.
    handled_until: Timestamp,
    /// History shows the leader as overdue.
    is_recorded: bool,
}

impl Backlog {
    pub(super) const fn new(at: Timestamp) -> Self {
        Self { handled_until: at, is_recorded: false }
    }

    /// Takes the earliest due time that is left at `at`. Returns the wait entry that it calls for.
    pub(super) fn update(&mut self, at: Timestamp, due: Option<Timestamp>) -> Option<WaitEntry> {
        self.handled_until = self.handled_until.max(due.unwrap_or(at)).min(at);
        let is_behind = at.since(self.handled_until) >= limits::OVERDUE_AFTER;
        if is_behind == core::mem::replace(&mut self.is_recorded, is_behind) {
            return None;
        }
        if !is_behind {
            // A delay that stays close to the limit would otherwise cause an entry in every plan.
            self.handled_until = at;
        }
        Some(WaitEntry { at: self.handled_until, event: WaitEvent::Overdue { is_behind } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_noticed_after_the_clock_steps_back() {
        let second = Timestamp::from_seconds;
        let mut backlog = Backlog::new(second(500));
        assert_eq!(backlog.update(second(100), None), None);
        let entry = WaitEntry { at: second(101), event: WaitEvent::Overdue { is_behind: true } };
        assert_eq!(backlog.update(second(103), Some(second(101))), Some(entry));
    }
}
