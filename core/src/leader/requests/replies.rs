//! Converts the results of `apply` into replies and rejections for clients.

use alloc::boxed::Box;
use alloc::format;

use crate::api::{Accepted, Limit, Rejection, Reply};
use crate::id::RecordRef;
use crate::leader::Leader;
use crate::spec::quotas::format_size;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Applied, Refusal, State};
use crate::time::Timestamp;
use crate::{limits, namespace};

/// How many named objects of one kind the state stores.
#[derive(Clone, Copy, Debug)]
pub(in crate::leader) struct ObjectLimit {
    pub(in crate::leader) max: usize,
    /// The plural name of the objects, such as `access tokens`.
    pub(in crate::leader) objects: &'static str,
}

/// The rejection if a named object, such as a queue setting or an access token, was not stored.
pub(in crate::leader) fn rejection_if_refused(
    answer: Applied,
    name: &str,
    limit: ObjectLimit,
    state: &State,
) -> Option<Reply> {
    let Applied::Refused(refusal) = answer else { return None };
    if refusal != Refusal::Full {
        return Some(refused(name, refusal, None, state));
    }
    let what = format!("the limit of {} {} is reached", limit.max, limit.objects);
    Some(Reply::Rejected(Rejection::full(what, 10_000)))
}

pub(in crate::leader) fn accepted(
    id: &str,
    answer: Applied,
    at: Timestamp,
    status: TaskStatus,
    due: Option<Timestamp>,
    state: &State,
) -> Result<Accepted, Rejection> {
    match answer {
        // A task with conditions may be skipped, or be due earlier than it requested.
        Applied::Created { task, opened: None } if state.is_conditional(task) => {
            Ok(Accepted { new: true, ..repeated(id, Some(task), at, state) })
        }
        Applied::Created { task, opened } => Ok(Accepted {
            new: true,
            holder: None,
            serial: task.serial.0,
            status: if opened.is_some() { TaskStatus::Running } else { status },
            created_at: at,
            next_run_at: due,
        }),
        Applied::Repeated { live } => Ok(repeated(id, live, at, state)),
        Applied::Duplicate { answer } => duplicate(answer, state).ok_or(Rejection::OutcomeUnknown),
        Applied::Refused(Refusal::UniqueKeyHeld) => {
            let what = "the task that holds this unique key is being stopped; submit again once it \
                        has finished";
            Err(Rejection::Full { limit: Limit::UniqueKey, what: what.into(), retry_after_ms: 500 })
        }
        Applied::Refused(Refusal::UniqueKeyConflict) => Err(Rejection::UniqueKeyConflict),
        Applied::Refused(Refusal::UniqueKeysFull) => Err(unique_keys_full(state)),
        Applied::Refused(Refusal::KeyRatesFull) => Err(key_rates_full(state)),
        Applied::Refused(Refusal::JournalsFull) => Err(journals_full()),
        Applied::Refused(Refusal::IdConflict) => Err(Rejection::IdConflict { id: id.into() }),
        Applied::Refused(Refusal::Forgotten) => Err(Rejection::Forgotten),
        Applied::Refused(Refusal::Evicted) => Err(Rejection::Evicted(state.dedup_position())),
        Applied::Refused(Refusal::Deleted) => Err(Rejection::Deleted { id: id.into() }),
        Applied::Refused(Refusal::Forbidden) => Err(Rejection::Forbidden),
        Applied::Refused(Refusal::UpstreamUnknown) => Err(Rejection::UpstreamUnknown),
        Applied::Refused(Refusal::TooManyDependents) => Err(awaited()),
        Applied::Refused(Refusal::UnknownCalendar) => Err(calendar_deleted()),
        Applied::Refused(Refusal::Full) => Err(cluster_full(state)),
        Applied::Refused(Refusal::NamespaceFull) => Err(namespace_full(id, state)),
        Applied::Refused(_)
        | Applied::Opened { .. }
        | Applied::Closed { .. }
        | Applied::Fired { .. }
        | Applied::Stopping { .. }
        | Applied::EventSent { .. }
        | Applied::Done => Err(Rejection::Invalid {
            field: "task".into(),
            detail: "internal error: the state machine rejected the command as malformed; please \
                 report this bug with the task definition"
                .into(),
        }),
    }
}

