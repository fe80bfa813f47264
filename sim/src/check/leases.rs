//! Models a leader's leases and run timeouts by that leader's monotonic clock, from the frames that
//! it exchanges with workers. S68 requires that none ends early; `duties.rs` that each does end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::frame::{Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{InstanceId, SessionId, Token};
use dtask_core::spec::StopReason;
use dtask_core::state::State;
use dtask_core::time::Instant;

use super::ledger::Ledger;
use super::{Verdict, hold};

/// The leader's run timeout lets the worker's own timeout come first (P6.4).
const TIMEOUT_SLACK: Duration = Duration::from_secs(5);
/// How long a lease is still renewed after a stop (P7.6).
const STOP_PATIENCE: Duration = Duration::from_secs(15);
/// The uncertainty about the length of a process pause, and the shortest pause that counts.
pub(super) const PAUSE_TOLERANCE: Duration = Duration::from_millis(500);

/// The times of the previous and the current turn (event-loop iteration). Whatever the current
/// turn emits happened between them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TimeRange {
    pub earliest: Instant,
    pub latest: Instant,
}

#[derive(Clone, Debug)]
struct LeaseModel {
    instance: InstanceId,
    ttl: Duration,
    /// The range in which the lease expires unless it is renewed.
    expires: TimeRange,
    times_out: TimeRange,
    /// When the first stop was applied.
    stopped: Option<TimeRange>,
    /// When the attempt was ordered to be killed.
    terminated: Option<Instant>,
    /// The session on which the worker was last told to stop.
    told_on: Option<SessionId>,
}

/// The leases of one leadership.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseTracker {
    open: BTreeMap<Token, LeaseModel>,
    /// The number and the tokens of each session's latest heartbeat.
    heartbeats: BTreeMap<SessionId, (u64, Vec<Token>)>,
    /// When each worker last sent a frame.
    heard: BTreeMap<InstanceId, Instant>,
    draining: BTreeSet<SessionId>,
}

impl TimeRange {
    fn plus(self, duration: Duration) -> Self {
        Self { earliest: self.earliest + duration, latest: self.latest + duration }
    }
}

impl LeaseTracker {
    pub(super) fn on_worker_frame(
        &mut self,
        now: Instant,
        session: SessionId,
        instance: InstanceId,
        frame: &WorkerFrame,
    ) {
        self.heard.insert(instance, now);
        match frame {
            WorkerFrame::Heartbeat { seq, tokens } => {
                self.heartbeats.insert(session, (*seq, tokens.clone()));
            }
            WorkerFrame::Draining | WorkerFrame::Hello(Hello { draining: true, .. }) => {
                self.draining.insert(session);
            }
            _ => {}
        }
    }

    /// When a worker last sent a frame to this leader.
    pub(super) fn last_heard(&self, instance: InstanceId) -> Option<Instant> {
        self.heard.get(&instance).copied()
    }

    /// A pause of the leader's process extends every lease (P7.8).
    pub(super) fn on_pause(&mut self, pause: Duration) {
        for lease in self.open.values_mut() {
            lease.expires.earliest = lease.expires.earliest + pause.saturating_sub(PAUSE_TOLERANCE);
            lease.expires.latest = lease.expires.latest + pause;
        }
    }

    /// Follows the attempts that are open in the leader's `state`. A new leader grants each a full
    /// lease, and continues its run timeout from replicated time (P7.3, P6.4).
    pub(super) fn on_applied(
        &mut self,
        now: TimeRange,
        is_new: bool,
        state: &State,
        ledger: &Ledger,
    ) {
        self.open.retain(|token, _| state.open_attempt(*token).is_some());
        for open in state.open_attempts().filter(|it| it.instance != InstanceId::SCHEDULER) {
            let Some(attempt) = ledger.attempt(open.token) else { continue };
            let lease = self.open.entry(open.token).or_insert_with(|| {
                let timeout = ledger.record(attempt.serial).map(|run| run.profile.run_timeout_ms);
                let timeout = Duration::from_millis(timeout.unwrap_or(0));
                let left = timeout.saturating_sub(state.at().since(attempt.opened_at));
                let ttl = ledger.lease_of(attempt.instance);
                let times_out = TimeRange {
                    earliest: now.earliest + left,
                    latest: now.latest + if is_new { left } else { timeout },
                };
                LeaseModel {
                    instance: attempt.instance,
                    ttl,
                    expires: now.plus(ttl),
                    times_out: times_out.plus(TIMEOUT_SLACK),
                    stopped: None,
                    terminated: None,
                    told_on: None,
                }
            });
            lease.stopped = lease.stopped.or(open.stop.map(|_| now));
            if open.stop == Some(StopReason::Terminated) {
                lease.terminated.get_or_insert(now.latest);
            }
        }
    }

