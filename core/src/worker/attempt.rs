//! The state of one attempt on a worker: its deadlines, how it is stopped, and its report.

use alloc::boxed::Box;
use alloc::format;
use core::time::Duration;

use bytes::Bytes;

use super::attached::AttachedOutput;
use super::io::{AttemptName, AttemptProblem, HandlerExit, HandlerSignal};
use super::live::LiveOutput;
use super::updates::HandlerUpdates;
use crate::frame::{Assignment, AttemptReport};
use crate::id::Token;
use crate::limits;
use crate::spec::durable::Suspension;
use crate::spec::text::format_duration_ms;
use crate::spec::{AttemptOutcome, StopReason};
use crate::time::{Instant, Now, Timestamp};

/// How long a stopped handler's remaining output can take to reach its attached reader.
const FINAL_OUTPUT_WAIT: Duration = Duration::from_secs(2);

/// When a handler is stopped because its lease is expiring, measured from the time that the last
/// acknowledged heartbeat was sent (P7.4).
#[derive(Clone, Copy, Debug)]
pub(super) struct FenceTimeouts {
    /// The handler is asked to stop.
    pub(super) term: Duration,
    /// The worker kills the handler.
    pub(super) kill: Duration,
    /// The watchdog kills the handler, in case the worker itself is stuck.
    pub(super) watchdog: Duration,
}

/// How much earlier than its watchdog a healthy worker kills a handler.
const WATCHDOG_LAG: Duration = Duration::from_secs(1);

impl FenceTimeouts {
    /// Derives the timeouts from the lease duration. The last one allows for 5% clock drift on each
    /// side. The others are as late as possible, because a leader may still return: 9, 12 and 13 s
    /// for a 15 s lease, and 72, 77 and 78 s for 90 s.
    pub(super) fn of(lease: Duration) -> Self {
        let watchdog = lease * 13 / 15;
        let kill = watchdog.saturating_sub(WATCHDOG_LAG).max(lease * 4 / 5);
        let term = kill.saturating_sub(limits::STOP_GRACE).max(lease * 3 / 5);
        Self { term, kill, watchdog }
    }
}

/// An attempt whose handler is running, or whose attached output is still being delivered.
#[derive(Debug)]
pub(super) struct RunningAttempt {
    /// The send time of the newest acknowledged `Hello` or `Heartbeat` for this attempt (P7.4).
    pub(super) lease_from: Instant,
    /// The first heartbeat that lists this attempt. Replies to older ones say nothing about it.
    pub(super) first_heartbeat: u64,
    pub(super) started_at: Option<Timestamp>,
    pub(super) live: LiveOutput,
    /// Boxed, because most handlers report no progress or checkpoint.
    pub(super) updates: Option<Box<HandlerUpdates>>,
    /// The output buffer for an attached reader (P7.9).
    pub(super) attached: Option<AttachedOutput>,
    /// The report, held back while the attached reader still lacks output of the finished handler.
    pub(super) held_report: Option<AttemptReport>,
    name: AttemptName,
    run_timeout_ms: u64,
    timeout_at: Option<Instant>,
    /// The worker stopped the attempt at `timeout_at`. A stop by the leader may be for a deadline.
    exceeded_timeout: bool,
    stop: Option<StopRequest>,
    killed: bool,
}

#[derive(Debug)]
struct StopRequest {
    /// The outcome to report, unless a reason with higher precedence follows.
    outcome: AttemptOutcome,
    kill_at: Instant,
}

/// A finished attempt whose report has not been acknowledged.
#[derive(Debug)]
pub(super) struct FinishedAttempt {
    pub(super) report: AttemptReport,
    /// The first heartbeat that lists this attempt.
    pub(super) first_heartbeat: u64,
    /// Whether the report was sent in the current session.
    pub(super) sent: bool,
    /// The total bytes of output that the handler wrote.
    pub(super) written: u64,
}

/// The action to take when one of an attempt's deadlines passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) signal: HandlerSignal,
    /// True if the cause is the expiring lease.
    pub(super) fenced: bool,
}

impl RunningAttempt {
    /// Starts an attempt now, under a lease that counts from `lease_from`.
    pub(super) fn start(
        assignment: &Assignment,
        now: Now,
        lease_from: Instant,
        first_heartbeat: u64,
    ) -> Self {
        let timeout = Duration::from_millis(assignment.run_timeout_ms);
        Self {
            lease_from,
            first_heartbeat,
            started_at: None,
            live: LiveOutput::default(),
            updates: None,
            attached: None,
            held_report: None,
            name: AttemptName {
                task_id: assignment.task_id.clone(),
                kind: assignment.kind.clone(),
                step: assignment.step.clone(),
                run: assignment.run,
                number: assignment.attempt,
            },
            run_timeout_ms: assignment.run_timeout_ms,
            timeout_at: (assignment.run_timeout_ms > 0).then(|| now.mono + timeout),
            exceeded_timeout: false,
            stop: None,
            killed: false,
        }
    }