pub(in crate::leader) fn refused(
    id: &str,
    refusal: Refusal,
    status: Option<TaskStatus>,
    state: &State,
) -> Reply {
    Reply::Rejected(match refusal {
        Refusal::Running => Rejection::Running,
        Refusal::Terminal => {
            Rejection::Terminal { status: status.unwrap_or(TaskStatus::Cancelled) }
        }
        Refusal::NotFound | Refusal::StaleToken => Rejection::NotFound { id: id.into() },
        Refusal::IdConflict => Rejection::IdConflict { id: id.into() },
        Refusal::Full => full(id, state),
        Refusal::NamespaceFull => namespace_full(id, state),
        Refusal::RetainedPayloadsFull => Rejection::full(
            format!(
                "unfinished runs still use {} MiB of this task's earlier payloads, which is the \
                 limit; update the task again after they finish",
                limits::KEPT_PAYLOADS_MAX >> 20
            ),
            10_000,
        ),
        Refusal::UnknownCalendar => calendar_deleted(),
        Refusal::CalendarInUse => Rejection::CalendarInUse(Default::default()),
        Refusal::Backfilling => Rejection::Backfilling,
        Refusal::OwnPayload => Rejection::Invalid {
            field: "payload".into(),
            detail:
                "this one-off task has not finished; change its payload with `dtask task update`"
                    .into(),
        },
        Refusal::TypeOrQueueChanged => Rejection::Invalid {
            field: "type".into(),
            detail:
                "a queued run has a custom payload for the current type and queue; cancel that \
                 run or wait until it starts"
                    .into(),
        },
        Refusal::Forgotten | Refusal::Evicted => Rejection::Forgotten,
        Refusal::UpstreamUnknown => Rejection::UpstreamUnknown,
        Refusal::TooManyDependents => awaited(),
        Refusal::UpstreamsChanged => Rejection::Invalid {
            field: "after_task".into(),
            detail: "cannot be updated; delete the task and submit it again".into(),
        },
        Refusal::UniqueKeyChanged => Rejection::Invalid {
            field: "unique".into(),
            detail: "cannot be updated, and neither can unique_for or the type of a unique task; \
                     delete the task and submit it again"
                .into(),
        },
        Refusal::UniqueKeyHeld => Rejection::Invalid {
            field: "unique".into(),
            detail: "another unfinished task has the same type and unique key; wait for that \
                     task, or cancel it"
                .into(),
        },
        Refusal::UniqueKeyConflict => Rejection::UniqueKeyConflict,
        Refusal::UniqueKeysFull => unique_keys_full(state),
        Refusal::KeyRatesFull => key_rates_full(state),
        Refusal::IsStep => Rejection::Invalid {
            field: "id".into(),
            detail:
                "this task is a workflow step or the child of a durable task; update or retry that \
                 task instead (the part of the id before `~`)"
                    .into(),
        },
        Refusal::NotDurable => Rejection::Invalid {
            field: "id".into(),
            detail: "the task is not durable, so it cannot receive events".into(),
        },
        Refusal::SeveralRuns => Rejection::Invalid {
            field: "run".into(),
            detail: "the task has several unfinished runs; give the number of one".into(),
        },
        Refusal::NoUnfinishedRun => Rejection::NotWaiting {
            detail: "the run has finished, is ending or does not exist yet; see `dtask task runs`"
                .into(),
        },
        Refusal::NotWaiting => Rejection::NotWaiting {
            detail: "the run is not waiting for this event; its wait may have timed out".into(),
        },
        Refusal::EventsFull => Rejection::full(
            format!(
                "the run keeps {} events or {} MiB of them, which is the limit; send the event \
                 again after the run has taken some",
                limits::BUFFERED_EVENTS_MAX,
                limits::BUFFERED_EVENT_BYTES_MAX >> 20
            ),
            10_000,
        ),
        Refusal::JournalFull => Rejection::Invalid {
            field: "value".into(),
            detail: format!(
                "would take the run's journal above {} MiB; send a smaller value",
                limits::JOURNAL_BYTES_MAX >> 20
            )
            .into(),
        },
        Refusal::JournalsFull => journals_full(),
        Refusal::AlreadyStarted => Rejection::Begun,
        Refusal::Forbidden => Rejection::Forbidden,
        Refusal::RevisionMismatch => Rejection::Revision { is: 0 },
        Refusal::Deleted => Rejection::Deleted { id: id.into() },
        Refusal::RequestReused => Rejection::RequestReused,
        Refusal::NoSuchRun => Rejection::Invalid {
            field: "run".into(),
            detail: "the task has no such run; use `dtask task trigger` to start a new one".into(),
        },
        Refusal::Stale
        | Refusal::Paused
        | Refusal::UnknownInstance
        | Refusal::UndosFull
        | Refusal::UnknownUndo
        | Refusal::Malformed => Rejection::Invalid {
            field: "task".into(),
            detail: "changed while the request was being processed; check its status and try \
                     again"
                .into(),
        },
    })
}

