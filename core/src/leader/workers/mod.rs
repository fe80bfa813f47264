//! Handles the frames that workers send to the leader (P7.2, P7.3, P7.5). Hellos and heartbeats
//! wait for a ReadIndex round, reports become log commands, and live output goes to its readers.

mod attempts;
mod delivery;
mod follow;
mod frames;
pub mod groups;
mod hello;
pub mod leases;
mod readers;
mod registry;
mod reports;
pub mod sessions;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use super::confirm::Unconfirmed;
use super::draft::Drafts;
use super::memory::MemoryBudget;
use crate::api::{Rejection, Reply};
use crate::effect::{Effect, LogEvent};
use crate::frame::{AttemptReport, LeaderFrame, WorkerFrame};
use crate::id::{InstanceId, SessionId, Token};
use crate::leader::durable::Writes;
use crate::leader::origin::ProposedWrite;
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::state::view::ProgressView;
use crate::state::{Applied, State};
use crate::time::{Instant, Now, Timestamp};
use delivery::PendingDeliveries;
use follow::{OutputChunk, OutputRelay};
use leases::{Lease, Leases};
use registry::InstanceRegistry;
use reports::Reports;
use sessions::Sessions;

pub(crate) use follow::ReaderPosition;

/// The leader's side of the worker protocol. It keeps sessions, leases and unsent attempts
/// consistent with each other and with the open attempts in the replicated state.
#[derive(Debug)]
pub(crate) struct Workers {
    heartbeat: Duration,
    delivery_bytes_max: usize,
    sessions: Sessions,
    registry: InstanceRegistry,
    leases: Leases,
    deliveries: PendingDeliveries,
    reports: Reports,
    writes: Writes,
    output: OutputRelay,
}

impl Workers {
    pub(super) fn new(heartbeat: Duration, delivery_bytes_max: usize, now: Instant) -> Self {
        Self {
            heartbeat,
            delivery_bytes_max,
            sessions: Sessions::default(),
            registry: InstanceRegistry::default(),
            leases: Leases::new(now),
            deliveries: PendingDeliveries::default(),
            reports: Reports::default(),
            writes: Writes::default(),
            output: OutputRelay::default(),
        }
    }

    pub(super) const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(super) const fn sessions_mut(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    pub(super) const fn registry(&self) -> &InstanceRegistry {
        &self.registry
    }

    pub(super) const fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Whether attempts are left to be sent, so that another turn must follow immediately.
    pub(super) fn has_unsent(&self) -> bool {
        self.deliveries.has_unsent()
    }

    /// Must be called for every input of the node, to detect a paused process (P7.8).
    pub(crate) fn on_step(&mut self, now: Instant) {
        self.leases.on_step(now);
    }

    /// Drafts the commands that never wait: journal writes, reports, registrations and retirements.
    pub(super) fn plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        memory: MemoryBudget,
        drafts: &mut Drafts,
    ) {
        self.writes.plan(at, state, memory, drafts);
        self.reports.plan(at, state, &self.leases, drafts);
        self.registry.plan(now, at, state, &self.sessions, drafts);
    }

    pub(super) fn on_written(&mut self, write: &ProposedWrite, answer: Applied, state: &State) {
        self.writes.on_written(write, answer, &self.sessions, &mut self.leases, state);
    }

    /// Has the next plan register `instance`, if it is still connected then.
    pub(super) fn register(&mut self, instance: InstanceId) {
        self.registry.enqueue(instance);
    }

    pub(super) fn end_turn(&mut self, now: Instant, state: &State, out: &mut Outbox<Effect>) {
        self.send_unsent(now, state);
        self.writes.flush(&mut self.sessions);
        self.sessions.flush(out);
    }

    /// Rejects all readers of live output, and redirects all workers to the new leader.
    pub(super) fn step_down(
        self,
        why: &Rejection,
        not_leader: &LeaderFrame,
        out: &mut Outbox<Effect>,
    ) {
        for ticket in self.output.into_readers() {
            out.push(Effect::reject(ticket, why.clone()));
        }
        for (session, _) in self.sessions.iter() {
            out.push(Effect::ToWorker { session, frame: not_leader.clone() });
            out.push(Effect::CloseSession { session });
        }
    }

    pub(crate) fn list(&self, now: Now) -> Reply {
        Reply::Workers(self.sessions.views(now.mono))
    }

    pub(crate) fn dismiss(&mut self, now: Now, name: &str) -> Reply {
        self.sessions.dismiss(name);
        let mut workers = self.sessions.views(now.mono);
        workers.retain(|worker| worker.connected && *worker.name == *name);
        Reply::Workers(workers)
    }

