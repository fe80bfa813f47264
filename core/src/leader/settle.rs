//! Handles applied entries on the leader: matches each result of `apply` to its command's origin,
//! releases reserved slots and replies to waiting clients (P2.3, P3.6).

use alloc::boxed::Box;

use super::Leader;
use super::calendars::calendar_reply;
use super::durable::event_reply;
use super::origin::Origin;
use super::pipeline::InFlight;
use super::requests::replies::{ObjectLimit, accepted, refused, rejection_if_refused};
use crate::api::{Rejection, Reply};
use crate::effect::{Effect, LogEvent};
use crate::id::{Serial, Ticket};
use crate::limits;
use crate::machine::Outbox;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Applied, Changes, Refusal, State};
use crate::time::{Now, Timestamp};

/// Identifies an entry of the Raft log. The index alone does not, because another leader's entry
/// can replace one that is not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

impl Leader {
    /// Handles an applied entry and its `changes`. Entries in flight up to `applied` are settled.
    pub fn on_applied(
        &mut self,
        now: Now,
        applied: EntryId,
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        self.has_applied |= applied.term == self.term;
        if self.awake {
            self.workers.on_applied(now, state, changes, out);
            for finished in &changes.finished {
                self.workers.on_run_finished(finished.target, out);
                if finished.status == TaskStatus::Failed {
                    self.failures.log(now.mono, finished.record, state, out);
                }
            }
        }
        self.admission.reset_budget();
        let before = self.pipeline.len();
        while let Some(entry) = self.pipeline.pop_applied(applied.index) {
            self.settle_entry(now, entry, applied, state, changes, out);
        }
        let unapplied = self.pipeline.len();
        self.firing.on_applied(changes.calendars_changed, before - unapplied, unapplied);
    }

