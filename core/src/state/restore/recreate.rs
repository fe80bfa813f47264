//! Recreates an unfinished task from its plan, under the serial that history has for it.

use alloc::vec::Vec;
use core::mem::replace;

use super::evict::retain_profile_of;
use super::plan::{TaskPlan, UnfinishedRun};
use crate::id::{InstanceId, Slot};
use crate::limits;
use crate::spec::StopReason;
use crate::state::index::table::id_hash;
use crate::state::rows::dedup::DedupEntry;
use crate::state::rows::record::{PackedBody, Phase, Record, flag};
use crate::state::view::TaskStatus;
use crate::state::{Changes, State, keys};

const FULL: &str = "the cluster's task limit is exceeded";
/// The worker of an attempt whose row history lacks. Only a workflow's attempt has an empty one.
const UNKNOWN_WORKER: &str = "unknown";

pub(super) fn recreate(state: &mut State, plan: &TaskPlan) -> Result<(), &'static str> {
    let changes = &mut Changes::default();
    let task = recreate_task(state, plan)?;
    for run in &plan.finished {
        record_finished(state, task, run)?;
    }
    let mut slots = Vec::new();
    for run in &plan.runs {
        let slot = if plan.schedule.is_some() { recreate_run(state, task, run)? } else { task };
        restore_phase(state, slot, run, changes)?;
        slots.push(slot);
    }
    // Stop runs only after all exist, or the schedule could finish for lack of unfinished runs.
    for (run, slot) in plan.runs.iter().zip(slots) {
        if run.skip.is_some() && run.view.status != TaskStatus::Running {
            state.finish(slot, TaskStatus::Skipped, changes);
        } else if run.skip.is_some() || run.open.as_ref().is_some_and(|open| open.stop_requested) {
            state.stop(slot, state.records.reference(slot), StopReason::Cancelled, changes);
        }
    }
    state.edit(task).reindex();
    keys::update_key_claim(state, task);
    state.finish_schedule_if_done(task, changes);
    if plan.row.deleted {
        state
            .delete(state.records.reference(task), true, changes)
            .map_err(|_| "the task cannot be deleted")?;
    }
    Ok(())
}

fn recreate_task(state: &mut State, plan: &TaskPlan) -> Result<Slot, &'static str> {
    let view = &plan.row.view;
    state.check_record_limit().map_err(|_| FULL)?;
    let profile = retain_profile_of(state, view)?;
    let name = if view.name == view.id { "" } else { &view.name };
    let own = plan.runs.first().filter(|_| plan.schedule.is_none());
    let due = view.at.or(own.map(|run| run.view.scheduled_for));
    let timed = if view.at.is_some() { flag::HAS_AT } else { 0 };
    let body = PackedBody::task(&view.id, name, view.trace.as_stored(), &view.payload);
    let slot = state.insert_with_serial(Record {
        serial: view.serial,
        updated_at: state.meta.at,
        scheduled_for: due.unwrap_or(view.created_at),
        flags: if plan.schedule.is_some() { timed | flag::RECURRING } else { timed },
        ..Record::new(body, profile, view.priority, view.created_at)
    });
    state.release_profile(profile);
    let slot = slot.map_err(|_| FULL)?;
    let hash = id_hash(state.key, view.id.as_bytes());
    state.ids.insert_task(hash, slot);

    match &plan.schedule {
        Some(schedule) => {
            let mut schedule = (**schedule).clone();
            schedule.streak_start = view.streak_start;
            schedule.phase = view.progress.phase.filter(|_| schedule.next_run_at.is_none());
            state.edit(slot).add_series(schedule);
        }
        None => state.edit(slot).extras(|it| it.edits = view.revision.saturating_sub(1)),
    }
    // Upholds S9: the id belongs to this incarnation, and its submit may still be resent.
    match state.ids.finished(hash) {
        Some(other) if other.serial != view.serial => {
            state.ids.push(DedupEntry { deleted: true, ..other });
        }
        Some(own) if view.revision > 1 => {
            state.edit(slot).extras(|it| it.first_spec = Some(own.spec))
        }
        Some(_) | None => {}
    }
    state.edit(slot).extras(|extras| {
        extras.edited_at = view.edited_at;
        extras.paused.clone_from(&view.paused);
    });
    // The task has already been debounced, and must not be replaced now.
    keys::exempt_from_debounce(state, slot);

    Ok(slot)
}

