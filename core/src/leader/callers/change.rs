//! Turns each pending mutation into a log command. For a task that has left memory, the command
//! carries the task's row from the history database (P8.5).

use alloc::boxed::Box;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use super::admission::{Asked, recurrence_of, tables_to_judge};
use super::replies::require_level;
use super::retry::{inputs_to_keep, original};
use crate::ask::{Mutation, Rejection, Reply, StoredTask};
use crate::cursor::Put;
use crate::effect::Effect;
use crate::id::RecordRef;
use crate::leader::Leader;
use crate::leader::origin::Origin;
use crate::machine::Outbox;
use crate::member::SECOND;
use crate::pass::{Pass, Role};
use crate::spec::upstream::put_recalled;
use crate::spec::{schedule, steps};
use crate::state::command::codec::put_wish;
use crate::state::{Applied, Backfill, Command, Past, RequestId, Rerun, State, Wish};
use crate::time::Timestamp;

impl Leader {
    pub(in crate::leader) fn plan_changes(
        &mut self,
        (at, may_edit): (Timestamp, bool),
        state: &State,
        unknown: &mut Vec<Asked>,
        out: &mut Outbox<Effect>,
    ) {
        for asked in self.admission.take_changes() {
            self.drafts.speak_for(asked.by.clone());
            let ticket = asked.ticket;
            match asked.mutation {
                Mutation::Claim { request, content } => {
                    let command = Command::Claim { request: &request, content };
                    self.drafts.push(at, &command, Origin::Claim { ticket });
                }
                Mutation::Valve { queue, pause } => {
                    self.plan_valve(at, (ticket, queue), pause.as_deref(), state);
                }
                Mutation::SkipAhead => {
                    self.drafts.push(
                        at,
                        &Command::SkipAhead,
                        Origin::Valve { ticket, queue: "".into() },
                    );
                }
                Mutation::Limit { queue, new } => {
                    let origin = Origin::Valve { ticket, queue: queue.clone() };
                    self.drafts.push(at, &Command::Limit { queue: &queue, new }, origin);
                }
                Mutation::UpdateSettings(update) => {
                    match require_level("changing the cluster's settings", SECOND, state) {
                        Ok(()) => self.drafts.push(
                            at,
                            &Command::Settings(update),
                            Origin::Settings { ticket },
                        ),
                        Err(why) => out.push(Effect::reject(ticket, why)),
                    }
                }
                Mutation::Pass { name, pass } => {
                    if pass.as_ref().is_some_and(|pass| pass.role == Role::Metrics)
                        && let Err(why) = require_level("the metrics role", SECOND, state)
                    {
                        out.push(Effect::reject(ticket, why));
                        continue;
                    }
                    let pass = pass.map(|pass| Box::new(Pass { made_at: at, ..*pass }));
                    let origin = Origin::Pass { ticket, name: name.clone() };
                    self.drafts.push(at, &Command::Pass { name: &name, pass }, origin);
                }
                Mutation::Update { .. } if !may_edit => self.admission.put_back(asked),
                Mutation::Cancel { .. }
                | Mutation::Trigger { .. }
                | Mutation::Delete { .. }
                | Mutation::Update { .. }
                | Mutation::Pause { .. }
                | Mutation::Resume { .. }
                | Mutation::Backfill { .. } => {
                    unknown.extend(self.plan_task_mutation(at, asked, state, out));
                }
            }
        }
    }

