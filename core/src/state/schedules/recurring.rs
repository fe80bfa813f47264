//! Creates child runs, for fire times (P6.3) and for manual triggers and retries (P8.5).

use alloc::format;

use super::details::{advance_schedule, set_next_fire};
use super::jitter::jittered_time;
use super::overlap::displace_earlier_runs;
use crate::id::{InstanceId, RecordRef, RunNumber, Slot};
use crate::limits;
use crate::spec::ReasonCode;
use crate::spec::workflows::steps;
use crate::state::changes::Changes;
use crate::state::rows::record::{PackedBody, Phase, Record, RunOrigin, flag};
use crate::state::view::{RunCause, TaskStatus};
use crate::state::{
    Applied, AuditAction, Fire, Refusal, Rerun, RerunKind, Reschedule, State, calendars, durable,
    keys, notifications, workflows,
};
use crate::stored_text;
use crate::stored_text::skip_reason;
use crate::time::Timestamp;

/// The description of a child run for [`new_run`] to create.
pub(in crate::state) struct NewRun<'a> {
    pub(in crate::state) cause: RunCause,
    pub(in crate::state) retry_of: Option<RunNumber>,
    pub(in crate::state) scheduled_for: Timestamp,
    pub(in crate::state) moved_from: Option<Timestamp>,
    pub(super) skip: Option<&'a str>,
    /// The run is exempt from the overlap policy: it neither waits for other runs nor blocks them.
    pub(in crate::state) concurrent: bool,
    /// The payload that replaces the task's.
    pub(in crate::state) payload: Option<&'a [u8]>,
    /// The encoded outcomes of archived upstream tasks.
    pub(in crate::state) archived_upstreams: &'a [u8],
    /// The encoded entries that a retry reuses.
    pub(in crate::state) journal: &'a [u8],
}

impl<'a> NewRun<'a> {
    pub(in crate::state) fn manual(
        rerun: &Rerun<'a>,
        retry_of: Option<RunNumber>,
        at: Timestamp,
    ) -> Self {
        let cause = match retry_of {
            Some(_) => RunCause::Retry,
            None => RunCause::Trigger,
        };
        let Rerun { concurrent, archived_upstreams, original, .. } = *rerun;
        let scheduled_for = original.map_or(at, |original| original.scheduled_for);
        let (payload, journal) = (rerun.own_payload(), rerun.journal());
        Self {
            cause,
            retry_of,
            scheduled_for,
            moved_from: original.and_then(|original| original.moved_from),
            skip: None,
            concurrent,
            payload,
            archived_upstreams,
            journal,
        }
    }

    /// A run for a fire time. With a reason in `skip`, it is recorded as skipped.
    pub(in crate::state) const fn scheduled(
        scheduled_for: Timestamp,
        skip: Option<&'a str>,
    ) -> Self {
        let cause = RunCause::Schedule;
        Self {
            cause,
            retry_of: None,
            scheduled_for,
            moved_from: None,
            skip,
            concurrent: false,
            payload: None,
            archived_upstreams: &[],
            journal: &[],
        }
    }
}