fn calendar_deleted() -> Rejection {
    let detail = "one of them has been deleted; see `dtask calendar list`".into();
    Rejection::Invalid { field: "calendars".into(), detail }
}

fn journals_full() -> Rejection {
    let what = format!(
        "the journals of durable runs take {} GiB, which is the limit; wait for those runs to \
         finish, or cancel some",
        limits::JOURNALS_BYTES_MAX >> 30
    );
    Rejection::full(what, 10_000)
}

fn key_rates_full(state: &State) -> Rejection {
    let what = format!(
        "the cluster tracks key_rate for {} concurrency keys, which is the setting live_tasks_max; \
         use a key_rate with a shorter interval, or raise the limit with `dtask cluster settings`",
        state.quotas().live_tasks_max
    );
    Rejection::full(what, 10_000)
}

fn unique_keys_full(state: &State) -> Rejection {
    let what = format!(
        "the cluster keeps {} keys for unique_for, which is the setting live_tasks_max; use a \
         shorter unique_for, or raise the limit with `dtask cluster settings`",
        state.quotas().live_tasks_max
    );
    Rejection::full(what, 10_000)
}

/// The result for a submit whose unique key another task holds: the current status of that task.
fn duplicate(answer: u64, state: &State) -> Option<Accepted> {
    let claim = state.duplicate_of(answer)?;
    let known = repeated(&claim.task, state.find(&claim.task), claim.created_at, state);
    let (status, next_run_at) = match known.serial == claim.serial && known.serial > 0 {
        true => (known.status, known.next_run_at),
        false => (claim.status, None),
    };
    let (holder, serial, created_at) = (Some(claim.task.clone()), claim.serial, claim.created_at);
    Some(Accepted { new: false, holder, serial, status, created_at, next_run_at })
}

fn awaited() -> Rejection {
    let what = format!(
        "a task in after_task already has {} runs waiting for it, which is the limit; try \
             again later",
        limits::DEPENDENTS_MAX
    );
    Rejection::full(what, 10_000)
}

/// The rejection for a task whose namespace has reached its quota.
fn namespace_full(id: &str, state: &State) -> Rejection {
    let (quotas, name) = (state.quotas(), namespace::of(id));
    let size = format_size(quotas.quota_of(name));
    let is_own = quotas.namespace_quotas.contains_key(name);
    let quota = if is_own {
        format!("of {size}, the setting namespace_quotas.{name}")
    } else if name.is_empty() && !quotas.namespace_quotas.is_empty() {
        // Only the task's queue is in the namespace.
        format!("(its entry in the setting namespace_quotas, or else namespace_quota of {size})")
    } else {
        format!("of {size}, the setting namespace_quota")
    };
    let what = format!(
        "the namespace has used its memory quota {quota} (each task counts as its payload plus {} \
         bytes, and each combination of queue, type and labels as up to {} KiB); wait for tasks \
         to finish, cancel some, or raise the quota with `dtask cluster settings`",
        limits::RECORD_COST,
        limits::CLASS_COST >> 10
    );
    let limit = if is_own { Limit::OwnQuota } else { Limit::Other };
    Rejection::Full { limit, what: what.into(), retry_after_ms: 10_000 }
}