    /// Plans a mutation of one task. Returns the mutation if its task is unknown and a ReadIndex
    /// round must confirm this leader first.
    fn plan_task_mutation(
        &mut self,
        at: Timestamp,
        asked: Asked,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<Asked> {
        let id = asked.mutation.subject();
        let mut target = state.find(id);
        if let Mutation::Cancel { run: Some(run), .. } = asked.mutation {
            target = target.and_then(|task| state.live_run(task, run));
        }
        if !self.admission.has_time_for(effort(&asked, target, state)) {
            self.admission.put_back(asked);
            // A dry run proposes nothing, so an empty entry has to bring about the next turn.
            if !self.pipeline.has_in_flight() {
                self.drafts.touch(at);
            }
            return None;
        }
        match (target, asked.mutation.archived()) {
            (Some(target), _) => self.plan_change(at, asked, target, state, out),
            (None, Some(stored)) => self.plan_again(at, &asked, stored, state, out),
            // Only a confirmed leader may report an id as unknown. A repeated request is
            // recognized even without its task (P8.3).
            (None, None) if asked.confirmed => {
                let reply = match state.asked_before(key(id, &asked.mutation)) {
                    Some(answer) => {
                        let answer = answer.unwrap_or_else(Applied::Refused);
                        self.changed(id, None, answer, state)
                    }
                    None => Reply::missing(id, state),
                };
                out.push(Effect::Answer { ticket: asked.ticket, reply });
            }
            (None, None) => return Some(Asked { confirmed: true, ..asked }),
        }
        None
    }

    fn plan_change(
        &mut self,
        at: Timestamp,
        asked: Asked,
        target: RecordRef,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let Asked { ticket, mutation: mut change, .. } = asked;
        self.drafts.reaches(state.unfinished_runs(target));
        if let Mutation::Update { task, seen } = change {
            return self.plan_update(at, (ticket, task, seen), target, state, out);
        }
        let (Mutation::Cancel { id, .. }
        | Mutation::Trigger { id, .. }
        | Mutation::Delete { id, .. }
        | Mutation::Pause { id, .. }
        | Mutation::Resume { id, .. }
        | Mutation::Backfill { id, .. }) = &mut change
        else {
            return;
        };
        let id = core::mem::take(id);
        let key = key(&id, &change);
        match &change {
            Mutation::Pause { note, .. } => {
                // Pausing again without a note keeps the first note.
                let held = state.task_brief(target).and_then(|view| view.paused);
                let note = match (&**note, &held) {
                    ("", Some(pause)) => &pause.note,
                    (_, Some(_) | None) => note,
                };
                let origin = Origin::Change { ticket, id, was: None, open: None, loose: false };
                self.drafts.push(at, &Command::Pause { target, note }, origin);
            }
            Mutation::Resume { missed, .. } => {
                let stopped = state.has_stopped_firing(target).then(|| state.task_view(target));
                if let Some(view) = stopped.flatten() {
                    match self.revival(&view, at, state) {
                        Ok(Some(next)) => {
                            let past = Box::new(Past::of(&view, state.ended_end()));
                            let origin =
                                Origin::Change { ticket, id, was: None, open: None, loose: false };
                            return self.drafts.past(
                                at,
                                &view.profile,
                                Command::Revive { past, next },
                                origin,
                            );
                        }
                        Ok(None) => {}
                        Err(why) => return out.push(Effect::reject(ticket, why)),
                    }
                }
                let onward = self.resumed(*missed, target, at, state);
                let origin = Origin::Change { ticket, id, was: None, open: None, loose: true };
                self.drafts.push(at, &Command::Resume { target, onward }, origin);
            }
            Mutation::Cancel { .. } => {
                let origin = Origin::Change { ticket, id, was: None, open: None, loose: false };
                self.drafts.push(at, &Command::Cancel { target, key }, origin);
            }
            Mutation::Backfill { range, .. } => {
                // A repeated request gets its original result, even if the schedule has changed
                // since.
                let known = state.asked_before(key).is_some();
                let hand = match range.filter(|_| !known) {
                    Some(range) => match self.second_hand(range, target, at, state) {
                        Ok(hand) if range.dry_run => {
                            let reply = self.with_hand(target, hand, state);
                            return out.push(Effect::Answer { ticket, reply });
                        }
                        Ok(hand) => Some(hand),
                        Err(why) => return out.push(Effect::reject(ticket, why)),
                    },
                    None => None,
                };
                let revision = state.revision_of(target);
                let origin = Origin::Change { ticket, id, was: None, open: None, loose: false };
                let backfill = Backfill { target, revision, hand, key };
                self.drafts.push(at, &Command::Backfill(backfill), origin);
            }
            Mutation::Trigger { wish, beside, payload, recalled, .. } => {
                let retried = (*wish != Wish::Trigger).then(|| state.task_brief(target)).flatten();
                let input = retried.as_ref().map(|task| inputs_to_keep(&change, key, task, state));
                let input = match input.transpose() {
                    Ok(input) => input.flatten(),
                    Err(why) => return out.push(Effect::reject(ticket, why)),
                };
                let original =
                    input.as_ref().zip(retried.as_ref()).map(|(input, task)| original(input, task));
                let mut told = Vec::new();
                put_recalled(&mut told, recalled);
                let starts = *beside || state.would_start(target);
                let profile = state.profile_of(target).filter(|_| starts);
                let open = profile.and_then(|profile| self.slot_for_new(profile, state));
                let loose = open.is_none();
                let origin = Origin::Change { ticket, id, was: None, open, loose };
                let payload = payload.as_deref();
                let rerun = Rerun {
                    wish: *wish,
                    key,
                    open,
                    beside: *beside,
                    payload,
                    recalled: &told,
                    original,
                };
                self.drafts.push(at, &Command::Trigger { target, rerun }, origin);
            }
            Mutation::Delete { cancel, .. } => {
                let Some(was) = state.task_view(target) else {
                    let reply = Reply::not_live(state);
                    return out.push(Effect::Answer { ticket, reply });
                };
                let origin = Origin::Delete { ticket, was: Box::new(was) };
                self.drafts.push(at, &Command::Delete { target, cancel: *cancel }, origin);
            }
            // These are planned in the callers of this function.
            Mutation::Claim { .. }
            | Mutation::Valve { .. }
            | Mutation::SkipAhead
            | Mutation::Limit { .. }
            | Mutation::UpdateSettings(_)
            | Mutation::Pass { .. }
            | Mutation::Update { .. } => {}
        }
    }

    /// P8.5: plans a mutation of an archived task. The command carries its history row and serial.
    fn plan_again(
        &mut self,
        at: Timestamp,
        asked: &Asked,
        stored: &StoredTask,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let (ticket, id, change) = (asked.ticket, asked.mutation.subject(), &asked.mutation);
        // An oversized row, written by someone else, would make an entry too large to replicate.
        if !stored.view.is_bounded() {
            let (field, detail) = (
                "id".into(),
                "the task's row in the history database exceeds the size limits, so DTask did \
                     not write it; fix or delete the row"
                    .into(),
            );
            return out.push(Effect::reject(ticket, Rejection::Invalid { field, detail }));
        }
        let &StoredTask { ref view, as_of, before_gap } = stored;
        // After a restore, the database may hold a trace context that the cluster's level cannot store.
        let trace = if state.level() >= SECOND { view.trace.as_stored() } else { "" };
        // Upholds S13: during the gap the task may have been rerun or deleted. The row is trusted
        // only if it matches what the state remembers of the task's end.
        let past = Box::new(Past { id, trace, ..Past::of(view, as_of) });
        if before_gap && !state.remembers_end(id, view.serial, past.ended_at) {
            return out.push(Effect::reject(ticket, Rejection::InGap));
        }
        let input = match inputs_to_keep(change, key(id, change), view, state) {
            Ok(input) => input,
            Err(why) => return out.push(Effect::reject(ticket, why)),
        };
        let original = input.as_ref().map(|input| original(input, view));
        let (mut open, mut told) = (None, Vec::new());
        let command = match change {
            Mutation::Trigger { wish, beside, payload, recalled, .. } => {
                put_recalled(&mut told, recalled);
                open = self.slot_for_new(&view.profile, state);
                let (key, payload) = (key(id, change), payload.as_deref());
                let rerun = Rerun {
                    wish: *wish,
                    key,
                    open,
                    beside: *beside,
                    payload,
                    recalled: &told,
                    original,
                };
                Command::Again { past, rerun }
            }
            Mutation::Delete { cancel, .. } => Command::DeletePast { past, cancel: *cancel },
            Mutation::Resume { .. } => match self.revival(view, at, state) {
                Ok(Some(next)) => Command::Revive { past, next },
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
            | Mutation::Valve { .. }
            | Mutation::SkipAhead
            | Mutation::Limit { .. }
            | Mutation::UpdateSettings(_)
            | Mutation::Pass { .. } => {
                let reply = Reply::missing(id, state);
                return out.push(Effect::Answer { ticket, reply });
            }
        };
        let was = Box::new(view.clone());
        let origin = if matches!(change, Mutation::Delete { .. }) {
            Origin::Delete { ticket, was }
        } else {
            Origin::Change { ticket, id: id.into(), was: Some(was), open, loose: open.is_none() }
        };
        self.drafts.past(at, &view.profile, command, origin);
    }
}

/// The CPU cost of a mutation: the cron expressions to evaluate and the step tables to authorize.
fn effort(asked: &Asked, target: Option<RecordRef>, state: &State) -> u32 {
    let new =
        if let Mutation::Update { task, .. } = &asked.mutation { Some(&**task) } else { None };
    let asks = matches!(
        asked.mutation,
        Mutation::Update { .. }
            | Mutation::Backfill { range: Some(_), .. }
            | Mutation::Resume { .. }
    );
    let held = target.filter(|_| asks).and_then(|task| state.recurrence(task));
    // Both its next fire time and the missed ones are computed.
    let archived = asked.mutation.archived().map(|past| &past.view);
    let held = held.or(archived.filter(|_| asks).and_then(|view| view.recurrence.as_ref()));
    let calendars = held.into_iter().chain(new.and_then(recurrence_of));
    let calendars = 4 * calendars.map(schedule::cost).sum::<u32>();
    let past = archived.map(|view| &*view.profile);
    let held = target.and_then(|task| state.profile_of(task)).or(past);
    let profiles = held.into_iter().chain(new.map(|task| &task.profile));
    calendars + profiles.map(|it| tables_to_judge(asked.by.as_deref(), it)).sum::<u32>()
}

/// A mutation's idempotency key with a hash of its content (P8.3). The hash covers the task id but
/// not the serial, so a repeat is still recognized after the task finishes or is created again.
fn key<'a>(id: &str, change: &'a Mutation) -> Option<RequestId<'a>> {
    let mut said = Vec::with_capacity(id.len() + 8);
    let (request, retry) = match change {
        Mutation::Cancel { run, request, retry, id: _ } => {
            said.put_u8(1);
            said.put_option(*run, |said, run| said.put_u32(run.0));
            (request, *retry)
        }
        Mutation::Trigger { wish, beside, payload, request, retry, .. } => {
            said.put_u8(2);
            put_wish(&mut said, *wish);
            // A step table is added by the host, not the client, and can differ in a repeat.
            let payload = payload.as_deref().filter(|payload| !steps::is_table(payload));
            if *beside || payload.is_some() {
                said.put_flag(*beside);
                said.put_option(payload, Vec::put_bytes);
            }
            (request, *retry)
        }
        Mutation::Backfill { range, request, retry, id: _ } => {
            said.put_u8(3);
            said.put_option(*range, |said, range| {
                said.put_time(range.from);
                said.put_time(range.to);
                said.put_u32(range.parallel);
            });
            (request, *retry)
        }
        // These mutations have no key, because repeating them is harmless.
        Mutation::Delete { .. }
        | Mutation::Claim { .. }
        | Mutation::Update { .. }
        | Mutation::Pause { .. }
        | Mutation::Resume { .. }
        | Mutation::Valve { .. }
        | Mutation::SkipAhead
        | Mutation::Limit { .. }
        | Mutation::UpdateSettings(_)
        | Mutation::Pass { .. } => return None,
    };
    let request = request.as_deref()?;
    said.put_text(id);
    Some(RequestId { request, content: xxh3_64(&said), retry })
}
