//! One attempt on this worker: when it is stopped, and what is reported of it.

use alloc::boxed::Box;
use alloc::format;
use core::time::Duration;

use bytes::Bytes;

use super::attached::Attached;
use super::io::{AttemptName, AttemptProblem, Ending, Signal};
use super::live::Live;
use super::said::Said;
use crate::frame::{Assignment, Report};
use crate::id::Token;
use crate::limits;
use crate::spec::text::format_duration_ms;
use crate::spec::{AttemptOutcome, StopWhy};
use crate::time::{Instant, Now, Timestamp};

/// How long the last output of a stopped handler may take to its reader.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// How long after the sending of the last answered heartbeat handlers are stopped (P7.4).
#[derive(Clone, Copy, Debug)]
pub(super) struct Fence {
    /// Asked to end.
    pub(super) term: Duration,
    /// Killed.
    pub(super) kill: Duration,
    /// Killed by the watchdog, when the worker itself does not move.
    pub(super) guard: Duration,
}

/// A worker that moves is this much before its watchdog.
const WATCHDOG_LAG: Duration = Duration::from_secs(1);

impl Fence {
    /// For leases of this length. The last moment lies below it by more than twice 5 % of clock rate;
    /// the others are as late as they can be, since a leader may yet come back: 9, 12 and 13 s of
    /// 15, 72, 77 and 78 s of 90.
    pub(super) fn of(lease: Duration) -> Self {
        let guard = lease * 13 / 15;
        let kill = guard.saturating_sub(WATCHDOG_LAG).max(lease * 4 / 5);
        let term = kill.saturating_sub(limits::STOP_GRACE).max(lease * 3 / 5);
        Self { term, kill, guard }
    }
}

/// An attempt whose handler runs.
#[derive(Debug)]
pub(super) struct Running {
    /// The sending of the newest answered Hello or Heartbeat that covers this token (P7.4).
    pub(super) lease_from: Instant,
    /// The first heartbeat that names it: an answer to an older one says nothing about it.
    pub(super) named_from: u64,
    /// When the handler started, once known.
    pub(super) started_at: Option<Timestamp>,
    /// What it has written.
    pub(super) live: Live,
    /// Its progress and saved data; most handlers have neither.
    pub(super) said: Option<Box<Said>>,
    /// What waits for the reader of an attached one (P7.9).
    pub(super) attached: Option<Attached>,
    /// The handler has ended, and its reader does not have everything yet.
    pub(super) done: Option<Report>,
    name: AttemptName,
    run_timeout_ms: u64,
    timeout_at: Option<Instant>,
    /// The worker stopped the attempt at `timeout_at`. A stop by the leader may be for a deadline.
    exceeded_timeout: bool,
    stop: Option<Stop>,
    killed: bool,
}

#[derive(Debug)]
struct Stop {
    /// What will be reported, unless a stronger reason comes.
    outcome: AttemptOutcome,
    kill_at: Instant,
}

/// An attempt that has ended and whose report is not acknowledged.
#[derive(Debug)]
pub(super) struct Ended {
    /// What is reported.
    pub(super) report: Report,
    /// The first heartbeat that names it.
    pub(super) named_from: u64,
    /// It was reported in this session.
    pub(super) sent: bool,
    /// Bytes that the handler wrote.
    pub(super) written: u64,
}

/// What a passed deadline asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    /// What the handler gets.
    pub(super) signal: Signal,
    /// It is the lease that is over.
    pub(super) fenced: bool,
}