    /// S68: a heartbeat renews each lease that is neither over nor stopped. L16: the worker of a stopped
    /// attempt is told so, and its lease is not renewed forever.
    pub(super) fn on_leader_frame(
        &mut self,
        now: TimeRange,
        session: SessionId,
        frame: &LeaderFrame,
    ) -> Verdict {
        match frame {
            LeaderFrame::Open(assignments) => {
                assignments.iter().for_each(|it| self.renew(now, it.token));
            }
            LeaderFrame::Welcome { extends, lease_ttl_ms, .. } => {
                for lease in extends.iter().filter_map(|token| self.open.get(token)) {
                    let granted = Duration::from_millis(*lease_ttl_ms);
                    hold!("S68", granted == lease.ttl, "{granted:?} is granted for {lease:?}");
                }
                self.l16_stopped_leases_are_not_renewed(now, session, extends)?;
            }
            LeaderFrame::Stop { token, why } => {
                if let Some(lease) = self.open.get_mut(token) {
                    hold!(
                        "S17",
                        lease.stopped.is_some(),
                        "token {token} is stopped as {why:?} without a cause"
                    );
                    lease.told_on = Some(session);
                }
            }
            LeaderFrame::Renewed { seq, extends } => {
                for lease in extends.iter().filter_map(|token| self.open.get(token)) {
                    let is_stopped = lease.stopped.is_some_and(|at| at.latest < now.earliest);
                    hold!(
                        "L16",
                        !is_stopped || lease.told_on == Some(session),
                        "{session} is not told to stop {lease:?}"
                    );
                }
                let heartbeat = self.heartbeats.get(&session).filter(|(sent, _)| sent == seq);
                for token in heartbeat.into_iter().flat_map(|(_, tokens)| tokens) {
                    let is_live = self.open.get(token).is_some_and(|lease| {
                        let stop_by = lease.stopped.map(|at| at.earliest + STOP_PATIENCE);
                        now.latest < lease.expires.earliest
                            && lease.terminated.is_none()
                            && stop_by.is_none_or(|stop_by| now.latest < stop_by)
                    });
                    hold!("S68", !is_live || extends.contains(token), "{token} is not renewed");
                }
                self.l16_stopped_leases_are_not_renewed(now, session, extends)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn l16_stopped_leases_are_not_renewed(
        &mut self,
        now: TimeRange,
        session: SessionId,
        renewed: &[Token],
    ) -> Verdict {
        for token in renewed {
            let Some(lease) = self.open.get(token) else { continue };
            let is_live_neighbor = |it: &LeaseModel| {
                it.instance == lease.instance
                    && it.stopped.is_none_or(|at| at.latest >= now.earliest)
            };
            // S137 is the only exception.
            let stop_by = lease.stopped.map(|at| at.latest + STOP_PATIENCE).filter(|_| {
                !(self.draining.contains(&session) && self.open.values().any(is_live_neighbor))
            });
            let is_over = lease.terminated.into_iter().chain(stop_by).any(|at| at < now.earliest);
            hold!("L16", !is_over, "token {token} is renewed at {now:?}: {lease:?}");
            self.renew(now, *token);
        }
        Ok(())
    }

    fn renew(&mut self, now: TimeRange, token: Token) {
        if let Some(lease) = self.open.get_mut(&token) {
            lease.expires.earliest = lease.expires.earliest.max(now.earliest + lease.ttl);
            lease.expires.latest = lease.expires.latest.max(now.latest + lease.ttl);
        }
    }

    /// S68: a lease lasts as long as its worker asked for, counted from the latest renewal or from
    /// the leader's election.
    pub(super) fn s68_lease_has_expired(&self, now: Instant, token: Token) -> Verdict {
        let lease = self.open.get(&token);
        let has_expired = lease.is_none_or(|lease| lease.expires.earliest <= now);
        hold!("S68", has_expired, "the lease of {token} ends at {now:?}: {lease:?}");
        Ok(())
    }

    /// S68: the leader stops an attempt only after its run timeout.
    pub(super) fn s68_attempt_has_timed_out(&self, now: Instant, token: Token) -> Verdict {
        let lease = self.open.get(&token);
        let has_timed_out = lease.is_none_or(|lease| lease.times_out.earliest <= now);
        hold!("S68", has_timed_out, "attempt {token} times out at {now:?}: {lease:?}");
        Ok(())
    }

    /// The leases that must have expired by `now`.
    pub(super) fn expired(&self, now: Instant) -> impl Iterator<Item = Token> {
        // A renewal is invisible if its session ends in the same turn.
        let is_silent =
            move |it: &LeaseModel| self.last_heard(it.instance).is_none_or(|at| at + it.ttl < now);
        let expired =
            self.open.iter().filter(move |(_, it)| it.expires.latest < now && is_silent(it));
        expired.map(|(token, _)| *token)
    }

    /// The attempts that must have been stopped for their run timeout by `now`.
    pub(super) fn timed_out(&self, now: Instant) -> impl Iterator<Item = Token> {
        let is_due =
            move |lease: &LeaseModel| lease.stopped.is_none() && lease.times_out.latest < now;
        self.open.iter().filter(move |(_, lease)| is_due(lease)).map(|(token, _)| *token)
    }
}