/// Consumes a schedule's next fire time, and creates its run, which may be a skipped one.
pub(in crate::state) fn fire(
    state: &mut State,
    fire: &Fire<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let (slot, phase, _) = state.locate(fire.target)?;
    let Some(schedule) = state.records.series(slot) else { return Err(Refusal::Malformed) };
    let Some(recurrence) = &schedule.recurrence else { return Err(Refusal::Malformed) };
    if matches!(phase, Phase::Done(_)) {
        return Err(Refusal::Terminal);
    }
    // Upholds S44: a pause may have been applied after this command was planned.
    if schedule.is_paused || state.pause_of("").is_some() {
        return Err(Refusal::Paused);
    }
    // Upholds S15: a fire time fires once, and only while it is the schedule's next one (P6.3).
    if schedule.revision != fire.revision
        || schedule.planned() != Some(fire.fire_time)
        || fire.fire_time > state.meta.at
        || fire.next.is_some_and(|next| next <= fire.fire_time)
        || fire.skip.is_none() && Some(fire.fire_time) <= state.cluster.skips_through()
    {
        return Err(Refusal::Stale);
    }
    let unfinished = schedule.live.len();
    let overlaps = state.records.overlaps(schedule, recurrence.overlap);
    let closure = fire.calendar.as_ref().map(|it| &it.closure).filter(|it| !it.is_empty());
    let reason = if let Some((why, closure)) = fire.skip.zip(closure) {
        Some(skip_reason(&format!("{why} by {closure}"), fire.also_missed))
    } else if let Some(why) = fire.skip {
        Some(skip_reason(why, fire.also_missed))
    } else if overlaps {
        Some(skip_reason(ReasonCode::Overlap.as_str(), fire.also_missed))
    } else if unfinished >= limits::UNFINISHED_RUNS_MAX {
        Some(skip_reason(stored_text::TOO_MANY_RUNS, fire.also_missed))
    } else if state.is_at_hard_quota(slot) {
        Some(skip_reason(stored_text::NAMESPACE_FULL, fire.also_missed))
    } else {
        None
    };
    state.check_record_limit()?;
    let skip = notifications::classify_skip(state, fire);
    state.edit(slot).touch();
    let next = advance_schedule(state, slot, fire.next, reason.is_none());
    set_next_fire(state, slot, next);
    if let Some(schedule) = state.edit(slot).series() {
        schedule.last_fire_time = Some(fire.fire_time);
    }
    if let Some(step) = &fire.calendar {
        calendars::set_position(state, slot, &step.position);
        if !step.moved.is_empty() {
            state.audit_automatic(slot, AuditAction::MoveFire, &step.moved);
        }
    }
    let new = NewRun::scheduled(fire.fire_time, reason.as_deref());
    let new = NewRun { moved_from: fire.moved_from, ..new };
    let fired = new_run(state, fire.target, &new, fire.open, changes)?;
    if let Some(skip) = skip {
        notifications::notify_of_skip(state, skip, changes);
    }
    Ok(fired)
}

/// Moves, holds or releases the next fire time. Upholds S15: it stays after the last fire time that
/// has fired.
pub(in crate::state) fn reschedule(
    state: &mut State,
    reschedule: &Reschedule,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let Reschedule { target, revision, from, to, ref position, ref hold } = *reschedule;
    let is_bad_hold =
        hold.as_ref().is_some_and(|it| from != to || it.len() > limits::NOTE_BYTES_MAX);
    if !state.rules().reschedules() || is_bad_hold {
        return Err(Refusal::Malformed);
    }
    let (slot, ..) = state.locate(target)?;
    let Some(schedule) = state.records.series(slot) else { return Err(Refusal::Malformed) };
    if schedule.revision != revision
        || schedule.next_run_at != Some(from)
        || Some(to) <= schedule.last_fire_time
        || hold.is_some() && to > state.meta.at
    {
        return Err(Refusal::Stale);
    }
    let was_held = schedule.hold.is_some();
    state.edit(slot).touch();
    calendars::set_position(state, slot, position);
    set_next_fire(state, slot, Some(to));
    if let Some(reason) = hold {
        state.edit(slot).hold_next_run(reason);
        if !was_held {
            notifications::notify_of_hold(state, target, to, reason, changes);
        }
    }
    Ok(Applied::Done)
}

/// Runs a task now, whether it is waiting, recurring or finished (P8.5).
pub(in crate::state) fn trigger(
    state: &mut State,
    target: RecordRef,
    rerun: &Rerun<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let (slot, phase, flags) = state.locate(target)?;
    let Rerun { kind, open, payload, .. } = *rerun;
    match phase {
        Phase::Held if state.records.ending(slot).is_some() => Err(Refusal::Running),
        // The only run is unfinished, so there is nothing to retry.
        Phase::Waiting { .. } | Phase::Held | Phase::BehindKey | Phase::Ready { .. }
            if kind != RerunKind::Trigger =>
        {
            Err(Refusal::Running)
        }
        // The existing run uses the task's payload, which only an edit changes.
        Phase::Waiting { .. } | Phase::Held | Phase::BehindKey | Phase::Ready { .. }
            if payload.is_some() =>
        {
            Err(Refusal::OwnPayload)
        }
        Phase::Waiting { .. } | Phase::Held => {
            state.touch_run(slot);
            // Triggering a one-off task also resumes it.
            if flags & flag::EXTRAS != 0 {
                state.unpause(slot);
            }
            keys::exempt_from_debounce(state, slot);
            state.edit(slot).unlink();
            let opened = state.admit(slot, open, changes);
            Ok(Applied::Fired { run: Some(target), opened })
        }
        Phase::Ready { .. } | Phase::BehindKey => {
            keys::exempt_from_debounce(state, slot);
            Ok(Applied::Fired { run: Some(target), opened: None })
        }
        Phase::Running => Err(Refusal::Running),
        Phase::Done(_) if flags & flag::RUN != 0 => Err(Refusal::Terminal),
        Phase::Done(_) if flags & flag::DELETED != 0 => Err(Refusal::NotFound),
        Phase::Done(_) => state.rerun_finished(slot, rerun, changes),
        Phase::Scheduled if flags & flag::CANCEL != 0 => Err(Refusal::Terminal),
        Phase::Scheduled => {
            // A one-off task has at most one unfinished run, also when it is rerun.
            if let Some(only) = only_run(state, slot) {
                return trigger(state, only, rerun, changes);
            }
            let retry_of = state.retried_run(slot, rerun)?;
            let unfinished = state.records.series(slot).map_or(0, |it| it.live.len());
            if unfinished >= limits::UNFINISHED_RUNS_MAX {
                return Err(Refusal::Full);
            }
            state.check_record_limit()?;
            state.check_own_payload(slot, rerun.own_payload())?;
            state.edit(slot).touch();
            let new = NewRun::manual(rerun, retry_of, state.meta.at);
            new_run(state, target, &new, open, changes)
        }
    }
}

