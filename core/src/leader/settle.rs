//! Handles applied entries on the leader: matches each result of `apply` to its command's origin,
//! releases reserved slots and replies to waiting clients (P2.3, P3.6).

use alloc::boxed::Box;

use super::Leader;
use super::callers::replies::{accepted, not_set, refused};
use super::origin::Origin;
use super::pipeline::InFlight;
use crate::ask::{Rejection, Reply};
use crate::effect::{Effect, Note};
use crate::id::{Serial, Ticket};
use crate::limits;
use crate::machine::Outbox;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Applied, Changes, Refusal, State};
use crate::time::{Now, Timestamp};

impl Leader {
    /// Handles an applied entry and its `changes`. Entries in flight up to `index` are settled.
    pub fn applied(
        &mut self,
        now: Now,
        (term, index): (u64, u64),
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        if self.awake {
            self.workers.on_applied(now, state, changes, out);
            for finished in &changes.finished {
                self.workers.on_run_finished(finished.target, out);
                if finished.status == TaskStatus::Failed {
                    self.failures.tell(now.mono, finished.target, state, out);
                }
            }
        }
        self.admission.rest();
        while let Some(entry) = self.pipeline.pop_applied(index) {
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
        let ours = entry.index == index && entry.term == term;
        let mut answers = changes.answers.iter();
        for origin in entry.origins {
            if let Some((instance, slots)) = origin.promised() {
                self.workers.sessions_mut().unpromise(instance, slots);
            }
            // An entry is lost if its index was applied with another term (P3.6). An entry that
            // `apply` refused as a whole has no results, and is treated as lost too.
            match answers.next().filter(|_| ours) {
                Some(answer) => self.settle(now, origin, *answer, entry.at, state, out),
                None => self.lost(origin, &Rejection::NoLeader, out),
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
                    // The task was deleted and created again after the update, so this one was not
                    // updated.
                    Some(other) => {
                        let is = state.revision_of(other);
                        out.push(Effect::reject(ticket, Rejection::Revision { is }));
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
                let reply = if let Applied::Refused(refusal) = answer {
                    refused("", refusal, None, state)
                } else {
                    Reply::Claimed { before: matches!(answer, Applied::Repeated { .. }) }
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
            // P7.2: the result is committed or stale. Either way the worker can forget it.
            Origin::Report { session, token } => {
                if matches!(answer, Applied::Refused(_)) {
                    out.push(Effect::Note(Note::Fenced { token }));
                }
                self.workers.sessions_mut().send_ack(session, token);
            }
            Origin::Register { instance } => {
                self.workers.registered(now, instance, answer, state, out);
            }
            Origin::Stored => {
                if matches!(answer, Applied::Refused(_)) {
                    self.history.on_refused(now.mono, state, out);
                }
            }
            Origin::Open { instance, .. } => {
                if answer == Applied::Refused(Refusal::UnknownInstance) {
                    self.workers.register(instance);
                }
            }
            // The worker may have reconnected while this was in flight, when it was still
            // registered.
            Origin::Retire { instance } => {
                if self.workers.sessions().of(instance).is_some() {
                    self.workers.register(instance);
                }
            }
            Origin::Raise => self.roster.on_raise_settled(),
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
        // The task's schedule may have changed or been removed.
        if !matches!(answer, Applied::Refused(_))
            && let Some(task) = state.find(id)
        {
            self.firing.look_again(task.serial);
        }
        let reply = self.changed(id, was, answer, state);
        out.push(Effect::Answer { ticket, reply });
    }

    /// Backs off after a planning command was refused for a lasting reason, so that an idle cluster
    /// does not spin (B4). A command that was merely out of date is planned again immediately.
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
        // The client, not the leader, retries a refused update.
        if origin.is_planning() && !passing && !matches!(origin, Origin::Edit { .. }) {
            self.pipeline.back_off(now.mono);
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
                out.push(Effect::reject(ticket, why.clone()));
            }

            Origin::Report { session, token } => self.workers.on_report_lost(session, token, out),
            Origin::Lost { token } => self.workers.on_close_lost(token),
            Origin::Register { instance } => self.workers.register(instance),
            Origin::Raise => self.roster.on_raise_settled(),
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
