//! Makes the cluster's schedule match the one that a program declares.
//!
//! The update comes first, because a submit cannot tell whether anything differs: the cluster
//! answers a submit of a task's first spec as a repeat, even after later edits, and reuses the id of
//! a task that ended more than an hour ago. An update that changes nothing creates no revision, so
//! any number of processes can declare the same schedule at once.

use std::collections::BTreeSet;

use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, OnClosed, TaskStatus};

use crate::{Client, Error};

/// Reasons that mean that the cluster has no live task with the id.
const NOT_LIVE: [&str; 3] = ["NOT_FOUND", "HISTORY_UNAVAILABLE", "HISTORY_GAP"];

/// Creates or updates the schedule.
pub(crate) async fn declare(client: &Client, spec: v1::TaskSpec) -> Result<(), Error> {
    let found = match update(client, &spec).await {
        Ok(true) => return Ok(()),
        Ok(false) => true,
        Err(error) if NOT_LIVE.contains(&error.reason()) => false,
        Err(error) => return Err(error),
    };
    match client.create(spec.clone(), None, None).await {
        Ok(accepted) if accepted.created => return Ok(()),
        // Without a history database, this status is all that the cluster remembers of an ended task.
        Ok(accepted) if !found => {
            let status = accepted.status();
            if status == TaskStatus::Cancelled {
                return Err(cancelled(&spec.id));
            }
            if matches!(status, TaskStatus::Succeeded | TaskStatus::Failed | TaskStatus::Skipped) {
                return Ok(());
            }
        }
        // Its fire times have passed. It may have run on another cluster, or have left this one's
        // history.
        Err(error) if error.reason() == "TERMINAL" && !found => return Ok(()),
        Err(error) if error.reason() != "ID_CONFLICT" => return Err(error),
        Ok(_) | Err(_) => {}
    }
    // Another process may have created it first, with another spec.
    if update(client, &spec).await? {
        return Ok(());
    }
    let id = &spec.id;
    let message = format!(
        "schedule {id} has ended and cannot take new fire times; run `dtask task delete {id}` or \
         use another id"
    );
    Err(Error::new("TERMINAL", message))
}

/// Updates the task. Returns false if it has ended and `spec` asks for other fire times.
async fn update(client: &Client, spec: &v1::TaskSpec) -> Result<bool, Error> {
    let edit =
        v1::UpdateTaskRequest { task: Some(spec.clone()), replace: true, ..Default::default() };
    let updated =
        client.call(ResendPolicy::SameId, async |mut to| to.tasks.update_task(edit.clone()).await);
    let (task, refused) = match updated.await {
        Ok(task) => (task, false),
        Err(error) if error.reason() == "TERMINAL" => (client.fetch(&spec.id).await?, true),
        Err(error) => return Err(error),
    };
    if task.cron_expr.is_none() && task.every.is_none() {
        return Ok(false);
    }
    let ended = task.finished_at.is_some();
    if ended && spec.ends_at.is_some_and(|end| end <= client.now().as_micros()) {
        return Ok(true);
    }
    // A cancelled schedule refuses updates while its last run is still stopping.
    if task.status() == TaskStatus::Cancelled || (refused && !ended) {
        return Err(cancelled(&spec.id));
    }
    // After a manual run, a cancelled schedule has the status of that run. It still ended before its time.
    let is_open_ended =
        task.max_runs.is_none() && task.ends_at.is_none_or(|end| end > client.now().as_micros());
    let cause = task.last_run.as_ref().map(|run| run.cause());
    if ended && is_open_ended && matches!(cause, Some(v1::RunCause::Trigger | v1::RunCause::Retry))
    {
        return Err(cancelled(&spec.id));
    }
    Ok(!refused || same_fire_times(&task, spec))
}

fn same_fire_times(task: &v1::Task, spec: &v1::TaskSpec) -> bool {
    task.cron_expr.as_deref().unwrap_or_default() == spec.cron_expr
        && (task.every, task.starts_at, task.ends_at, task.max_runs)
            == (spec.every, spec.starts_at, spec.ends_at, spec.max_runs)
        && (calendar_names(&task.calendars), task.business_day)
            == (calendar_names(&spec.calendars), spec.business_day)
        && task.on_closed().max(OnClosed::Skip) == spec.on_closed().max(OnClosed::Skip)
}

/// The cluster sorts a schedule's calendars, and adds or removes their namespace.
fn calendar_names(names: &[String]) -> BTreeSet<&str> {
    names.iter().filter_map(|name| name.rsplit('/').next()).collect()
}

fn cancelled(id: &str) -> Error {
    let message = format!(
        "schedule {id} was cancelled and will not fire; run `dtask task resume {id}` to restart it"
    );
    Error::new("TERMINAL", message)
}