    /// The time by which the watchdog must kill the handler. `None` once the worker has killed it,
    /// so that a process that survives SIGKILL does not make the watchdog kill all the others.
    pub(super) fn watchdog_deadline(&self, fence: FenceTimeouts) -> Option<Instant> {
        (!self.killed && self.held_report.is_none()).then(|| self.lease_from + fence.watchdog)
    }

    pub(super) fn due(&self, fence: FenceTimeouts) -> Option<Instant> {
        if self.held_report.is_some() {
            return self.stop.as_ref().map(|stop| stop.kill_at);
        }
        if self.killed {
            return None;
        }
        let fence_kill = self.lease_from + fence.kill;
        Some(match &self.stop {
            Some(stop) => stop.kill_at.min(fence_kill),
            None => {
                let term = self.lease_from + fence.term;
                self.timeout_at.map_or(term, |at| at.min(term))
            }
        })
    }

    /// Handles a deadline that has passed by `now`.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        fence: FenceTimeouts,
        kill_grace: Duration,
    ) -> Option<Expiry> {
        if self.killed {
            return None;
        }
        // Upholds S11: no handler outlives its lease, even if it is already stopping.
        if now >= self.lease_from + fence.kill {
            self.stop(AttemptOutcome::Lost, now);
            self.killed = true;
            return Some(Expiry { signal: HandlerSignal::Kill, fenced: true });
        }
        match &self.stop {
            Some(stop) if now >= stop.kill_at => {
                self.killed = true;
                Some(Expiry { signal: HandlerSignal::Kill, fenced: false })
            }
            Some(_) => None,
            None if now >= self.lease_from + fence.term => {
                let kill_at = (now + kill_grace).min(self.lease_from + fence.kill);
                self.stop(AttemptOutcome::Lost, kill_at);
                Some(Expiry { signal: HandlerSignal::Term, fenced: true })
            }
            None if self.timeout_at.is_some_and(|at| now >= at) => {
                self.exceeded_timeout = true;
                self.stop(AttemptOutcome::TimedOut, now + kill_grace);
                Some(Expiry { signal: HandlerSignal::Term, fenced: false })
            }
            None => None,
        }
    }

    /// Marks the attempt to finish with `outcome` and to be killed by `kill_at`. Returns true the
    /// first time, when the handler must be signalled.
    pub(super) fn stop(&mut self, outcome: AttemptOutcome, kill_at: Instant) -> bool {
        match &mut self.stop {
            Some(stop) => {
                stop.kill_at = stop.kill_at.min(kill_at);
                if precedence(outcome) > precedence(stop.outcome) {
                    stop.outcome = outcome;
                }
                false
            }
            None => {
                self.stop = Some(StopRequest { outcome, kill_at });
                true
            }
        }
    }

    /// Holds the report until the attached reader has all output (P7.9). A stopped attempt waits
    /// only briefly, for an acknowledgement that is in flight.
    pub(super) fn linger(&mut self, now: Instant, report: AttemptReport) {
        self.held_report = Some(report);
        if let Some(stop) = &mut self.stop {
            stop.kill_at = stop.kill_at.max(now + FINAL_OUTPUT_WAIT);
        }
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    pub(super) fn is_lost(&self) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.outcome == AttemptOutcome::Lost)
    }

    pub(super) fn report(
        &mut self,
        token: Token,
        now: Timestamp,
        exit: HandlerExit,
    ) -> AttemptReport {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let mut report = AttemptReport {
            token,
            outcome: if exit.succeeded {
                AttemptOutcome::Succeeded
            } else if exit.again_after.is_some() || exit.suspension.is_some() {
                AttemptOutcome::Interrupted
            } else {
                AttemptOutcome::Failed
            },
            started_at: self.started_at.or(Some(now)),
            finished_at: Some(now),
            exit_code: exit.exit_code,
            retryable: exit.retryable,
            output: exit.output,
            error: exit.error,
            error_class: exit.error_class,
            tail: self.live.tail(),
            again_after_ms: exit.again_after.map(millis),
            saved: None,
            retry_after_ms: exit.retry_after.map(millis),
            retry_exactly: exit.retry_exactly,
            progress: self.updates.as_ref().and_then(|updates| updates.last_progress()),
            not_started: false,
            suspension: exit.suspension,
        };
        // P7.6: a handler that finishes after a stop request has that request's outcome.
        if let Some(stop) = self.stop.as_ref().filter(|_| !exit.conclusive) {
            report.outcome = stop.outcome;
            report.retryable = stop.outcome != AttemptOutcome::Cancelled;
            // A replay that is cut short has unread entries, although its code may match.
            if report.suspension.take_if(|it| *it == Suspension::Diverged).is_some() {
                report.error = Box::default();
            }
            report.error = self.reason(stop.outcome, &report.error);
        }
        if report.outcome != AttemptOutcome::Succeeded {
            report.saved = self.updates.take().and_then(|updates| updates.into_saved());
        }
        report.enforce_limits();
        report
    }

    /// The problem to log for this attempt's `report`, if any.
    pub(super) fn problem(&self, report: &AttemptReport) -> Option<Box<AttemptProblem>> {
        let &AttemptReport { token, outcome, ref error, .. } = report;
        let is_problem = match outcome {
            AttemptOutcome::Failed | AttemptOutcome::TimedOut | AttemptOutcome::Lost => true,
            AttemptOutcome::Succeeded => !error.is_empty(),
            AttemptOutcome::Cancelled | AttemptOutcome::Interrupted => false,
        };
        is_problem.then(|| {
            let (attempt, error) = (self.name.clone(), error.clone());
            Box::new(AttemptProblem { token, attempt, outcome, error })
        })
    }

    fn reason(&self, outcome: AttemptOutcome, error: &str) -> Box<str> {
        let reason: Box<str> = match outcome {
            AttemptOutcome::TimedOut if self.exceeded_timeout => {
                format!("timed out after {}", format_duration_ms(self.run_timeout_ms)).into()
            }
            AttemptOutcome::TimedOut => {
                "stopped because the task's deadline or timeout passed".into()
            }
            AttemptOutcome::Lost => "the lease expired before the handler finished".into(),
            AttemptOutcome::Interrupted => "the worker shut down".into(),
            AttemptOutcome::Cancelled => "stopped on request".into(),
            // A stop never has these outcomes.
            AttemptOutcome::Succeeded | AttemptOutcome::Failed => Box::default(),
        };
        if error.is_empty() { reason } else { format!("{reason}; {error}").into() }
    }
}

