//! What `apply` answered: attempts start and end their leases, promised slots come free, and
//! whoever waits is told (P2.3, P3.6).

use alloc::boxed::Box;
use core::time::Duration;

use super::callers::replies::{accepted, not_set, refused};
use super::draft::Origin;
use super::{HOLD, InFlight, Leader};
use crate::ask::{Rejection, Reply};
use crate::effect::{Effect, Note};
use crate::frame::LeaderFrame;
use crate::id::{InstanceId, Serial, Ticket, Token};
use crate::limits;
use crate::machine::Outbox;
use crate::spec::StopWhy;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Applied, Changes, Refusal, State};
use crate::time::{Instant, Now, Timestamp};

impl Leader {
    /// An entry was applied. `changes` are what it did; when this leadership proposed it, its
    /// answers are matched to their origins.
    pub fn applied(
        &mut self,
        now: Now,
        (term, index): (u64, u64),
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        if self.awake {
            self.follow_changes(now, state, changes, out);
        }
        self.admission.rest();
        while let Some(entry) = self.in_flight.pop_front_if(|entry| entry.index <= index) {
            self.settle_entry(now, entry, (term, index), state, changes, out);
        }
    }

    fn settle_entry(
        &mut self,
        now: Now,
        entry: InFlight,
        (term, index): (u64, u64),
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(entry.bytes);
        let ours = entry.index == index && entry.term == term;
        let mut answers = changes.answers.iter();
        for origin in entry.origins {
            self.uncount(&origin);
            // An index applied with another term is known to be lost (P3.6); a refused entry
            // has no answers, and did as little.
            match answers.next().filter(|_| ours) {
                Some(answer) => self.settle(now, origin, *answer, entry.at, state, out),
                None => self.lost(origin, &Rejection::NoLeader, out),
            }
        }
    }

    fn uncount(&mut self, origin: &Origin) {
        self.planning -= u32::from(origin.is_planning());
        self.loose -= u32::from(origin.is_loose());
        if let Some((instance, slots)) = origin.promised() {
            self.sessions.unpromise(instance, slots);
        }
    }

    fn follow_changes(
        &mut self,
        now: Now,
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        for (token, target, instance) in &changes.opened {
            self.follow.opened(*target, *token);
            let Some(attempt) =
                state.open_attempt(*token).filter(|_| *instance != InstanceId::SCHEDULER)
            else {
                continue;
            };
            let timeout = Duration::from_millis(attempt.run_timeout_ms);
            let lease = (*instance, state.lease_of(*instance));
            self.leases.start(now.mono, *token, *target, lease, timeout);
            self.sessions.opened(&attempt);
            self.send_attempt(now.mono, state, *token, *target);
            self.tell_of_readers(*token, *instance);
        }
        for (token, instance, why) in &changes.stops {
            if *why == StopWhy::Terminated {
                self.hurry(now.mono, state, *token);
            }
            self.stop(now.mono, *token, *instance, *why);
        }
        for (token, instance) in &changes.closed {
            self.leases.close(*token);
            self.handout.forget(*instance, *token);
            self.sessions.closed(*instance, *token);
            if !self.follow.is_empty() {
                let tail = bytes::Bytes::copy_from_slice(state.tail_of(*token));
                self.follow.closed(*token, &tail, out);
            }
        }
        for finished in &changes.finished {
            self.follow.finished(finished.target, out);
            if finished.status == TaskStatus::Failed {
                self.failures.tell(now.mono, finished.target, state, out);
            }
        }
    }

    /// A stop is agreed: the worker is told, now or when it connects again, and has the last
    /// word (P7.6).
    fn stop(&mut self, now: Instant, token: Token, instance: InstanceId, why: StopWhy) {
        self.leases.stop(now, token, why);
        if let Some(session) = self.sessions.of(instance) {
            self.sessions.send(session, LeaderFrame::Stop { token, why });
        }
    }

