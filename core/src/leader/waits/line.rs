//! Decides when the samples of one line amount to a change that history should record.
//!
//! A reason is recorded once two samples in a row agree on it, with the time of the first. A
//! recorded reason ends once two samples in a row differ from it, even if they disagree.

use crate::state::view::WaitCode;
use crate::state::{ClassId, LineReason};
use crate::time::Timestamp;

/// The leader's knowledge of one line.
#[derive(Debug)]
pub(super) struct WatchedLine {
    /// The line's class and its generation, because class ids are reused.
    pub(super) class: (ClassId, Option<u64>),
    /// The reason in the line's latest wait entry.
    pub(super) recorded: Option<LineReason>,
    /// When the holders in `recorded` were last compared with the current ones.
    pub(super) checked_at: Timestamp,
    /// The latest sample.
    pub(super) current: Option<LineReason>,
    change: Option<Change>,
}

/// Since `at`, every sample has differed from the recorded reason.
#[derive(Debug)]
struct Change {
    at: Timestamp,
    /// `None` if the line was empty, or if the samples disagree.
    code: Option<WaitCode>,
    is_confirmed: bool,
}

impl WatchedLine {
    pub(super) const fn new(class: (ClassId, Option<u64>), at: Timestamp) -> Self {
        Self { class, recorded: None, checked_at: at, current: None, change: None }
    }

    pub(super) fn sample(&mut self, at: Timestamp, reason: Option<LineReason>) {
        let code = reason.as_ref().map(|it| it.code);
        let recorded = self.recorded.as_ref().map(|it| it.code);
        self.current = reason;
        self.change = match self.change.take() {
            Some(change) if change.code == code => Some(Change { is_confirmed: true, ..change }),
            Some(change) if recorded.is_some() && (change.is_confirmed || code != recorded) => {
                Some(Change { code: None, is_confirmed: true, ..change })
            }
            Some(_) | None => {
                (code != recorded).then_some(Change { at, code, is_confirmed: false })
            }
        };
    }

    /// The time and code of a confirmed change that is not recorded yet.
    pub(super) fn due(&self) -> Option<(Timestamp, Option<WaitCode>)> {
        self.change.as_ref().filter(|it| it.is_confirmed).map(|it| (it.at, it.code))
    }

    /// Whether the latest sample agrees with the recorded reason.
    pub(super) const fn is_settled(&self) -> bool {
        self.change.is_none()
    }

    /// Notes that a wait entry with this reason was drafted at `at`.
    pub(super) fn set_recorded(&mut self, at: Timestamp, reason: Option<LineReason>) {
        (self.recorded, self.checked_at, self.change) = (reason, at, None);
        // If the entry only ended a reason, the latest sample is the first of the next one.
        let current = self.current.take();
        self.sample(at, current);
    }
}
