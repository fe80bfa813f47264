//! What callers are told of the answers of `apply`.

use alloc::format;

use crate::ask::{Accepted, Rejection, Reply};
use crate::id::RecordRef;
use crate::limits;
use crate::spec::Profile;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Refusal, State};
use crate::time::Timestamp;

/// Why what has a name of its own was not set; there may be so many of its kind.
pub(in crate::leader) fn not_set(
    answer: Applied,
    name: &str,
    (most, there): (usize, &str),
    state: &State,
) -> Option<Reply> {
    match answer {
        Applied::Refused(Refusal::Full) => {
            let what = format!("{most} {there}").into();
            Some(Reply::Rejected(Rejection::Full { what, retry_after_ms: 10_000 }))
        }
        Applied::Refused(refusal) => Some(refused(name, refusal, None, state)),
        Applied::Created { .. }
        | Applied::Repeated { .. }
        | Applied::Opened { .. }
        | Applied::Closed { .. }
        | Applied::Fired { .. }
        | Applied::Stopping { .. }
        | Applied::Done => None,
    }
}

/// The answer to one task of a submit.
pub(in crate::leader) fn accepted(
    id: &str,
    answer: Applied,
    at: Timestamp,
    (status, due): (TaskStatus, Option<Timestamp>),
    state: &State,
) -> Result<Accepted, Rejection> {
    match answer {
        // It may be skipped, or due earlier than it asked for.
        Applied::Created { task, opened: None } if state.is_conditional(task) => {
            Ok(Accepted { new: true, ..repeated(id, Some(task), at, state) })
        }
        Applied::Created { task, opened } => Ok(Accepted {
            new: true,
            serial: task.serial.0,
            status: if opened.is_some() { TaskStatus::Running } else { status },
            created_at: at,
            next_run_at: due,
        }),
        Applied::Repeated { live } => Ok(repeated(id, live, at, state)),
        Applied::Refused(Refusal::IdConflict) => Err(Rejection::IdConflict { id: id.into() }),
        Applied::Refused(Refusal::Forgotten) => Err(Rejection::Forgotten),
        Applied::Refused(Refusal::Deleted) => Err(Rejection::Deleted { id: id.into() }),
        Applied::Refused(Refusal::Forbidden) => Err(Rejection::Forbidden),
        Applied::Refused(Refusal::UpstreamUnknown) => Err(Rejection::UpstreamUnknown),
        Applied::Refused(Refusal::Awaited) => Err(awaited()),
        Applied::Refused(Refusal::Full) => Err(full(state)),
        Applied::Refused(Refusal::NamespaceFull) => Err(namespace_full()),
        Applied::Refused(_)
        | Applied::Opened { .. }
        | Applied::Closed { .. }
        | Applied::Fired { .. }
        | Applied::Stopping { .. }
        | Applied::Done => Err(Rejection::Invalid {
            field: "task".into(),
            detail:
                "the log refused it as malformed, which no node should have proposed: report it \
                     with the task"
                    .into(),
        }),
    }
}

