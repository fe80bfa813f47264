//! Stands in for the workers' handlers: ends each attempt after its drawn duration, at its run
//! timeout or when the leader stops it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use bytes::Bytes;
use dtask_core::frame::AttemptReport;
use dtask_core::id::{SessionId, Token};
use dtask_core::seeded_bugs::Bug;
use dtask_core::spec::{AttemptOutcome, StopReason};
use dtask_core::state::OpenAttempt;
use dtask_core::time::Timestamp;

use super::gauges::Usage;
use super::{Outcome, Sample};

/// An attempt on a worker.
pub(super) struct Handler {
    pub(super) session: SessionId,
    pub(super) usage: Usage,
    started_at: Timestamp,
    ends_at: Timestamp,
    outcome: AttemptOutcome,
    retryable: bool,
}

/// The running attempts of all workers.
#[derive(Default)]
pub(super) struct Stubs {
    running: BTreeMap<Token, Handler>,
    ends: BTreeSet<(Timestamp, Token)>,
}

impl Stubs {
    pub(super) fn start(
        &mut self,
        session: SessionId,
        attempt: &OpenAttempt,
        sample: Sample,
        usage: Usage,
    ) {
        let timeout = Duration::from_millis(attempt.run_timeout_ms);
        let times_out = sample.duration >= timeout && !Bug::ForecastIgnoresTimeout.is_on();
        let (duration, outcome) = match sample.outcome {
            _ if times_out => (timeout, AttemptOutcome::TimedOut),
            Outcome::Succeeded => (sample.duration, AttemptOutcome::Succeeded),
            Outcome::Failed | Outcome::FailedPermanently => {
                (sample.duration, AttemptOutcome::Failed)
            }
            Outcome::TimedOut => (sample.duration, AttemptOutcome::TimedOut),
        };
        // Every attempt takes some time, so that the clock advances and its slot is counted.
        let ends_at = attempt.opened_at + duration.max(Duration::from_micros(1));
        let retryable = times_out || sample.outcome != Outcome::FailedPermanently;
        let started_at = attempt.opened_at;
        let handler = Handler { session, usage, started_at, ends_at, outcome, retryable };
        self.running.insert(attempt.token, handler);
        self.ends.insert((ends_at, attempt.token));
    }

    /// Ends an attempt now, like a handler that exits as soon as it is signaled.
    pub(super) fn stop(&mut self, now: Timestamp, token: Token, why: StopReason) {
        let Some(handler) = self.running.get_mut(&token) else { return };
        self.ends.remove(&(handler.ends_at, token));
        self.ends.insert((now, token));
        handler.ends_at = now;
        (handler.outcome, handler.retryable) = match why {
            StopReason::Cancelled | StopReason::Terminated => (AttemptOutcome::Cancelled, false),
            StopReason::TimedOut => (AttemptOutcome::TimedOut, true),
        };
    }

    pub(super) fn next_end(&self) -> Option<Timestamp> {
        self.ends.first().map(|(at, _)| *at)
    }

    /// Removes the next attempt if it ends by `now`, and returns its report.
    pub(super) fn pop(&mut self, now: Timestamp) -> Option<(Handler, AttemptReport)> {
        self.next_end().filter(|at| *at <= now)?;
        let (_, token) = self.ends.pop_first()?;
        let handler = self.running.remove(&token)?;
        let report = AttemptReport {
            token,
            outcome: handler.outcome,
            started_at: Some(handler.started_at),
            finished_at: Some(now),
            exit_code: None,
            retryable: handler.retryable,
            output: Bytes::new(),
            error: Box::default(),
            tail: Bytes::new(),
            again_after_ms: None,
            saved: None,
            retry_after_ms: None,
            retry_exactly: false,
            error_class: Default::default(),
            progress: None,
            not_started: false,
            suspension: None,
        };
        Some((handler, report))
    }
}
