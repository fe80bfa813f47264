//! Finds the fire time and payload that a manual retry must keep, or the reason to refuse it. Upholds S60.

use alloc::format;

use crate::api::{Mutation, Rejection};
use crate::id::RunNumber;
use crate::limits;
use crate::spec::role::Role;
use crate::spec::workflows::steps;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{OriginalRun, OwnPayload, RequestId, RerunKind, RunInput, State};

/// The inputs that the retry in `mutation` inherits. `None` for a trigger, and wherever `apply`
/// makes no run. Fails if the retry could not do the same work as the run that it repeats.
pub(super) fn inputs_to_keep(
    mutation: &Mutation,
    key: Option<RequestId<'_>>,
    task: &TaskView,
    state: &State,
) -> Result<Option<RunInput>, Rejection> {
    let Mutation::Trigger { kind: wish, payload, stored_run, .. } = mutation else {
        return Ok(None);
    };
    let run = match wish {
        RerunKind::Trigger => return Ok(None),
        RerunKind::RetryLatest => RunNumber(task.runs_count),
        RerunKind::Retry(run) => *run,
    };
    if state.repeated_request(key).is_some() || Role::of(&task.id).is_part_of_run() {
        return Ok(None);
    }
    // The host has built this table from an earlier version of the task.
    if payload.as_deref().is_some_and(steps::is_table) && *task.profile.kind != *steps::KIND {
        let reason = "the task was edited while its steps were read; try again".into();
        return Err(Rejection::Unavailable { reason });
    }
    if run.0 == 0 || run.0 > task.runs_count {
        return Ok(None);
    }
    let live = state.find(&task.id);
    let is_unfinished = live.and_then(|live| state.live_run(live, run)).is_some();
    let last = task.last_run.as_ref().filter(|last| last.run == run);
    // A run that hangs and then fails leaves skipped runs behind it. Repeating one of those would report
    // success while the failed fire time stays undone.
    let hides_a_failure = task.recurrence.is_some()
        && task.consecutive_failures > 0
        && last.is_some_and(|last| last.status == TaskStatus::Skipped);
    if *wish == RerunKind::RetryLatest && hides_a_failure {
        let detail = format!(
            "the latest run ({run}) was skipped and an earlier run failed; choose the run to \
             retry with --run (`dtask task runs` lists them)"
        );
        return Err(Rejection::Invalid { field: "run".into(), detail: detail.into() });
    }
    let known = [
        live.and_then(|live| state.run_input(live, run)),
        stored_run.as_deref().cloned(),
        last.map(|last| RunInput::of(task.serial, last, OwnPayload::Unrecorded)),
        // The first run of a task without a schedule is the task itself.
        task.recurrence.is_none().then(|| RunInput {
            serial: task.serial,
            run: RunNumber(1),
            scheduled_for: task.at.unwrap_or(task.created_at),
            moved_from: None,
            payload: OwnPayload::Absent,
            journal: None,
            revision: None,
        }),
    ];
    let known = known.into_iter().flatten().filter(|it| (it.serial, it.run) == (task.serial, run));
    let Some(mut input) = known.min_by_key(|it| it.payload == OwnPayload::Unrecorded) else {
        return Err(unknown(format!(
            "run {run} is no longer in the history database, so its fire time is unknown; use \
             `dtask task backfill` to run a past fire time, or `dtask task trigger` to run the \
             task now"
        )));
    };
    if let Some(stored) = stored_run.as_deref().filter(|it| it.journal.is_some()) {
        if (stored.serial, stored.run) != (task.serial, run) {
            return Err(unknown("the task ran again while its journal was read; try again".into()));
        } else if stored.revision.is_some_and(|revision| revision != task.revision) {
            return Err(unknown(
                "the task was edited while its journal was read; try again".into(),
            ));
        }
        input.journal.clone_from(&stored.journal);
    }
    // The caller's payload takes precedence, and a workflow takes no payload.
    if payload.is_some() || *task.profile.kind == *steps::KIND {
        input.payload = OwnPayload::Absent;
    }
    match &input.payload {
        // `apply` refuses to retry an unfinished run, with a better reason.
        OwnPayload::Unrecorded if is_unfinished => return Ok(None),
        OwnPayload::Unrecorded => {
            return Err(unknown(format!(
                "run {run} was started manually before feature level 2 or a restore, so it is not \
                 known whether it had a custom payload; pass --payload, retry an earlier run with \
                 --run, or use `dtask task trigger` to run with the task's payload"
            )));
        }
        // The payload was meant, and authorized, for that type and queue only (S22).
        OwnPayload::Given { kind, queue, .. }
            if *kind != task.profile.kind || *queue != task.profile.queue =>
        {
            return Err(unknown(format!(
                "run {run} had a custom payload for type {kind} in queue {queue}, but the task's \
                 type or queue has changed since; pass --payload"
            )));
        }
        // These values occur only in a database that was edited by hand.
        OwnPayload::Given { bytes, .. }
            if bytes.len() > limits::PAYLOAD_BYTES_MAX || steps::is_table(bytes) =>
        {
            return Err(unknown(format!(
                "the stored payload of run {run} is invalid; pass --payload"
            )));
        }
        OwnPayload::Given { .. } | OwnPayload::Absent => {}
    }
    Ok(Some(input))
}

pub(super) fn original<'a>(input: &'a RunInput, task: &TaskView) -> OriginalRun<'a> {
    let payload = match &input.payload {
        OwnPayload::Given { bytes, .. } => Some(&**bytes),
        OwnPayload::Unrecorded | OwnPayload::Absent => None,
    };
    let scheduled_for = input.scheduled_for.clamped();
    let journal = input.journal.as_deref().unwrap_or_default();
    OriginalRun {
        run: input.run,
        scheduled_for,
        moved_from: input.moved_from,
        payload,
        revision: task.revision,
        journal,
    }
}

fn unknown(detail: alloc::string::String) -> Rejection {
    Rejection::RunInputUnknown { detail: detail.into() }
}