/// The answer to a change that `apply` refused.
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
        Refusal::Full => full(state),
        Refusal::NamespaceFull => namespace_full(),
        Refusal::PayloadsKept => Rejection::Full {
            what: format!(
                "runs that have begun hold {} MiB of earlier payloads of this task: change it again \
                 once they have ended",
                limits::KEPT_PAYLOADS_MAX >> 20
            )
            .into(),
            retry_after_ms: 10_000,
        },
        Refusal::Backfilling => Rejection::Backfilling,
        Refusal::OwnPayload => Rejection::Invalid {
            field: "payload".into(),
            detail: "the task runs once and has not ended: change its payload with an update".into(),
        },
        Refusal::OtherKind => Rejection::Invalid {
            field: "type".into(),
            detail: "a run waits with a payload of its own, which was meant for the present type and \
                     queue: cancel that run, or let it begin"
                .into(),
        },
        Refusal::Forgotten => Rejection::Forgotten,
        Refusal::UpstreamUnknown => Rejection::UpstreamUnknown,
        Refusal::Awaited => awaited(),
        Refusal::OtherUpstreams => Rejection::Invalid {
            field: "after_task".into(),
            detail: "no edit changes it: delete the task, and submit it anew".into(),
        },
        Refusal::Step => Rejection::Invalid {
            field: "id".into(),
            detail: "it is a step: change or retry its task, named before the ~".into(),
        },
        Refusal::Begun => Rejection::Begun,
        Refusal::Forbidden => Rejection::Forbidden,
        Refusal::Revision => Rejection::Revision { is: 0 },
        Refusal::Deleted => Rejection::Deleted { id: id.into() },
        Refusal::RequestReused => Rejection::RequestReused,
        Refusal::NoSuchRun => {
            Rejection::Invalid { field: "run".into(), detail: "the task has no such run; to run it now, trigger it".into() }
        }
        Refusal::Stale | Refusal::Paused | Refusal::UnknownInstance | Refusal::Malformed => {
            Rejection::Invalid {
                field: "task".into(),
                detail: "it changed while this was decided: look at it, and ask again".into(),
            }
        }
    })
}

/// Refuses a spec that a node at the cluster's level could not decode. Upholds S24.
pub(in crate::leader) fn check_level(profile: &Profile, state: &State) -> Result<(), Rejection> {
    match profile.newest_feature() {
        Some((feature, needed)) => require_level(feature, needed, state),
        None => Ok(()),
    }
}

/// Refuses `feature` until the cluster has reached the level that introduces it.
pub(in crate::leader) const fn require_level(
    feature: &'static str,
    needed: u32,
    state: &State,
) -> Result<(), Rejection> {
    let level = state.level();
    if level < needed { Err(Rejection::NeedsLevel { feature, needed, level }) } else { Ok(()) }
}

fn awaited() -> Rejection {
    let what =
        format!("{} runs wait for a task of after_task, the most that may", limits::AWAITING_MAX);
    Rejection::Full { what: what.into(), retry_after_ms: 10_000 }
}

fn namespace_full() -> Rejection {
    let what = format!(
        "its namespace holds {} MiB, the most that one may: a task weighs its payload and {} bytes, \
         each combination of queue, type and labels {} KiB; let some end, or cancel them",
        limits::NAMESPACE_WEIGHT_MAX >> 20,
        limits::RECORD_WEIGHT,
        limits::CLASS_WEIGHT >> 10
    );
    Rejection::Full { what: what.into(), retry_after_ms: 10_000 }
}

/// Which bound the state has reached, with its numbers.
fn full(state: &State) -> Rejection {
    let (live, most) = (state.live_tasks(), limits::LIVE_TASKS_MAX);
    let records = state.records() as u64;
    let what = if live >= most {
        format!("{live} tasks have not ended, and at most {most} may")
    } else if records >= 2 * most {
        format!(
            "{records} tasks and runs wait in memory for history; there is room for {}",
            2 * most
        )
    } else {
        let runs = limits::UNFINISHED_RUNS_MAX;
        let what = format!(
            "the task has {runs} unfinished runs, the most there may be: wait, or cancel some"
        );
        // Of one task, and not of the cluster: it lasts as long as its runs do.
        return Rejection::Full { what: what.into(), retry_after_ms: 10_000 };
    };
    Rejection::Full { what: what.into(), retry_after_ms: 1_000 }
}

/// What the first acceptance of the same task says today.
fn repeated(id: &str, live: Option<RecordRef>, at: Timestamp, state: &State) -> Accepted {
    if let Some(view) = live.and_then(|live| state.task_brief(live)) {
        return Accepted {
            new: false,
            serial: view.serial,
            status: view.status,
            created_at: view.created_at,
            next_run_at: view.next_run_at,
        };
    }
    let ended = state.ended(id);
    Accepted {
        new: false,
        serial: ended.map_or(0, |ended| ended.serial),
        status: ended.map_or(TaskStatus::Succeeded, |ended| ended.status),
        created_at: ended.map_or(at, |ended| ended.created_at),
        next_run_at: None,
    }
}
