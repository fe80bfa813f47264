//! Turns each pending mutation into a log command. For a task that has left memory, the command
//! carries the task's row from the history database (P8.5).

use alloc::boxed::Box;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use super::admission::PendingMutation;
use super::cost::{authorization_cost, recurrence_of};
use super::edit::UpdateRequest;
use super::retry::{inputs_to_keep, original};
use super::revive::skips_occurrences;
use crate::api::{ArchivedTask, Mutation, Rejection, Reply};
use crate::cursor::Put;
use crate::effect::Effect;
use crate::grant::TokenGrant;
use crate::id::{RecordRef, Serial};
use crate::leader::Leader;
use crate::leader::durable;
use crate::leader::origin::Origin;
use crate::machine::Outbox;
use crate::spec::schedule;
use crate::spec::workflows::steps;
use crate::spec::workflows::upstream::put_archived_upstreams;
use crate::state::command::codec::put_rerun_kind;
use crate::state::{
    Applied, ArchivedTaskRef, Backfill, Command, RequestId, Rerun, RerunKind, State,
};
use crate::time::Timestamp;

impl Leader {
    pub(in crate::leader) fn plan_mutations(
        &mut self,
        at: Timestamp,
        may_edit: bool,
        state: &State,
        unknown: &mut Vec<PendingMutation>,
        out: &mut Outbox<Effect>,
    ) {
        for pending in self.admission.take_mutations() {
            self.drafts.set_principal(pending.by.clone());
            let ticket = pending.ticket;
            match pending.mutation {
                Mutation::Claim { request, content } => {
                    let command = Command::Claim { request: &request, content };
                    self.drafts.push(at, &command, Origin::Claim { ticket });
                }
                Mutation::SetQueuePause { queue, pause } => {
                    self.plan_queue_pause(at, ticket, queue, pause.as_deref(), state);
                }
                Mutation::SkipAhead => {
                    let origin = Origin::QueueSettings { ticket, queue: "".into() };
                    self.drafts.push(at, &Command::SkipAhead, origin);
                }
                Mutation::SetQueueLimits { queue, new } => {
                    let origin = Origin::QueueSettings { ticket, queue: queue.clone() };
                    self.drafts.push(at, &Command::Limit { queue: &queue, new }, origin);
                }
                Mutation::UpdateSettings(update) => {
                    self.drafts.push(at, &Command::Settings(update), Origin::Settings { ticket });
                }
                Mutation::SetTokenGrant { name, pass: grant } => {
                    let grant =
                        grant.map(|grant| Box::new(TokenGrant { created_at: at, ..*grant }));
                    let is_session = grant.as_ref().is_some_and(|it| it.session.is_some());
                    let origin = Origin::Acknowledged { ticket, name: name.clone(), is_session };
                    self.drafts.push(at, &Command::SetGrant { name: &name, grant }, origin);
                }
                Mutation::Erase { id, serial } => {
                    let origin =
                        Origin::Acknowledged { ticket, name: id.clone(), is_session: false };
                    self.drafts.push(at, &Command::Erase { id: &id, serial }, origin);
                }
                Mutation::Update { .. } | Mutation::SetCalendar(_) if !may_edit => {
                    self.admission.requeue(pending)
                }
                _ if !may_edit && skips_occurrences(&pending.mutation, state) => {
                    self.admission.requeue(pending)
                }
                Mutation::SetCalendar(change) => self.plan_calendar(at, ticket, change),
                Mutation::Cancel { .. }
                | Mutation::Trigger { .. }
                | Mutation::Delete { .. }
                | Mutation::Update { .. }
                | Mutation::Pause { .. }
                | Mutation::Resume { .. }
                | Mutation::SendEvent(_)
                | Mutation::Backfill { .. } => {
                    unknown.extend(self.plan_task_mutation(at, pending, state, out));
                }
            }
        }
    }