fn recreate_run(state: &mut State, task: Slot, run: &UnfinishedRun) -> Result<Slot, &'static str> {
    let (view, parent) = (&run.view, state.records.require(task).ok_or(FULL)?);
    let why = if view.status.is_terminal() { &view.reason } else { run.skip.unwrap_or("") };
    let why = &why[..why.floor_char_boundary(limits::ERROR_BYTES_MAX)];
    let body = PackedBody::run(parent.reference(task), view.run, view.into(), why);
    let body = match &run.recorded {
        Some(own) => body.with_own_payload(own),
        None => body,
    };
    let slot = state.insert_record(Record {
        created_at: state.meta.at,
        scheduled_for: view.scheduled_for,
        body: if run.concurrent { body.concurrent() } else { body },
        flags: flag::RUN,
        ..*parent
    });
    let slot = slot.map_err(|_| FULL)?;

    if let Some(payload) = &run.payload {
        state.edit(task).retain_payload(payload.clone(), alloc::vec![view.run.0]);
    }
    Ok(slot)
}

/// Recreates a finished run, so that history gets its end. The task's row already counts it, so
/// this bypasses `finish`, and notifies nobody.
fn record_finished(state: &mut State, task: Slot, run: &UnfinishedRun) -> Result<(), &'static str> {
    let (view, slot) = (&run.view, recreate_run(state, task, run)?);
    let finished_at = view.finished_at.unwrap_or(state.meta.at);
    state.edit(slot).record(|record| {
        record.phase = Phase::Done(view.status);
        record.attempts = view.attempts;
        record.updated_at = finished_at;
    });
    if let Some(schedule) = state.edit(task).series() {
        schedule.remove_live(view.run.0, view.cause);
    }
    state.edit(task).release_payload(view.run.0);
    Ok(())
}

/// Returns a run to the phase that its row shows.
fn restore_phase(
    state: &mut State,
    slot: Slot,
    run: &UnfinishedRun,
    changes: &mut Changes,
) -> Result<(), &'static str> {
    let running = run.view.status == TaskStatus::Running;
    state.edit(slot).record(|record| {
        // Reopening the running attempt counts it again.
        record.attempts = run.view.attempts.saturating_sub(running.into());
        record.failures = run.failures;
    });
    if run.lost > 0 {
        state.edit(slot).conditions_head(|head| head.lost = run.lost);
    }
    if run.has_unknown_outcome && state.rules().records_unknown_outcome() {
        state.edit(slot).conditions_head(|head| head.has_unknown_outcome = true);
    }
    match run.until.filter(|until| *until > state.meta.at) {
        _ if running => return reopen(state, slot, run, changes),
        // `recreate` skips this run once all of the task's runs exist.
        _ if run.skip.is_some() => {}
        Some(until) => state.edit(slot).make_wait(until, run.view.attempts > 0),
        None => drop(state.admit(slot, None, changes)),
    }
    Ok(())
}

/// Reopens an attempt on a worker instance that never connects. Its lease expires, and the
/// retry policy decides what follows. Upholds S14: an at-most-once task does not run again.
fn reopen(
    state: &mut State,
    slot: Slot,
    run: &UnfinishedRun,
    changes: &mut Changes,
) -> Result<(), &'static str> {
    let worker = run.open.as_ref().map_or(UNKNOWN_WORKER, |open| &open.worker);
    let mut instance = InstanceId::SCHEDULER;
    // A workflow has no worker. It continues with its unfinished steps.
    if !run.has_steps {
        instance = InstanceId(id_hash(state.key, worker.as_bytes()).max(1));
        state
            .register(instance, worker, 0)
            .map_err(|_| "the cluster's worker limit is exceeded")?;
    }
    let Some(open) = &run.open else {
        state.start_attempt(slot, None, instance, changes);
        return Ok(());
    };
    if open.token.0 >= state.meta.next_token || state.attempts.get(open.token.0).is_some() {
        return Err("two executions have the same id");
    }
    // `start_attempt` takes the next fencing token and the current time. Set both back for this
    // call, so that the attempt keeps the execution id and the start time of its row.
    let next = replace(&mut state.meta.next_token, open.token.0);
    let now = replace(&mut state.meta.at, open.opened_at);
    state.start_attempt(slot, open.ready_at, instance, changes);
    (state.meta.next_token, state.meta.at) = (next, now);
    Ok(())
}