impl Running {
    /// The attempt starts now, under a lease that counts from `lease_from`.
    pub(super) fn start(
        assignment: &Assignment,
        now: Now,
        lease_from: Instant,
        named_from: u64,
    ) -> Self {
        let timeout = Duration::from_millis(assignment.run_timeout_ms);
        Self {
            lease_from,
            named_from,
            started_at: None,
            live: Live::default(),
            said: None,
            attached: None,
            done: None,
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

    /// When the watchdog must have killed the handler. `None` once the worker has done so itself: a
    /// process that even SIGKILL does not end may not cost all others their lives.
    pub(super) fn guarded_until(&self, fence: Fence) -> Option<Instant> {
        (!self.killed && self.done.is_none()).then(|| self.lease_from + fence.guard)
    }

    /// When time alone asks for something next.
    pub(super) fn due(&self, fence: Fence) -> Option<Instant> {
        if self.done.is_some() {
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

    /// Does what time asks for by `now`.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        fence: Fence,
        kill_grace: Duration,
    ) -> Option<Expiry> {
        if self.killed {
            return None;
        }
        // Upholds S11: no handler outlives its lease, whatever else stops it.
        if now >= self.lease_from + fence.kill {
            self.stop(AttemptOutcome::Lost, now);
            self.killed = true;
            return Some(Expiry { signal: Signal::Kill, fenced: true });
        }
        match &self.stop {
            Some(stop) if now >= stop.kill_at => {
                self.killed = true;
                Some(Expiry { signal: Signal::Kill, fenced: false })
            }
            Some(_) => None,
            None if now >= self.lease_from + fence.term => {
                let kill_at = (now + kill_grace).min(self.lease_from + fence.kill);
                self.stop(AttemptOutcome::Lost, kill_at);
                Some(Expiry { signal: Signal::Term, fenced: true })
            }
            None if self.timeout_at.is_some_and(|at| now >= at) => {
                self.exceeded_timeout = true;
                self.stop(AttemptOutcome::TimedOut, now + kill_grace);
                Some(Expiry { signal: Signal::Term, fenced: false })
            }
            None => None,
        }
    }

    /// The attempt is to end with `outcome`, at the latest at `kill_at`. Returns whether the
    /// handler must be asked: it is asked once.
    pub(super) fn stop(&mut self, outcome: AttemptOutcome, kill_at: Instant) -> bool {
        match &mut self.stop {
            Some(stop) => {
                stop.kill_at = stop.kill_at.min(kill_at);
                if strength(outcome) > strength(stop.outcome) {
                    stop.outcome = outcome;
                }
                false
            }
            None => {
                self.stop = Some(Stop { outcome, kill_at });
                true
            }
        }
    }

    /// The handler has ended, and its reader lacks something (P7.9). One that was stopped does not
    /// wait for a slow reader, only for a word that is under way.
    pub(super) fn linger(&mut self, now: Instant, report: Report) {
        self.done = Some(report);
        if let Some(stop) = &mut self.stop {
            stop.kill_at = stop.kill_at.max(now + LAST_WORDS);
        }
    }

    /// Somebody wants it to end.
    pub(super) const fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// The handler has ended: what is reported.
    pub(super) fn report(&mut self, token: Token, now: Timestamp, ending: Ending) -> Report {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let mut report = Report {
            token,
            outcome: if ending.succeeded {
                AttemptOutcome::Succeeded
            } else if ending.again_after.is_some() {
                AttemptOutcome::Interrupted
            } else {
                AttemptOutcome::Failed
            },
            started_at: self.started_at.or(Some(now)),
            finished_at: Some(now),
            exit_code: ending.exit_code,
            retryable: ending.retryable,
            output: ending.output,
            error: ending.error,
            tail: self.live.tail(),
            again_after_ms: ending.again_after.map(millis),
            saved: None,
            retry_after_ms: ending.retry_after.map(millis),
            not_started: false,
        };
        // P7.6: what ends after the request ends by the request.
        if let Some(stop) = self.stop.as_ref().filter(|_| !ending.conclusive) {
            report.outcome = stop.outcome;
            report.retryable = stop.outcome != AttemptOutcome::Cancelled;
            report.error = self.reason(stop.outcome, &report.error);
        }
        if report.outcome != AttemptOutcome::Succeeded {
            report.saved = self.said.take().and_then(|said| said.into_saved());
        }
        report.bound();
        report
    }

    /// What the operator should know about this attempt's `report`, if anything.
    pub(super) fn problem(&self, report: &Report) -> Option<Box<AttemptProblem>> {
        let &Report { token, outcome, ref error, .. } = report;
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
            // No stop carries these.
            AttemptOutcome::Succeeded | AttemptOutcome::Failed => Box::default(),
        };
        if error.is_empty() { reason } else { format!("{reason}; {error}").into() }
    }
}

impl Ended {
    /// Whether the report must be sent even though the leader no longer extends the lease. The leader
    /// stops extending a stopped attempt before a long kill grace ends, but still accepts its report.
    pub(super) const fn is_awaited(&self) -> bool {
        !self.sent
            && matches!(self.report.outcome, AttemptOutcome::Cancelled | AttemptOutcome::TimedOut)
    }

    /// An attempt that was never started: handed back, or stopped before it came.
    pub(super) fn unstarted(
        token: Token,
        now: Timestamp,
        outcome: AttemptOutcome,
        why: &str,
        named_from: u64,
    ) -> Self {
        let report = Report {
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
            not_started: true,
        };
        Self { report, named_from, sent: false, written: 0 }
    }
}

/// The outcome that a request to stop leads to.
pub(super) const fn outcome_of(why: StopWhy) -> AttemptOutcome {
    match why {
        StopWhy::Cancelled | StopWhy::Terminated => AttemptOutcome::Cancelled,
        StopWhy::TimedOut => AttemptOutcome::TimedOut,
    }
}

/// Of two reasons to stop, the one that permits less afterwards wins: nobody wants a cancelled
/// run back because the lease ended too.
const fn strength(outcome: AttemptOutcome) -> u8 {
    match outcome {
        AttemptOutcome::Cancelled => 4,
        AttemptOutcome::TimedOut => 3,
        AttemptOutcome::Lost => 2,
        AttemptOutcome::Interrupted => 1,
        AttemptOutcome::Succeeded | AttemptOutcome::Failed => 0,
    }
}