    /// Plans a mutation of one task. Returns the mutation if its task is unknown and a ReadIndex
    /// round must confirm this leader first.
    fn plan_task_mutation(
        &mut self,
        at: Timestamp,
        pending: PendingMutation,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<PendingMutation> {
        let id = pending.mutation.subject();
        let mut target = state.find(id);
        if let Mutation::Cancel { run: Some(run), .. } = pending.mutation {
            target = target.and_then(|task| state.live_run(task, run));
        }
        if !self.admission.try_charge(effort(&pending, target, state)) {
            self.admission.requeue(pending);
            // A dry run proposes nothing, so an empty entry has to bring about the next turn.
            if !self.pipeline.has_in_flight() {
                self.drafts.ensure_entry(at);
            }
            return None;
        }
        match (target, pending.mutation.archived()) {
            (Some(target), _) => self.plan_live_mutation(at, pending, target, state, out),
            (None, Some(stored)) => self.plan_archived_mutation(at, &pending, stored, state, out),
            // Only a confirmed leader may report an id as unknown. A repeated request is
            // recognized even without its task (P8.3).
            (None, None) if pending.confirmed => {
                let reply = match state.repeated_request(idempotency_key(id, &pending.mutation)) {
                    Some(answer) => {
                        let answer = answer.unwrap_or_else(Applied::Refused);
                        self.mutation_reply(id, None, answer, state)
                    }
                    None => Reply::missing(id, state),
                };
                out.push(Effect::Reply { ticket: pending.ticket, reply });
            }
            (None, None) => return Some(PendingMutation { confirmed: true, ..pending }),
        }
        None
    }

    fn plan_live_mutation(
        &mut self,
        at: Timestamp,
        pending: PendingMutation,
        target: RecordRef,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let PendingMutation { ticket, mut mutation, .. } = pending;
        if let Mutation::SendEvent(event) = &mutation {
            return self.plan_event(at, ticket, event, target, out);
        }
        let has_hooks =
            state.profile_of(target).is_some_and(|it| it.conditions().hooks.kinds().count() > 0);
        let weight = if has_hooks { crate::limits::HOOKED_RUN_RECORDS } else { 1 };
        self.drafts.reserve_records(
            weight * state.unfinished_runs(target) + state.journal_records(target),
        );
        if let Mutation::Update { task, expected } = mutation {
            let request = UpdateRequest { ticket, task, expected };
            return self.plan_update(at, request, target, state, out);
        }
        let (Mutation::Cancel { id, .. }
        | Mutation::Trigger { id, .. }
        | Mutation::Delete { id, .. }
        | Mutation::Pause { id, .. }
        | Mutation::Resume { id, .. }
        | Mutation::Backfill { id, .. }) = &mut mutation
        else {
            return;
        };
        let id = core::mem::take(id);
        let serial = state.task_of(target).unwrap_or(target).serial;
        let origin_for = |id, open, unreserved| Origin::TaskMutation {
            ticket,
            id,
            serial,
            was: None,
            open,
            unreserved,
            is_planning: false,
        };
        let key = idempotency_key(&id, &mutation);
        match &mutation {
            Mutation::Pause { note, .. } => {
                // Pausing again without a note keeps the first note.
                let current = state.task_brief(target).and_then(|view| view.paused);
                let note = match (&**note, &current) {
                    ("", Some(pause)) => &pause.note,
                    (_, Some(_) | None) => note,
                };
                let origin = origin_for(id, None, false);
                self.drafts.push(at, &Command::Pause { target, note }, origin);
            }
            Mutation::Resume { missed, .. } => {
                let origin = |unreserved, is_planning| Origin::TaskMutation {
                    ticket,
                    id,
                    serial,
                    was: None,
                    open: None,
                    unreserved,
                    is_planning,
                };
                if let Err(why) = self.plan_resume(at, target, *missed, state, origin) {
                    out.push(Effect::reject(ticket, why));
                }
            }
            Mutation::Cancel { .. } => {
                let origin = origin_for(id, None, false);
                self.drafts.push(at, &Command::Cancel { target, key }, origin);
            }
            Mutation::Backfill { range, .. } => {
                // A repeat gets its original result, even if the schedule has changed since.
                let known = state.repeated_request(key).is_some();
                let cursor = match range.filter(|_| !known) {
                    Some(range) => match self.backfill_cursor(range, target, at, state) {
                        Ok(cursor) if range.dry_run => {
                            let reply = self.preview_backfill(target, cursor, state);
                            return out.push(Effect::Reply { ticket, reply });
                        }
                        Ok(cursor) => Some(cursor),
                        Err(why) => return out.push(Effect::reject(ticket, why)),
                    },
                    None => None,
                };
                let revision = state.revision_of(target);
                let origin = origin_for(id, None, false);
                let backfill = Backfill { target, revision, cursor, key };
                self.drafts.push(at, &Command::Backfill(backfill), origin);
            }
            Mutation::Trigger { kind, ignore_overlap, payload, upstreams, .. } => {
                let retried =
                    (*kind != RerunKind::Trigger).then(|| state.task_brief(target)).flatten();
                let input =
                    retried.as_ref().map(|task| inputs_to_keep(&mutation, key, task, state));
                let input = match input.transpose() {
                    Ok(input) => input.flatten(),
                    Err(why) => return out.push(Effect::reject(ticket, why)),
                };
                let original =
                    input.as_ref().zip(retried.as_ref()).map(|(input, task)| original(input, task));
                let mut reported = Vec::new();
                put_archived_upstreams(&mut reported, upstreams);
                let starts = *ignore_overlap || state.would_start(target);
                let profile = state.profile_of(target).filter(|_| starts);
                let open = profile.and_then(|profile| self.reserve_for_new_run(profile, state));
                let unreserved = open.is_none();
                let origin = origin_for(id, open, unreserved);
                let payload = payload.as_deref();
                let rerun = Rerun {
                    kind: *kind,
                    key,
                    open,
                    concurrent: *ignore_overlap,
                    payload,
                    archived_upstreams: &reported,
                    original,
                };
                self.drafts.reserve_records(rerun.journal_records());
                self.drafts.push(at, &Command::Trigger { target, rerun }, origin);
            }
            Mutation::Delete { cancel, .. } => {
                let Some(was) = state.task_view(target) else {
                    let reply = Reply::not_live(state);
                    return out.push(Effect::Reply { ticket, reply });
                };
                let origin = Origin::Delete { ticket, was: Box::new(was) };
                self.drafts.push(at, &Command::Delete { target, cancel: *cancel }, origin);
            }
            // These were planned above, or by `plan_mutations`.
            Mutation::Claim { .. }
            | Mutation::SetQueuePause { .. }
            | Mutation::SkipAhead
            | Mutation::Erase { .. }
            | Mutation::SetQueueLimits { .. }
            | Mutation::UpdateSettings(_)
            | Mutation::SetCalendar(_)
            | Mutation::SetTokenGrant { .. }
            | Mutation::SendEvent(_)
            | Mutation::Update { .. } => {}
        }
    }

    /// P8.5: plans a mutation of an archived task. The command carries its history row and serial.
    fn plan_archived_mutation(
        &mut self,
        at: Timestamp,
        pending: &PendingMutation,
        stored: &ArchivedTask,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let (ticket, id, mutation) =
            (pending.ticket, pending.mutation.subject(), &pending.mutation);
        // An oversized row that DTask did not write would make an entry too large to replicate.
        if !stored.view.is_bounded() {
            let (field, detail) = (
                "id".into(),
                "the task's row in the history database exceeds the size limits, so DTask did \
                     not write it; fix or delete the row"
                    .into(),
            );
            return out.push(Effect::reject(ticket, Rejection::Invalid { field, detail }));
        }
        let &ArchivedTask { ref view, as_of, before_gap } = stored;
        let (trace, progress) = (view.trace.as_stored(), view.progress.clone());
        // Upholds S13: during the gap the task may have been rerun or deleted. The row is trusted
        // only if it matches what the state remembers of the task's end.
        let mut archived =
            Box::new(ArchivedTaskRef { id, trace, progress, ..ArchivedTaskRef::of(view, as_of) });
        if before_gap && !state.has_finished_at(id, view.serial, archived.finished_at) {
            return out.push(Effect::reject(ticket, Rejection::InGap));
        }
        let key = idempotency_key(id, mutation);
        let input = match inputs_to_keep(mutation, key, view, state) {
            Ok(input) => input,
            Err(why) => return out.push(Effect::reject(ticket, why)),
        };
        let original = input.as_ref().map(|input| original(input, view));
        let (mut open, mut told) = (None, Vec::new());
        let command = match mutation {
            Mutation::Trigger { kind, ignore_overlap, payload, upstreams, .. } => {
                put_archived_upstreams(&mut told, upstreams);
                open = self.reserve_for_new_run(&view.profile, state);
                let payload = payload.as_deref();
                let rerun = Rerun {
                    kind: *kind,
                    key,
                    open,
                    concurrent: *ignore_overlap,
                    payload,
                    archived_upstreams: &told,
                    original,
                };
                self.drafts.reserve_records(rerun.journal_records());
                Command::Rerun { archived, rerun }
            }
            Mutation::Delete { cancel, .. } => {
                Command::DeleteArchived { archived, cancel: *cancel }
            }
            Mutation::Resume { .. } => match self.revival(view, at, state) {
                Ok(Some((next, position))) => {
                    archived.progress.position = position;
                    Command::Revive { archived, next }
                }
                Ok(None) => {
                    return out
                        .push(Effect::reject(ticket, Rejection::Terminal { status: view.status }));
                }
                Err(why) => return out.push(Effect::reject(ticket, why)),
            },
            // These mutations never carry an archived task.
            Mutation::Cancel { .. }
            | Mutation::Claim { .. }
            | Mutation::Update { .. }
            | Mutation::Pause { .. }
            | Mutation::Backfill { .. }
            | Mutation::SetQueuePause { .. }
            | Mutation::SkipAhead
            | Mutation::Erase { .. }
            | Mutation::SetQueueLimits { .. }
            | Mutation::UpdateSettings(_)
            | Mutation::SetCalendar(_)
            | Mutation::SendEvent(_)
            | Mutation::SetTokenGrant { .. } => {
                let reply = Reply::missing(id, state);
                return out.push(Effect::Reply { ticket, reply });
            }
        };
        let was = Box::new(view.clone());
        let origin = if matches!(mutation, Mutation::Delete { .. }) {
            Origin::Delete { ticket, was }
        } else {
            Origin::TaskMutation {
                ticket,
                id: id.into(),
                serial: Serial(view.serial),
                was: Some(was),
                open,
                unreserved: open.is_none(),
                is_planning: false,
            }
        };
        self.drafts.archived(at, &view.profile, command, origin);
    }
}

/// The CPU cost of a mutation: the cron expressions to evaluate and the step tables to authorize.
fn effort(pending: &PendingMutation, target: Option<RecordRef>, state: &State) -> u32 {
    let new =
        if let Mutation::Update { task, .. } = &pending.mutation { Some(&**task) } else { None };
    let evaluates = matches!(
        pending.mutation,
        Mutation::Update { .. }
            | Mutation::Backfill { range: Some(_), .. }
            | Mutation::Resume { .. }
    );
    let current = target.filter(|_| evaluates).and_then(|task| state.recurrence(task));
    // Both its next fire time and the missed ones are computed.
    let archived = pending.mutation.archived().map(|past| &past.view);
    let current =
        current.or(archived.filter(|_| evaluates).and_then(|view| view.recurrence.as_ref()));
    let calendars = current.into_iter().chain(new.and_then(recurrence_of));
    let calendars = 4 * calendars.map(schedule::cost).sum::<u32>();
    let past = archived.map(|view| &*view.profile);
    let current = target.and_then(|task| state.profile_of(task)).or(past);
    let profiles = current.into_iter().chain(new.map(|task| &task.profile));
    calendars + profiles.map(|it| authorization_cost(pending.by.as_deref(), it)).sum::<u32>()
}

/// A mutation's idempotency key with a hash of its content (P8.3). The hash covers the task id but
/// not the serial, so a repeat is still recognized after the task finishes or is created again.
fn idempotency_key<'a>(id: &str, mutation: &'a Mutation) -> Option<RequestId<'a>> {
    let mut content = Vec::with_capacity(id.len() + 8);
    let (request, is_resend) = match mutation {
        Mutation::Cancel { run, request, retry: is_resend, id: _ } => {
            content.put_u8(1);
            content.put_option(*run, |content, run| content.put_u32(run.0));
            (request, *is_resend)
        }
        Mutation::Trigger { kind, ignore_overlap, payload, request, retry: is_resend, .. } => {
            content.put_u8(2);
            put_rerun_kind(&mut content, *kind);
            // A step table is added by the host, not the client, and can differ in a repeat.
            let payload = payload.as_deref().filter(|payload| !steps::is_table(payload));
            if *ignore_overlap || payload.is_some() {
                content.put_flag(*ignore_overlap);
                content.put_option(payload, Vec::put_bytes);
            }
            (request, *is_resend)
        }
        Mutation::Backfill { range, request, retry: is_resend, id: _ } => {
            content.put_u8(3);
            content.put_option(*range, |content, range| {
                content.put_time(range.from);
                content.put_time(range.to);
                content.put_u32(range.parallel);
            });
            (request, *is_resend)
        }
        Mutation::SendEvent(event) => return durable::idempotency_key(event),
        // These mutations have no key, because repeating them is harmless.
        Mutation::Delete { .. }
        | Mutation::Claim { .. }
        | Mutation::Update { .. }
        | Mutation::Pause { .. }
        | Mutation::Resume { .. }
        | Mutation::SetQueuePause { .. }
        | Mutation::SkipAhead
        | Mutation::Erase { .. }
        | Mutation::SetQueueLimits { .. }
        | Mutation::UpdateSettings(_)
        | Mutation::SetCalendar(_)
        | Mutation::SetTokenGrant { .. } => return None,
    };
    let request = request.as_deref()?;
    content.put_text(id);
    Some(RequestId { request, content: xxh3_64(&content), is_resend })
}
