//! Keeps leases and worker loads in step with the attempts in the replicated state, and proposes to
//! end the attempts whose lease or run timeout has expired.

use core::time::Duration;

use super::Workers;
use super::leases::{AttemptExpiry, LeaseHolder};
use crate::effect::{Effect, LogEvent};
use crate::frame::LeaderFrame;
use crate::id::{InstanceId, SessionId, Token};
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::spec::{AttemptOutcome, StopReason};
use crate::state::{Changes, Close, Command, State};
use crate::stored_text;
use crate::time::{Instant, Now, Timestamp};

/// The most expired leases and run timeouts in one planning entry.
const DUE_MAX: usize = 512;

impl Workers {
    /// Starts a lease for each attempt that an earlier leader left open.
    pub(in crate::leader) fn adopt_open_attempts(&mut self, now: Now, state: &State) {
        for attempt in state.open_attempts().filter(|it| it.instance != InstanceId::SCHEDULER) {
            // P6.4: a run timeout continues from the elapsed replicated time.
            let spent = state.at().since(attempt.opened_at);
            let left = Duration::from_millis(attempt.run_timeout_ms).saturating_sub(spent);
            // P7.3: a full TTL from now outlasts every lease that an earlier leader granted.
            let (token, target, instance) = (attempt.token, attempt.target, attempt.instance);
            let mut holder = LeaseHolder { instance, ttl: state.lease_of(instance) };
            if Bug::ShortestLeaseAfterElection.is_on() {
                holder.ttl = limits::LEASE_TTL_MIN;
            }
            self.leases.start(now.mono, token, target, holder, left);
            if let Some(why) = attempt.stop {
                self.leases.stop(now.mono, token, why);
            }
            self.sessions.opened(&attempt);
        }
        self.registry.wake(now.mono, state, &self.sessions);
    }

    /// Follows the attempts that an applied entry has opened, stopped or closed.
    pub(in crate::leader) fn on_applied(
        &mut self,
        now: Now,
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        for (token, target, instance) in &changes.opened {
            self.output.opened(*target, *token);
            let Some(attempt) =
                state.open_attempt(*token).filter(|_| *instance != InstanceId::SCHEDULER)
            else {
                continue;
            };
            let timeout = Duration::from_millis(attempt.run_timeout_ms);
            let holder = LeaseHolder { instance: *instance, ttl: state.lease_of(*instance) };
            self.leases.start(now.mono, *token, *target, holder, timeout);
            self.sessions.opened(&attempt);
            self.send_attempt(now.mono, state, *token, *target);
            self.send_subscriptions(*token, *instance);
        }
        for (token, instance, why) in &changes.stops {
            if *why == StopReason::Terminated {
                self.send_now(now.mono, state, *token);
            }
            self.stop(now.mono, *token, *instance, *why);
        }
        for (token, instance) in &changes.closed {
            self.leases.close(*token);
            self.deliveries.forget(*instance, *token);
            self.sessions.closed(*instance, *token);
            if !self.output.is_empty() {
                let tail = bytes::Bytes::copy_from_slice(state.tail_of(*token));
                self.output.closed(*token, &tail, out);
            }
        }
    }

    /// Tells the worker to stop, now or when it reconnects. Its report decides the outcome (P7.6).
    fn stop(&mut self, now: Instant, token: Token, instance: InstanceId, why: StopReason) {
        self.leases.stop(now, token, why);
        if let Some(session) = self.sessions.id_of(instance) {
            self.sessions.send(session, LeaderFrame::Stop { token, why });
        }
    }

    /// Drafts a `Close` for each expired lease and a `TimeOut` for each expired run timeout.
    pub(in crate::leader) fn plan_due(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        drafts: &mut Drafts,
        out: &mut Outbox<Effect>,
    ) {
        for due in self.leases.take_expired(now, DUE_MAX) {
            match due {
                AttemptExpiry::Lease(token, target) => {
                    let close = Close {
                        slot: target.slot,
                        token,
                        outcome: AttemptOutcome::Lost,
                        started_at: None,
                        finished_at: None,
                        exit_code: None,
                        retryable: true,
                        output: &[],
                        error: stored_text::LEASE_EXPIRED,
                        tail: &[],
                        again_after_ms: None,
                        retry_exactly: false,
                        error_class: "",
                        progress: self.leases.final_progress(token),
                        suspension: None,
                    };
                    drafts.push(at, &Command::Close(close), Origin::LeaseExpired { token });
                    let attempt = state.open_attempt(token);
                    let worker = attempt.and_then(|attempt| state.instance(attempt.instance));
                    let task = state.run_of(target).map(|(task, _)| task).unwrap_or_default();
                    let worker = worker.unwrap_or_default().into();
                    out.push(Effect::Note(LogEvent::LeaseExpired { token, task, worker }));
                }
                AttemptExpiry::TimedOut(token, target) => {
                    drafts.push(at, &Command::TimeOut { token, target }, Origin::TimeOut);
                }
            }
        }
    }

    /// Handles the loss of a proposed `Close` for an expired lease, which then expires again.
    pub(in crate::leader) fn on_close_lost(&mut self, token: Token) {
        self.leases.reopen(token);
    }

    /// Closes the session of a lost report, so that the worker reconnects and resends it (P7.2).
    pub(in crate::leader) fn on_report_lost(
        &mut self,
        session: SessionId,
        token: Token,
        out: &mut Outbox<Effect>,
    ) {
        self.leases.reopen(token);
        self.force_reconnect(session, out);
    }

    /// Closes a session, so that its worker sends everything again that was not answered.
    pub(in crate::leader) fn force_reconnect(
        &mut self,
        session: SessionId,
        out: &mut Outbox<Effect>,
    ) {
        if self.sessions.session(session).is_some() {
            self.sessions.disconnect(session);
            out.push(Effect::CloseSession { session });
        }
    }
}