impl FinishedAttempt {
    /// Whether the report must be sent even though the leader no longer extends the lease. The leader
    /// stops extending a stopped attempt before a long kill grace ends, but still accepts its report.
    pub(super) const fn is_awaited(&self) -> bool {
        !self.sent
            && matches!(self.report.outcome, AttemptOutcome::Cancelled | AttemptOutcome::TimedOut)
    }

    /// An attempt that never started, because it was declined or stopped before it arrived.
    pub(super) fn unstarted(
        token: Token,
        now: Timestamp,
        outcome: AttemptOutcome,
        why: &str,
        first_heartbeat: u64,
    ) -> Self {
        let report = AttemptReport {
            token,
            outcome,
            started_at: None,
            finished_at: Some(now),
            exit_code: None,
            retryable: outcome != AttemptOutcome::Cancelled,
            output: Bytes::new(),
            error: why.into(),
            tail: Bytes::new(),
            again_after_ms: None,
            saved: None,
            retry_after_ms: None,
            retry_exactly: false,
            error_class: Default::default(),
            progress: None,
            // A lost attempt may have started in the process that died.
            not_started: outcome != AttemptOutcome::Lost,
            suspension: None,
        };
        Self { report, first_heartbeat, sent: false, written: 0 }
    }
}

pub(super) const fn outcome_of(why: StopReason) -> AttemptOutcome {
    match why {
        StopReason::Cancelled | StopReason::Terminated => AttemptOutcome::Cancelled,
        StopReason::TimedOut => AttemptOutcome::TimedOut,
    }
}

/// Ranks the reasons to stop, with the most final one highest. For example, a cancelled run must
/// not be retried because its lease also expired.
const fn precedence(outcome: AttemptOutcome) -> u8 {
    match outcome {
        AttemptOutcome::Cancelled => 4,
        AttemptOutcome::TimedOut => 3,
        AttemptOutcome::Lost => 2,
        AttemptOutcome::Interrupted => 1,
        AttemptOutcome::Succeeded | AttemptOutcome::Failed => 0,
    }
}