    fn settle(
        &mut self,
        now: Now,
        origin: Origin,
        answer: Applied,
        at: Timestamp,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        self.hold_after(now, &origin, answer);
        match origin {
            Origin::Submit { id, call, place, status, due, open: _, loose: _ } => {
                let answer = accepted(&id, answer, at, (status, due), state);
                if let Some((ticket, reply)) = self.admission.answer(call, place, answer) {
                    out.push(Effect::Answer { ticket, reply });
                }
            }
            Origin::Edit { ticket, id, serial } => {
                match state.find(&id).filter(|task| task.serial != serial) {
                    // It was deleted and made anew behind the edit: this one was not edited.
                    Some(other) => {
                        let is = state.revision_of(other);
                        let reply = Reply::Rejected(Rejection::Revision { is });
                        out.push(Effect::Answer { ticket, reply });
                    }
                    None => self.settle_change(ticket, &id, None, answer, state, out),
                }
            }
            Origin::Change { ticket, id, was, .. } => {
                self.settle_change(ticket, &id, was, answer, state, out);
            }
            Origin::Delete { ticket, was } => {
                self.firing.look_again(Serial(was.serial));
                let reply = Self::deleted(was, answer, state);
                out.push(Effect::Answer { ticket, reply });
            }
            Origin::Claim { ticket } => {
                let reply = match answer {
                    Applied::Refused(refusal) => refused("", refusal, None, state),
                    Applied::Repeated { .. } => Reply::Claimed { before: true },
                    Applied::Created { .. }
                    | Applied::Opened { .. }
                    | Applied::Closed { .. }
                    | Applied::Fired { .. }
                    | Applied::Stopping { .. }
                    | Applied::Done => Reply::Claimed { before: false },
                };
                out.push(Effect::Answer { ticket, reply });
            }
            Origin::Valve { ticket, queue } => {
                let most = match crate::namespace::of(&queue) {
                    "" => (limits::QUEUES_SET_MAX, "queues with settings"),
                    _ => (
                        limits::QUEUES_OF_NAMESPACE_MAX,
                        "queues with settings per namespace (or 10 times that over all \
                         namespaces)",
                    ),
                };
                let reply = not_set(answer, &queue, most, state)
                    .unwrap_or_else(|| Reply::Queues(alloc::vec![state.queue(&queue)]));
                out.push(Effect::Answer { ticket, reply });
            }
            Origin::Pass { ticket, name } => {
                let (index, changes) = (state.applied_index(), state.changes());
                let reply = not_set(answer, &name, (limits::PASSES_MAX, "access tokens"), state)
                    .unwrap_or(Reply::Applied { index, changes });
                out.push(Effect::Answer { ticket, reply });
            }
            Origin::Settings { ticket } => {
                let reply = if let Applied::Refused(refusal) = answer {
                    refused("", refusal, None, state)
                } else {
                    Reply::settings(state)
                };
                out.push(Effect::Answer { ticket, reply });
            }
            // P7.2: the result is agreed, or was stale; the worker may forget it either way.
            Origin::Report { session, token } => {
                if matches!(answer, Applied::Refused(_)) {
                    out.push(Effect::Note(Note::Fenced { token }));
                }
                self.sessions.send_ack(session, token);
            }
            Origin::Register { instance } => self.registered(now, instance, answer, state, out),
            Origin::Stored => {
                if matches!(answer, Applied::Refused(_))
                    && let Some(projection) = &mut self.projection
                {
                    self.stored_through = state.stored();
                    let text = "the position of the history database does not match the Raft log; \
                         checking it again";
                    projection.refused(now.mono, text.into(), out);
                }
            }
            Origin::Open { instance, .. } => {
                if answer == Applied::Refused(Refusal::UnknownInstance) {
                    self.registry.arriving.push(instance);
                }
            }
            // It may have come back while this was on its way, and found itself registered.
            Origin::Retire { instance } => {
                self.registry.arriving.extend(self.sessions.of(instance).map(|_| instance));
            }
            Origin::Raise => self.raising = false,
            Origin::Fire { .. }
            | Origin::Lost { .. }
            | Origin::TimeOut
            | Origin::Begin
            | Origin::Heir
            | Origin::Save
            | Origin::Dropped
            | Origin::Fault
            | Origin::Addresses
            | Origin::By => {}
        }
    }

    fn settle_change(
        &mut self,
        ticket: Ticket,
        id: &str,
        was: Option<Box<TaskView>>,
        answer: Applied,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        // It may have another calendar by now, or none.
        if !matches!(answer, Applied::Refused(_))
            && let Some(task) = state.find(id)
        {
            self.firing.look_again(task.serial);
        }
        let reply = self.changed(id, was, answer, state);
        out.push(Effect::Answer { ticket, reply });
    }

