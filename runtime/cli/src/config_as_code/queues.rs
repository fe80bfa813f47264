//! The queue limits of `dtask apply`: compares each queue with its file, and sets its limits. A
//! queue has no owner, so `--owner` and `--prune` do not affect it.

use dtask_client::Services;
use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_core::spec::defaults;
use dtask_proto::v1;

use super::row::{ApplyResult, ApplyRow, Kind, with_retry_hint};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files::diff::Difference;
use crate::files::queue;

/// Applies the queues of the files, and adds a row for each.
pub(super) async fn apply_all(
    client: &Client,
    queues: &[v1::Queue],
    dry_run: bool,
    rows: &mut Vec<ApplyRow>,
) -> Result<(), Failure> {
    for wanted in queues {
        let row = match apply(client, wanted, dry_run).await {
            Ok(row) => row,
            Err(failure) if failure.code == code::UNREACHABLE => return Err(failure),
            Err(failure) => ApplyRow::failed(wanted.name.clone(), &with_retry_hint(failure)),
        };
        rows.push(ApplyRow { kind: Kind::Queue, ..row });
    }
    Ok(())
}

async fn apply(client: &Client, wanted: &v1::Queue, dry_run: bool) -> Result<ApplyRow, Failure> {
    let row = plan(&fetch(client, &wanted.name).await?, wanted);
    if row.result == ApplyResult::Updated && !dry_run {
        let request = queue::request(wanted);
        let send = async |mut to: Services| to.queues.limit_queue(request.clone()).await;
        client.call(ResendPolicy::SameId, send).await?;
    }
    Ok(row)
}

/// Fetches a queue. One that has never been used has the default limits.
pub(crate) async fn fetch(client: &Client, name: &str) -> Result<v1::Queue, Failure> {
    let request = v1::GetQueueRequest { name: name.to_owned(), count_finished: false };
    let send = async |mut to: Services| to.queues.get_queue(request.clone()).await;
    client.call(ResendPolicy::Read, send).await
}

/// Compares the current limits of a queue with its file.
pub(crate) fn plan(current: &v1::Queue, wanted: &v1::Queue) -> ApplyRow {
    let changes: Vec<_> = queue::differences(current, wanted)
        .map(|(field, from, to)| Difference { field: field.to_owned(), from, to })
        .collect();
    let result = if changes.is_empty() { ApplyResult::Unchanged } else { ApplyResult::Updated };
    ApplyRow { kind: Kind::Queue, changes, ..ApplyRow::new(wanted.name.clone(), result) }
}

/// Fails if a task would run in one of the `failed` queues, and so without the limits of its file.
pub(super) fn require(task: &v1::TaskSpec, failed: &[String]) -> Result<(), Failure> {
    // Within a namespace, the files may mix local and qualified names.
    fn local(name: &str) -> &str {
        namespace::local_name(namespace::of(name), name)
    }
    match failed.iter().find(|name| names_of(task).any(|used| local(&used) == local(name))) {
        Some(name) => Err(Failure::usage(format!("the limits of queue {name} were not applied"))),
        None => Ok(()),
    }
}

/// The queues of a task, of its steps and of its hooks, in the namespace of its id.
pub(crate) fn names_of(task: &v1::TaskSpec) -> impl Iterator<Item = String> {
    let own = if task.queue.is_empty() { defaults::QUEUE } else { &task.queue };
    let all = task.steps.iter().map(|step| &*step.queue).chain([own, &*task.hook_queue]);
    all.filter(|it| !it.is_empty()).map(|it| namespace::qualify(namespace::of(&task.id), it))
}
