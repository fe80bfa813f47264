//! The codes that the scheduler records as the reason of a skipped or failed run.
//!
//! A reason is stored as text, because it can also be a handler's error or a sentence. The codes
//! are therefore frozen, like everything in [`crate::stored_text`].

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReasonCode {
    /// An earlier run had not finished, or a task with the same key was already waiting.
    Overlap,
    /// A later run, or a later task with the same key, took its place.
    Replaced,
    /// The fire time was missed.
    Misfire,
    /// The task or the cluster was resumed without catching up.
    Paused,
    /// The rule was edited while the fire time was due.
    Edited,
    /// The run only moves a fire time after a time zone update, and the occurrence still runs. Used
    /// at feature level 1, which has no `Reschedule` command.
    Moved,
    QueueTimeout,
    Deadline,
    OutcomeUnknown,
    Upstream,
    NotNeeded,
    /// A retried workflow reuses the step's result.
    TakenOver,
    /// A calendar closes the fire time. The reason continues with ` by ` and the closure. Level 3.
    Closed,
}

impl ReasonCode {
    /// In the order of the variants.
    const TEXTS: [(Self, &str); 13] = [
        (Self::Overlap, "overlap"),
        (Self::Replaced, "replaced"),
        (Self::Misfire, "misfire"),
        (Self::Paused, "paused"),
        (Self::Edited, "edited"),
        (Self::Moved, "moved by a time zone update"),
        (Self::QueueTimeout, "queue_timeout"),
        (Self::Deadline, "deadline"),
        (Self::OutcomeUnknown, "outcome_unknown"),
        (Self::Upstream, "upstream"),
        (Self::NotNeeded, "not_needed"),
        (Self::TakenOver, "taken_over"),
        (Self::Closed, "closed"),
    ];

    pub const fn as_str(self) -> &'static str {
        Self::TEXTS[self as usize].1
    }

    /// The code that is the whole of this reason.
    pub fn parse(reason: &str) -> Option<Self> {
        Self::TEXTS.iter().find(|(_, text)| *text == reason).map(|(code, _)| *code)
    }

    /// The code of a failed run's reason, in which the names of failed compensations come first.
    pub fn of_failed(reason: &str) -> Option<Self> {
        Self::parse(Self::without_compensations(reason))
    }

    /// A run's reason without the names of failed compensations, unless it has nothing else.
    pub fn without_compensations(reason: &str) -> &str {
        let names = reason.strip_prefix(crate::stored_text::COMPENSATION_FAILED);
        names.and_then(|names| names.split_once("; ")).map_or(reason, |(_, own)| own)
    }

    /// The code of a skipped run's reason.
    pub fn of_skipped(reason: &str) -> Option<Self> {
        let is_closed = reason.starts_with("closed by calendar ");
        if is_closed { Some(Self::Closed) } else { Self::parse(Self::split(reason).0) }
    }

    /// Splits a skipped run's reason before the `;` that starts a count of further fire times.
    pub fn split(reason: &str) -> (&str, &str) {
        reason.split_at(reason.find(';').unwrap_or(reason.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::ReasonCode;

    #[test]
    fn each_code_has_its_own_text_and_a_handler_error_has_no_code() {
        for (code, text) in ReasonCode::TEXTS {
            assert_eq!((code.as_str(), ReasonCode::parse(text)), (text, Some(code)));
        }
        assert_eq!(ReasonCode::parse("deadline; the handler gave up"), None);
        let skipped = "misfire; 2 further fire times were missed";
        assert_eq!(ReasonCode::of_skipped(skipped), Some(ReasonCode::Misfire));
    }
}