/// The rejection that names which limit keeps a task from getting another run.
fn full(id: &str, state: &State) -> Rejection {
    let runs = limits::UNFINISHED_RUNS_MAX;
    let is_own_limit = state.find(id).is_some_and(|task| {
        let is_live = state.task_summary(task).is_some_and(|task| !task.status.is_terminal());
        state.unfinished_runs(task) >= runs || is_live && !state.is_at_task_limit()
    });
    if !is_own_limit || state.records() as u64 >= state.records_max() {
        return cluster_full(state);
    }
    let what = format!(
        "the task has {runs} unfinished runs, which is the limit; wait for them, or cancel some"
    );
    // This limit lasts as long as the task's runs, so the retry delay is longer.
    Rejection::full(what, 10_000)
}

/// The rejection that names which of the cluster's limits on tasks and runs is reached. A later
/// command of the same entry may have finished tasks, so the count can be below the limit again.
fn cluster_full(state: &State) -> Rejection {
    let (records, records_max) = (state.records() as u64, state.records_max());
    let is_backlog = records >= records_max && !state.is_at_task_limit();
    let what = if is_backlog {
        format!(
            "{records} tasks and runs are in memory until the history database stores them, and \
             the limit is {records_max}; check the database with `dtask cluster doctor`"
        )
    } else {
        format!(
            "the cluster has reached its limit of {} unfinished tasks, the setting \
             live_tasks_max; try again later, or raise the limit with `dtask cluster settings`",
            state.quotas().live_tasks_max
        )
    };
    let limit = if is_backlog { Limit::UnstoredRecords } else { Limit::LiveTasks };
    Rejection::Full { limit, what: what.into(), retry_after_ms: 1_000 }
}

/// The result for a repeated submit: the current status of the original task.
fn repeated(id: &str, live: Option<RecordRef>, at: Timestamp, state: &State) -> Accepted {
    if let Some(view) = live.and_then(|live| state.task_brief(live)) {
        return Accepted {
            new: false,
            holder: None,
            serial: view.serial,
            status: view.status,
            created_at: view.created_at,
            next_run_at: view.next_run_at,
        };
    }
    let ended = state.finished_task(id);
    Accepted {
        new: false,
        holder: None,
        serial: ended.map_or(0, |ended| ended.serial),
        status: ended.map_or(TaskStatus::Succeeded, |ended| ended.status),
        created_at: ended.map_or(at, |ended| ended.created_at),
        next_run_at: None,
    }
}

impl Leader {
    /// The reply to a mutation of a task. `was` is the archived task, if the mutation carried one.
    pub(in crate::leader) fn mutation_reply(
        &self,
        id: &str,
        was: Option<Box<TaskView>>,
        answer: Applied,
        state: &State,
    ) -> Reply {
        let task = state.find(id);
        if let Applied::Refused(refusal) = answer {
            if was.is_none()
                && let Some(reply) = task.and_then(|task| reply_if_changed(task, refusal, state))
            {
                return reply;
            }
            let status = task.and_then(|task| state.task_summary(task)).map(|task| task.status);
            return reply_if_gone(id, refusal, state)
                .unwrap_or_else(|| refused(id, refusal, status, state));
        }
        match task.and_then(|task| self.task_view(task, state)).or(was) {
            Some(view) => Reply::Task(view),
            None if state.is_deleted(id) => Reply::missing(id, state),
            None => Reply::Repeated { stored: state.stored() },
        }
    }

    pub(in crate::leader) fn delete_reply(
        was: Box<TaskView>,
        answer: Applied,
        state: &State,
    ) -> Reply {
        let Applied::Refused(refusal) = answer else { return Reply::Task(was) };
        reply_if_gone(&was.id, refusal, state)
            .unwrap_or_else(|| refused(&was.id, refusal, Some(was.status), state))
    }
}

/// The reply if the task still exists, but has changed since the command was planned.
fn reply_if_changed(task: RecordRef, refusal: Refusal, state: &State) -> Option<Reply> {
    if refusal == Refusal::RevisionMismatch {
        return Some(Reply::Rejected(Rejection::Revision { is: state.revision_of(task) }));
    }
    let reason = "the task changed while the request was being processed; try again".into();
    (refusal == Refusal::Stale).then_some(Reply::Rejected(Rejection::Unavailable { reason }))
}

/// The reply if the task has left memory or was replaced. The host can then look in history too.
fn reply_if_gone(id: &str, refusal: Refusal, state: &State) -> Option<Reply> {
    matches!(refusal, Refusal::NotFound | Refusal::Stale).then(|| Reply::missing(id, state))
}