/// The unfinished run of a one-off task that was rerun.
pub(in crate::state) fn only_run(state: &State, slot: Slot) -> Option<RecordRef> {
    let schedule = state.records.series(slot).filter(|it| it.recurrence.is_none())?;
    schedule.live.values().next().map(|&run| state.records.reference(run))
}

/// Creates a child run of a touched task.
pub(in crate::state) fn new_run(
    state: &mut State,
    task: RecordRef,
    new: &NewRun<'_>,
    open: Option<InstanceId>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let parent = task.slot;
    let Some(record) = state.records.require(parent) else { return Err(Refusal::NotFound) };
    let (profile, priority) = (record.profile, record.priority);
    let is_closed = state.rules().keeps_missed_across_closure()
        && new.skip.and_then(ReasonCode::of_skipped) == Some(ReasonCode::Closed);
    let Some(schedule) = state.edit(parent).series() else { return Err(Refusal::Malformed) };
    // Upholds S46: a closed fire time does not end the trouble of a missed one.
    schedule.missed_before_closure = is_closed.then(|| schedule.missed()).flatten();
    schedule.runs = schedule.runs.saturating_add(1);
    let number = RunNumber(schedule.runs);
    let at = state.meta.at;
    let NewRun { cause, retry_of, moved_from, .. } = *new;
    let body = PackedBody::run(
        task,
        number,
        RunOrigin { cause, retry_of, moved_from },
        new.skip.unwrap_or(""),
    );
    let is_manual = matches!(new.cause, RunCause::Trigger | RunCause::Retry);
    let records = is_manual && state.rules().records_manual_payload();
    // A table of steps is computed again for each retry.
    let own = new.payload.filter(|payload| !steps::is_table(payload)).unwrap_or_default();
    let body = if records { body.with_own_payload(own) } else { body };
    let body = if new.concurrent { body.concurrent() } else { body };
    let record = Record::new(body, profile, priority, at);
    let slot = state.insert_record(Record {
        scheduled_for: new.scheduled_for,
        flags: flag::RUN,
        ..record
    })?;

    if new.skip.is_some() {
        state.finish(slot, TaskStatus::Skipped, changes);
        return Ok(Applied::Fired { run: None, opened: None });
    }
    if let Some(payload) = new.payload {
        state.edit(parent).retain_payload(payload.into(), alloc::vec![number.0]);
    }
    if !state.records.profiles().are_plain() && state.recurrence(task).is_none() {
        workflows::hold_for_upstreams(
            state,
            slot,
            workflows::resolve_upstreams_for_rerun(state, profile, new.archived_upstreams),
        );
    }
    durable::copy_journal(state, slot, new.journal);
    let due = match new.cause {
        RunCause::Schedule => jittered_time(state, task, new.scheduled_for),
        RunCause::Submit | RunCause::Trigger | RunCause::Retry | RunCause::Backfill => at,
    };
    let opened = if due > at {
        state.edit(slot).make_wait(due, false);
        None
    } else {
        state.admit(slot, open, changes)
    };
    if !new.concurrent {
        // Do this only after the new run exists, or the schedule could finish for lack of runs.
        displace_earlier_runs(state, parent, slot, changes);
    }
    Ok(Applied::Fired { run: Some(state.records.reference(slot)), opened })
}