    fn settle_entry(
        &mut self,
        now: Now,
        entry: InFlight,
        applied: EntryId,
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        let ours = entry.index == applied.index && entry.term == applied.term;
        let mut answers = changes.answers.iter();
        for origin in entry.origins {
            if let Some((instance, slots)) = origin.reserved_slots() {
                self.workers.sessions_mut().release(instance, slots);
            }
            // An entry is lost if its index was applied with another term (P3.6). An entry that
            // `apply` refused as a whole has no results, and is treated as lost too.
            match answers.next().filter(|_| ours) {
                Some(answer) => self.settle(now, origin, *answer, entry.at, state, out),
                None => self.settle_lost(origin, &Rejection::NoLeader, out),
            }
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
        self.back_off_if_refused(now, &origin, answer);
        match origin {
            Origin::Submit { id, submit, position, status, due, open: _, unreserved: _ } => {
                let answer = accepted(&id, answer, at, status, due, state);
                if let Some((ticket, reply)) =
                    self.admission.record_result(submit, position, answer)
                {
                    out.push(Effect::Reply { ticket, reply });
                }
            }
            Origin::Update { ticket, id, serial } => {
                match state.find(&id).filter(|task| task.serial != serial) {
                    // The id now belongs to a newer task, which was not updated.
                    Some(other) => {
                        let is = state.revision_of(other);
                        out.push(Effect::reject(ticket, Rejection::Revision { is }));
                    }
                    None => self.settle_mutation(ticket, &id, None, answer, state, out),
                }
            }
            Origin::TaskMutation { ticket, id, serial, was, .. } => {
                let is_replaced = state.find(&id).is_some_and(|task| task.serial != serial);
                if is_replaced && !matches!(answer, Applied::Refused(_)) {
                    // The task was changed and then deleted. The new one would be a wrong answer.
                    out.push(Effect::reject(ticket, Rejection::NotFound { id }));
                } else {
                    self.settle_mutation(ticket, &id, was, answer, state, out);
                }
            }
            Origin::Delete { ticket, was } => {
                self.firing.unblock(Serial(was.serial));
                let reply = Self::delete_reply(was, answer, state);
                out.push(Effect::Reply { ticket, reply });
            }
            Origin::Claim { ticket } => {
                let reply = if let Applied::Refused(refusal) = answer {
                    refused("", refusal, None, state)
                } else {
                    Reply::Claimed { repeated: matches!(answer, Applied::Repeated { .. }) }
                };
                out.push(Effect::Reply { ticket, reply });
            }
            Origin::QueueSettings { ticket, queue } => {
                let limit = match crate::namespace::of(&queue) {
                    "" => ObjectLimit {
                        max: limits::QUEUES_LIMITED_MAX,
                        objects: "queues with settings",
                    },
                    _ => ObjectLimit {
                        max: limits::QUEUES_PER_NAMESPACE_MAX,
                        objects: "queues with settings per namespace (or 10 times that over all \
                                  namespaces)",
                    },
                };
                let reply = rejection_if_refused(answer, &queue, limit, state)
                    .unwrap_or_else(|| Reply::Queues(alloc::vec![state.queue(&queue)]));
                out.push(Effect::Reply { ticket, reply });
            }
            Origin::Acknowledged { ticket, name, is_session } => {
                let (index, changes) = (state.applied_index(), state.changes());
                let limit = match is_session {
                    true => ObjectLimit { max: limits::SESSIONS_MAX, objects: "sessions" },
                    false => ObjectLimit { max: limits::GRANTS_MAX, objects: "access tokens" },
                };
                let reply = rejection_if_refused(answer, &name, limit, state)
                    .unwrap_or(Reply::Applied { index, changes });
                out.push(Effect::Reply { ticket, reply });
            }
            Origin::Calendar { ticket, name } => {
                out.push(Effect::Reply { ticket, reply: calendar_reply(name, answer, state) });
            }
            Origin::Settings { ticket } => {
                let limit = ObjectLimit {
                    max: limits::NAMESPACE_QUOTAS_MAX,
                    objects: "namespaces with their own quota",
                };
                let reply = rejection_if_refused(answer, "", limit, state)
                    .unwrap_or_else(|| Reply::settings(state));
                out.push(Effect::Reply { ticket, reply });
            }
            // P7.2: the result is committed or stale. Either way the worker can forget it.
            Origin::Report { session, token } => {
                if matches!(answer, Applied::Refused(_)) {
                    out.push(Effect::Note(LogEvent::Fenced { token }));
                }
                self.workers.sessions_mut().send_ack(session, token);
            }
            Origin::Write(write) => self.workers.on_written(&write, answer, state),
            Origin::Event { ticket, id, lacks_memory } => {
                let reply = event_reply(&id, answer, lacks_memory, state);
                out.push(Effect::Reply { ticket, reply });
            }
            Origin::Register { instance } => {
                self.workers.on_registered(now, instance, answer, state, out);
            }
            Origin::HistoryStored => {
                if matches!(answer, Applied::Refused(_)) {
                    self.history.on_refused(now.mono, state, out);
                }
            }
            Origin::Open { instance, .. } => {
                if answer == Applied::Refused(Refusal::UnknownInstance) {
                    self.workers.register(instance);
                }
            }
            // The worker may have reconnected meanwhile, while it was still registered.
            Origin::Retire { instance } => {
                if self.workers.sessions().id_of(instance).is_some() {
                    self.workers.register(instance);
                }
            }
            Origin::RaiseLevel => self.roster.on_raise_settled(),
            Origin::Fire { .. }
            | Origin::LeaseExpired { .. }
            | Origin::TimeOut
            | Origin::Begin
            | Origin::Superseded
            | Origin::Save
            | Origin::HistoryDropped
            | Origin::Fault
            | Origin::Observation
            | Origin::Addresses
            | Origin::Principal => {}
        }
    }

    fn settle_mutation(
        &mut self,
        ticket: Ticket,
        id: &str,
        was: Option<Box<TaskView>>,
        answer: Applied,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        // The task's schedule may have changed or been removed.
        if !matches!(answer, Applied::Refused(_))
            && let Some(task) = state.find(id)
        {
            self.firing.unblock(task.serial);
        }
        let reply = self.mutation_reply(id, was, answer, state);
        out.push(Effect::Reply { ticket, reply });
    }

    /// Backs off after a planning command was refused for a lasting reason, so that an idle cluster
    /// does not spin (B4). A command that was merely out of date is planned again immediately.
    fn back_off_if_refused(&mut self, now: Now, origin: &Origin, answer: Applied) {
        let Applied::Refused(why) = answer else { return };
        let transient = match why {
            Refusal::NotFound
            | Refusal::Stale
            | Refusal::StaleToken
            | Refusal::Terminal
            | Refusal::Paused
            | Refusal::RevisionMismatch
            | Refusal::AlreadyStarted => true,
            Refusal::IdConflict
            | Refusal::Running
            | Refusal::UnknownInstance
            | Refusal::NoSuchRun
            | Refusal::RequestReused
            | Refusal::Full
            | Refusal::NamespaceFull
            | Refusal::RetainedPayloadsFull
            | Refusal::OwnPayload
            | Refusal::TypeOrQueueChanged
            | Refusal::Backfilling
            | Refusal::Forgotten
            | Refusal::Evicted
            | Refusal::Deleted
            | Refusal::Forbidden
            | Refusal::UpstreamUnknown
            | Refusal::TooManyDependents
            | Refusal::UpstreamsChanged
            | Refusal::UniqueKeyChanged
            | Refusal::UniqueKeyHeld
            | Refusal::UniqueKeyConflict
            | Refusal::UniqueKeysFull
            | Refusal::KeyRatesFull
            | Refusal::IsStep
            | Refusal::UnknownCalendar
            | Refusal::CalendarInUse
            | Refusal::NotDurable
            | Refusal::NoUnfinishedRun
            | Refusal::SeveralRuns
            | Refusal::NotWaiting
            | Refusal::EventsFull
            | Refusal::UndosFull
            | Refusal::UnknownUndo
            | Refusal::JournalFull
            | Refusal::JournalsFull
            | Refusal::Malformed => false,
        };
        // The client, not the leader, retries a refused update.
        if origin.is_planning() && !transient && origin.ticket().is_none() {
            self.pipeline.back_off(now.mono);
        }
    }

    fn settle_lost(&mut self, origin: Origin, why: &Rejection, out: &mut Outbox<Effect>) {
        match origin {
            Origin::Submit { submit, position, .. } => {
                if let Some((ticket, reply)) =
                    self.admission.record_result(submit, position, Err(why.clone()))
                {
                    out.push(Effect::Reply { ticket, reply });
                }
            }
            Origin::TaskMutation { ticket, .. }
            | Origin::Update { ticket, .. }
            | Origin::Delete { ticket, .. }
            | Origin::Claim { ticket }
            | Origin::Event { ticket, .. }
            | Origin::QueueSettings { ticket, .. }
            | Origin::Settings { ticket }
            | Origin::Calendar { ticket, .. }
            | Origin::Acknowledged { ticket, .. } => {
                out.push(Effect::reject(ticket, why.clone()));
            }

            Origin::Report { session, token } => self.workers.on_report_lost(session, token, out),
            Origin::Write(write) => self.workers.force_reconnect(write.session, out),
            Origin::LeaseExpired { token } => self.workers.on_close_lost(token),
            Origin::Register { instance } => self.workers.register(instance),
            Origin::RaiseLevel => self.roster.on_raise_settled(),
            Origin::Open { .. }
            | Origin::Fire { .. }
            | Origin::TimeOut
            | Origin::Begin
            | Origin::Superseded
            | Origin::Save
            | Origin::Retire { .. }
            | Origin::HistoryStored
            | Origin::HistoryDropped
            | Origin::Fault
            | Origin::Observation
            | Origin::Addresses
            | Origin::Principal => {}
        }
    }
}
