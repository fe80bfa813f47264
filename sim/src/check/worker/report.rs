//! The report that a worker owes for an attempt, derived from what its handler produced (P7.6, P7.8).

use bytes::Bytes;
use dtask_core::frame::{AttemptReport, Progress};
use dtask_core::id::Token;
use dtask_core::limits::{
    ERROR_BYTES_MAX, OUTPUT_TAIL_BYTES_MAX, RESULT_BYTES_MAX, SAVED_BYTES_MAX,
};
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::Suspension;
use dtask_core::time::Timestamp;
use dtask_core::worker::HandlerExit;

use crate::check::{Verdict, hold};

/// Why a handler was stopped, from the weakest reason to the one that overrides all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopCause {
    Shutdown,
    Lease,
    /// The leader's timeout or the task's deadline.
    Deadline,
    /// The run timeout, by the worker's clock.
    Timeout,
    Cancel,
}

/// A report without its `error` and `tail`, and what those two must contain.
#[derive(Debug)]
pub(super) struct OwedReport {
    pub(super) fields: AttemptReport,
    /// The handler's own error.
    error: Box<str>,
    /// Present if the worker must put an explanation before the handler's error, with the field or
    /// the code that it must name.
    explanation: Option<&'static str>,
}

impl StopCause {
    const fn outcome(self) -> AttemptOutcome {
        match self {
            Self::Shutdown => AttemptOutcome::Interrupted,
            Self::Lease => AttemptOutcome::Lost,
            Self::Deadline | Self::Timeout => AttemptOutcome::TimedOut,
            Self::Cancel => AttemptOutcome::Cancelled,
        }
    }
}

impl OwedReport {
    /// The report for an attempt that is returned without being started.
    pub(super) fn declined(token: Token, now: Timestamp, cause: StopCause) -> Self {
        let fields = AttemptReport {
            token,
            outcome: cause.outcome(),
            started_at: None,
            finished_at: Some(now),
            exit_code: None,
            retryable: cause != StopCause::Cancel,
            output: Bytes::new(),
            error: Box::default(),
            tail: Bytes::new(),
            again_after_ms: None,
            saved: None,
            retry_after_ms: None,
            retry_exactly: false,
            error_class: Default::default(),
            progress: None,
            not_started: cause.outcome() != AttemptOutcome::Lost,
            suspension: None,
        };
        Self { fields, error: Box::default(), explanation: Some("") }
    }

    /// The report for a handler that ran during `times`. A stop overrides its outcome, unless the
    /// handler knows that its work took effect.
    pub(super) fn finished(
        token: Token,
        (started_at, now): (Timestamp, Timestamp),
        exit: &HandlerExit,
        stop: Option<StopCause>,
        saved: Option<Bytes>,
        progress: Option<Progress>,
    ) -> Self {
        let (mut outcome, mut explanation, mut retryable) = match stop {
            Some(cause) if !exit.conclusive => (
                cause.outcome(),
                Some(if cause == StopCause::Deadline { "deadline" } else { "" }),
                cause != StopCause::Cancel,
            ),
            _ if exit.succeeded => (AttemptOutcome::Succeeded, None, exit.retryable),
            _ if exit.again_after.is_some() || exit.suspension.is_some() => {
                (AttemptOutcome::Interrupted, None, exit.retryable)
            }
            _ => (AttemptOutcome::Failed, None, exit.retryable),
        };
        let (mut output, mut error) = (exit.output.clone(), exit.error.clone());
        // A replay that a stop has cut short says nothing about the code.
        let mut suspension = exit.suspension.clone();
        if suspension.take_if(|it| stop.is_some() && *it == Suspension::Diverged).is_some() {
            error = Box::default();
        }
        let mut saved = saved.filter(|_| outcome != AttemptOutcome::Succeeded);
        let mut too_large = (output.len() > RESULT_BYTES_MAX).then_some("RESULT_TOO_LARGE");
        if too_large.is_some() {
            output.clear();
        }
        if saved.take_if(|saved| saved.len() > SAVED_BYTES_MAX).is_some() {
            too_large = Some("SAVED_TOO_LARGE");
        }
        if too_large.is_some() {
            (outcome, explanation, retryable) = (AttemptOutcome::Failed, too_large, false);
            error = Box::default();
        }
        let is_interrupted = outcome == AttemptOutcome::Interrupted;
        let millis = |delay: std::time::Duration| delay.as_millis() as u64;
        let fields = AttemptReport {
            outcome,
            started_at: Some(started_at),
            exit_code: exit.exit_code,
            error_class: match outcome == AttemptOutcome::Failed && too_large.is_none() {
                true => exit.error_class[..exit.error_class.floor_char_boundary(255)].into(),
                false => Box::default(),
            },
            retryable,
            output: if is_interrupted { Bytes::new() } else { output },
            again_after_ms: exit.again_after.filter(|_| is_interrupted).map(millis),
            saved,
            retry_after_ms: exit
                .retry_after
                .filter(|_| outcome == AttemptOutcome::Failed)
                .map(millis),
            retry_exactly: exit.retry_exactly
                && exit.retry_after.is_some()
                && outcome == AttemptOutcome::Failed,
            progress: progress.map(Box::new),
            not_started: false,
            suspension: suspension.filter(|_| is_interrupted),
            ..Self::declined(token, now, StopCause::Cancel).fields
        };
        Self { fields, error, explanation }
    }

    /// Whether the worker logs a warning for the attempt.
    pub(super) fn is_problem(&self) -> bool {
        match self.fields.outcome {
            AttemptOutcome::Failed | AttemptOutcome::TimedOut | AttemptOutcome::Lost => true,
            AttemptOutcome::Succeeded => !self.error.is_empty(),
            AttemptOutcome::Cancelled | AttemptOutcome::Interrupted => false,
        }
    }

    /// S93: a report has everything that the handler produced and `printed`, up to the size limits.
    pub(super) fn s93_report_is_complete(&self, sent: &AttemptReport, printed: &[u8]) -> Verdict {
        let fields = AttemptReport { error: Box::default(), tail: Bytes::new(), ..sent.clone() };
        hold!("S93", fields == self.fields, "a worker reports {sent:?} instead of {self:?}");
        let has_error = match self.explanation {
            None => *sent.error == self.error[..self.error.floor_char_boundary(ERROR_BYTES_MAX)],
            Some(name) => {
                let is_cut = sent.error.len() <= ERROR_BYTES_MAX
                    && sent.error.len() + size_of::<char>() > ERROR_BYTES_MAX;
                sent.error.contains(name)
                    && (is_cut
                        || sent.error.len() > self.error.len()
                            && sent.error.ends_with(&*self.error))
            }
        };
        hold!("S93", has_error, "a worker reports the error {:?} for {self:?}", sent.error);
        hold!(
            "S93",
            is_tail_of(&sent.tail, printed),
            "token {} printed {} bytes, which do not end with its tail of {} bytes",
            sent.token,
            printed.len(),
            sent.tail.len()
        );
        Ok(())
    }
}

/// A tail is all of the output, or else has the maximum size and says in its first line how much is
/// missing.
fn is_tail_of(tail: &[u8], printed: &[u8]) -> bool {
    if printed.len() <= OUTPUT_TAIL_BYTES_MAX {
        return tail == printed;
    }
    let Some(end) = tail.iter().position(|byte| *byte == b'\n') else { return false };
    let (notice, kept) = tail.split_at(end + 1);
    tail.len() == OUTPUT_TAIL_BYTES_MAX
        && printed.ends_with(kept)
        && notice.starts_with(format!("[{} bytes ", printed.len() - kept.len()).as_bytes())
}