    fn registered(
        &mut self,
        now: Now,
        instance: InstanceId,
        answer: Applied,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let Some(session) = self.sessions.of(instance) else { return };
        if matches!(answer, Applied::Refused(_)) {
            // The registry is full until instances are retired: the worker tries again.
            out.push(Effect::CloseSession { session });
            self.sessions.gone(session);
            self.registry.make_room(now.mono);
            return;
        }
        self.welcome(now.mono, session, state);
    }

    /// A plan that was refused, and would be again, waits a moment before it is made anew: an
    /// idle cluster must not spin (B4). What state had moved on from is planned anew at once.
    fn hold_after(&mut self, now: Now, origin: &Origin, answer: Applied) {
        let Applied::Refused(why) = answer else { return };
        let passing = match why {
            Refusal::NotFound
            | Refusal::Stale
            | Refusal::StaleToken
            | Refusal::Terminal
            | Refusal::Paused
            | Refusal::Revision
            | Refusal::Begun => true,
            Refusal::IdConflict
            | Refusal::Running
            | Refusal::UnknownInstance
            | Refusal::NoSuchRun
            | Refusal::RequestReused
            | Refusal::Full
            | Refusal::NamespaceFull
            | Refusal::PayloadsKept
            | Refusal::OwnPayload
            | Refusal::OtherKind
            | Refusal::Backfilling
            | Refusal::Forgotten
            | Refusal::Deleted
            | Refusal::Forbidden
            | Refusal::UpstreamUnknown
            | Refusal::Awaited
            | Refusal::OtherUpstreams
            | Refusal::Step
            | Refusal::Malformed => false,
        };
        // An edit is its caller's to ask again.
        if origin.is_planning() && !passing && !matches!(origin, Origin::Edit { .. }) {
            self.hold_until = Some(now.mono + HOLD);
        }
    }

    fn lost(&mut self, origin: Origin, why: &Rejection, out: &mut Outbox<Effect>) {
        match origin {
            Origin::Submit { call, place, .. } => {
                if let Some((ticket, reply)) = self.admission.answer(call, place, Err(why.clone()))
                {
                    out.push(Effect::Answer { ticket, reply });
                }
            }
            Origin::Change { ticket, .. }
            | Origin::Edit { ticket, .. }
            | Origin::Delete { ticket, .. }
            | Origin::Claim { ticket }
            | Origin::Valve { ticket, .. }
            | Origin::Settings { ticket }
            | Origin::Pass { ticket, .. } => {
                out.push(Effect::Answer { ticket, reply: Reply::Rejected(why.clone()) });
            }
            // The worker says it again when it connects anew (P7.2).
            Origin::Report { session, token } => {
                self.leases.reopen(token);
                if self.sessions.session(session).is_some() {
                    self.sessions.gone(session);
                    out.push(Effect::CloseSession { session });
                }
            }
            Origin::Lost { token } => self.leases.reopen(token),
            Origin::Register { instance } => self.registry.arriving.push(instance),
            Origin::Raise => self.raising = false,
            Origin::Open { .. }
            | Origin::Fire { .. }
            | Origin::TimeOut
            | Origin::Begin
            | Origin::Heir
            | Origin::Save
            | Origin::Retire { .. }
            | Origin::Stored
            | Origin::Dropped
            | Origin::Fault
            | Origin::Addresses
            | Origin::By => {}
        }
    }
}

impl Origin {
    /// The caller that waits for this command alone.
    pub(super) const fn ticket(&self) -> Option<crate::id::Ticket> {
        match self {
            Self::Change { ticket, .. }
            | Self::Edit { ticket, .. }
            | Self::Delete { ticket, .. }
            | Self::Claim { ticket }
            | Self::Valve { ticket, .. }
            | Self::Settings { ticket }
            | Self::Pass { ticket, .. } => Some(*ticket),
            Self::Submit { .. }
            | Self::Report { .. }
            | Self::Open { .. }
            | Self::Fire { .. }
            | Self::Lost { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Save
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Heir
            | Self::Stored
            | Self::Dropped
            | Self::Fault
            | Self::Addresses
            | Self::Raise
            | Self::By => None,
        }
    }
}