    /// Handles a frame from a worker. Returns it if it needs a ReadIndex round first.
    pub(crate) fn on_frame(
        &mut self,
        now: Now,
        id: SessionId,
        frame: WorkerFrame,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<Unconfirmed> {
        if let WorkerFrame::Hello(hello) = frame {
            if self.sessions.session(id).is_some() {
                // P7.2, P7.3: a session belongs to one instance and is confirmed after its one
                // `Hello`, so a second `Hello` violates the protocol.
                self.on_disconnect(now, id);
                out.push(Effect::CloseSession { session: id });
                return None;
            }
            let instance = hello.instance;
            // Upholds S135: a worker that the previous leader refused must not take the place of
            // the application that it admitted. The worker connects again.
            if !hello.app.is_empty()
                && state.instance(instance).is_none()
                && self.registry.awaits_former_workers(now.mono, &self.sessions)
                && !Bug::RefusedAppWinsFailover.is_on()
            {
                out.push(Effect::CloseSession { session: id });
                return None;
            }
            if !self.sessions.hello(now.mono, id, hello, out) {
                return None;
            }
            if state.instance(instance).is_none() {
                self.registry.enqueue(instance);
            }
            return Some(Unconfirmed::Hello(id));
        }
        let session = self.sessions.session_mut(id)?;
        session.last_seen = now.mono;
        match frame {
            WorkerFrame::Hello(_) | WorkerFrame::Started(_) => None,
            WorkerFrame::Save { token, data } => {
                let (instance, fits) =
                    (session.hello.instance, data.len() <= limits::SAVED_BYTES_MAX);
                if fits
                    && self
                        .leases
                        .lease(token)
                        .is_some_and(|it| it.instance == instance && !it.closing)
                {
                    self.reports.save(token, data);
                }
                None
            }
            WorkerFrame::Heartbeat { seq, tokens } => {
                Some(Unconfirmed::Heartbeat { session: id, seq, tokens })
            }
            WorkerFrame::Reports(reports) => {
                self.on_reports(now, id, reports, out);
                None
            }
            WorkerFrame::Writes(writes) => {
                self.writes.on_writes(id, writes, &self.sessions, &self.leases, state);
                None
            }
            WorkerFrame::Output { token, offset, data, end: _, attached } => {
                let instance = session.hello.instance;
                let owns = |lease: &Lease| lease.instance == instance;
                if self.leases.lease(token).is_some_and(owns) {
                    let chunk = OutputChunk { offset, data: &data, attached };
                    self.output.output(token, chunk, out);
                }
                None
            }
            WorkerFrame::Progress(list) => {
                for (token, value) in list {
                    let view = ProgressView { value, at: now.wall };
                    self.leases.set_progress(session.hello.instance, token, view);
                }
                None
            }
            WorkerFrame::Draining => {
                session.hello.draining = true;
                None
            }
        }
    }

    pub(crate) fn progress(&self, token: Token) -> Option<ProgressView> {
        self.leases.progress(token).cloned()
    }

    /// Ends a worker's session. Its leases run on until they expire.
    pub(crate) fn on_disconnect(&mut self, now: Now, id: SessionId) {
        if let Some(session) = self.sessions.session(id) {
            let instance = session.hello.instance;
            self.sessions.disconnect(id);
            self.registry.on_disconnect(now.mono, instance);
        }
    }

    pub(super) fn confirm_hello(&mut self, now: Instant, id: SessionId, state: &State) {
        if let Some(session) = self.sessions.session_mut(id) {
            session.confirmed = true;
            self.welcome(now, id, state);
        }
    }

    pub(super) fn on_registered(
        &mut self,
        now: Now,
        instance: InstanceId,
        answer: Applied,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let Some(session) = self.sessions.id_of(instance) else { return };
        if matches!(answer, Applied::Refused(_)) {
            // The registry is full until instances are retired. The worker will reconnect.
            out.push(Effect::CloseSession { session });
            self.sessions.disconnect(session);
            self.registry.make_room(now.mono);
            return;
        }
        self.welcome(now.mono, session, state);
    }

    /// Sends `Welcome` once the session is confirmed and its instance is registered.
    fn welcome(&mut self, now: Instant, id: SessionId, state: &State) {
        let Some(session) = self.sessions.session_mut(id) else { return };
        let instance = session.hello.instance;
        if session.active || !session.confirmed || state.instance(instance).is_none() {
            return;
        }
        session.active = true;
        let held = core::mem::take(&mut session.hello.tokens);
        let extends = self.extend(now, instance, &held);
        let frame = LeaderFrame::Welcome {
            session: id,
            lease_ttl_ms: millis(state.lease_of(instance)),
            heartbeat_ms: millis(self.heartbeat),
            extends,
        };
        self.sessions.send(id, frame);
        self.sessions.send_dismissal(id);
        self.resend(now, instance, &held, Duration::ZERO, state);
    }

    /// Extends the leases of a confirmed heartbeat, and resends attempts that the worker lacks.
    pub(super) fn renew(
        &mut self,
        now: Instant,
        id: SessionId,
        seq: u64,
        tokens: &[Token],
        state: &State,
    ) {
        let Some(session) = self.sessions.session(id) else { return };
        if !session.active {
            return;
        }
        let instance = session.hello.instance;
        // A draining worker may exit after this renewal. Delay it until all attempts reserved for
        // the worker are delivered, or they would be stuck until their leases expire.
        if session.hello.draining
            && (self.sessions.load(instance).reserved > 0 || self.has_unsent_for(instance))
        {
            return;
        }
        let extends = self.extend(now, instance, tokens);
        let missing = self.sessions.load(instance).running as usize > extends.len();
        self.sessions.send(id, LeaderFrame::Renewed { seq, extends });
        if missing {
            self.resend(now, instance, tokens, self.heartbeat, state);
        }
    }

    fn extend(&mut self, now: Instant, instance: InstanceId, tokens: &[Token]) -> Vec<Token> {
        for token in tokens {
            // The worker has this attempt, so it was delivered before the congestion began.
            self.deliveries.forget(instance, *token);
        }
        let session = self.sessions.id_of(instance).and_then(|id| self.sessions.session(id));
        if session.is_some_and(|it| it.hello.draining) && !Bug::StuckAttemptEndsNeighbor.is_on() {
            self.leases.spare_stopped(now, instance, tokens);
        }
        let leases = &mut self.leases;
        tokens.iter().copied().filter(|token| leases.extend(now, *token, instance)).collect()
    }

    /// Resends the instance's open attempts that are not in `held`, unless they were sent within
    /// `grace`. This is safe because a worker starts each fencing token at most once (P7.5).
    fn resend(
        &mut self,
        now: Instant,
        instance: InstanceId,
        held: &[Token],
        grace: Duration,
        state: &State,
    ) {
        let held: BTreeSet<Token> = held.iter().copied().collect();
        let own: Vec<_> = self
            .leases
            .held_by(instance)
            .filter(|(_, lease)| !lease.is_over(now))
            .map(|(token, lease)| (token, lease.target, lease.sent))
            .collect();
        for (token, target, sent) in own {
            if !held.contains(&token) && sent + grace <= now {
                // Upholds S11: the worker counts the lease from the request that this answers, so
                // the lease must last a full TTL from now (P7.3).
                self.leases.extend(now, token, instance);
                self.send_attempt(now, state, token, target);
            }
            self.resend_control_frames(token, grace == Duration::ZERO, state);
        }
    }

    /// Resends an attempt's stop and output subscriptions after a reconnection.
    fn resend_control_frames(&mut self, token: Token, reconnected: bool, state: &State) {
        let Some(attempt) = state.open_attempt(token).filter(|_| reconnected) else { return };
        let Some(session) = self.sessions.id_of(attempt.instance) else { return };
        if let Some(why) = attempt.stop {
            self.sessions.send(session, LeaderFrame::Stop { token, why });
        }
        self.send_subscriptions(token, attempt.instance);
    }

    fn on_reports(
        &mut self,
        now: Now,
        id: SessionId,
        reports: Vec<AttemptReport>,
        out: &mut Outbox<Effect>,
    ) {
        let Some(session) = self.sessions.session(id) else { return };
        // Reports before `Welcome` are ignored, because this node may be deposed.
        if !session.active {
            return;
        }
        let instance = session.hello.instance;
        for mut report in reports {
            let token = report.token;
            if let Some(value) = report.progress.take() {
                let view = ProgressView { value: *value, at: now.wall };
                self.leases.set_progress(instance, token, view);
            }
            match self.leases.lease_mut(token).filter(|lease| lease.instance == instance) {
                Some(lease) if lease.closing => {}
                Some(lease) => {
                    lease.closing = true;
                    if Bug::ReportAckedBeforeCommit.is_on() {
                        self.sessions.send_ack(id, token);
                    }
                    self.reports.push(id, report);
                }
                // Upholds S12: a stale or repeated report is acknowledged and ignored (P7.8).
                None => {
                    self.sessions.send_ack(id, token);
                    out.push(Effect::Note(LogEvent::Fenced { token }));
                }
            }
        }
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
