//! Task ownership for `dtask apply --owner NAME`, and `--prune`, which deletes the owner's
//! schedules that are not in the files. Tasks of other owners are never changed.

use std::collections::BTreeSet;

use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_core::spec::text::shell_option;
use dtask_proto::v1;

use super::row::{ApplyResult, ApplyRow};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::task::{delete, fetch_task};

/// Sets a task's owner. Fails if its file names a different owner.
pub(super) fn claim(task: &mut v1::TaskSpec, owner: &str) -> Result<(), Failure> {
    if task.owner.is_empty() || task.owner == owner {
        owner.clone_into(&mut task.owner);
        return Ok(());
    }
    let why = format!("task {} has `owner: {}`, but --owner is {owner}", task.id, task.owner);
    Err(Failure::usage(why).hint("apply each owner's files separately"))
}

/// Returns the reason why `owner` may not update a task. Anyone may take over an unowned task.
pub(super) fn conflict(current: &v1::Task, owner: &str) -> Option<String> {
    let free = current.owner.is_empty() || current.owner == owner;
    (!free).then(|| match owner {
        "" => format!(
            "not updated because the task is owned by {}; pass {} to update it",
            current.owner,
            shell_option("--owner", &current.owner)
        ),
        owner => format!("not updated because the task is owned by {}, not {owner}", current.owner),
    })
}

/// Whether the files contain this task. Within a namespace they may use its qualified id, which
/// outside the namespace would be a different task.
async fn is_named(
    client: &Client,
    named: &BTreeSet<String>,
    task: &v1::Task,
) -> Result<bool, Failure> {
    if named.contains(&task.id) {
        return Ok(true);
    }
    for qualified in
        named.iter().filter(|id| namespace::local_name(namespace::of(id), id) == task.id)
    {
        if fetch_task(client, qualified).await?.is_some_and(|it| it.id == task.id) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the owner's schedules that are not in the files, and adds a row for each. One-off tasks
/// are never pruned. Stops with an error if the cluster is unreachable.
pub(crate) async fn prune(
    client: &Client,
    owner: &str,
    named: &BTreeSet<String>,
    dry_run: bool,
    rows: &mut Vec<ApplyRow>,
) -> Result<(), Failure> {
    for task in schedules_of(client, owner).await? {
        // An owner of the same name in another namespace is a different owner.
        if !namespace::of(&task.id).is_empty() || is_named(client, named, &task).await? {
            continue;
        }
        let removed = ApplyRow::new(task.id.clone(), ApplyResult::Removed);
        if dry_run {
            rows.push(removed);
            continue;
        }
        // Since it was listed, the task may have changed owner or been replaced.
        let unchanged = fetch_task(client, &task.id).await?.is_some_and(|it| {
            it.owner == owner && it.incarnation == task.incarnation && it.finished_at.is_none()
        });
        if !unchanged {
            continue;
        }
        rows.push(match delete(client, &task.id, false).await {
            Ok(_) => removed,
            Err(failure) if task.status() == v1::TaskStatus::Running && failure.code == code::REFUSED => {
                let message = format!(
                    "the task is running and was not deleted; apply again later, or stop and delete \
                     it with `dtask task delete {} --cancel`",
                    task.id
                );
                ApplyRow::failed(task.id, &Failure { message, ..failure })
            }
            Err(failure) => ApplyRow::failed(task.id, &failure),
        });
    }
    Ok(())
}

/// Lists the schedules that have not ended, without payloads. An empty `owner` selects all.
pub(crate) async fn schedules_of(client: &Client, owner: &str) -> Result<Vec<v1::Task>, Failure> {
    let mut list = v1::ListTasksRequest {
        owner: owner.to_owned(),
        recurring: true,
        page_size: Some(1_000),
        view: v1::View::Brief.into(),
        ..v1::ListTasksRequest::default()
    };
    let mut tasks = Vec::new();
    loop {
        let send = async |mut to: dtask_client::Services| to.tasks.list_tasks(list.clone()).await;
        let page = client.call(ResendPolicy::Read, send).await?;
        tasks.extend(page.tasks);
        if page.next_page_token.is_empty() {
            return Ok(tasks);
        }
        list.page_token = page.next_page_token;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_of_another_owner_are_neither_claimed_nor_changed() {
        let spec = |owner: &str| v1::TaskSpec { owner: owner.into(), ..v1::TaskSpec::default() };
        for text in ["", "ops"] {
            let mut task = spec(text);
            claim(&mut task, "ops").expect("it is theirs");
            assert_eq!(task.owner, "ops");
        }
        assert!(claim(&mut spec("mail"), "ops").is_err());
        let current = |owner: &str| v1::Task { owner: owner.into(), ..v1::Task::default() };
        assert_eq!(conflict(&current("ops"), "ops"), None);
        assert_eq!(conflict(&current(""), "ops"), None, "nobody's");
        assert!(conflict(&current("mail"), "ops").is_some_and(|why| why.contains("mail")));
        assert!(conflict(&current("mail"), "").is_some_and(|why| why.contains("--owner mail")));
    }
}
