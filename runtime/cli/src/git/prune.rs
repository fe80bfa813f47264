//! `dtask apply --owner NAME --prune`: whose the tasks of the files are, and what becomes of schedules that
//! the files no longer name. Nothing of another owner is ever touched.

use std::collections::BTreeSet;

use dtask_core::client::Repeat;
use dtask_core::namespace;
use dtask_proto::v1;

use super::apply::{Act, Row, look};
use crate::client::Client;
use crate::fail::{Failure, code};
use crate::task::delete;

/// Makes a task of the files the owner's.
///
/// # Errors
/// The file says that it is another one's.
pub(super) fn claim(task: &mut v1::TaskSpec, owner: &str) -> Result<(), Failure> {
    if task.owner.is_empty() || task.owner == owner {
        owner.clone_into(&mut task.owner);
        return Ok(());
    }
    let why = format!("task {} has `owner: {}`, but --owner is {owner}", task.id, task.owner);
    Err(Failure::usage(why).hint("apply each owner's files separately"))
}

/// Why a task that the cluster has is not the owner's to change; one that is nobody's is taken over.
pub(super) fn conflict(held: &v1::Task, owner: &str) -> Option<String> {
    let free = held.owner.is_empty() || held.owner == owner;
    (!free).then(|| match owner {
        "" => format!(
            "not updated because the task is owned by {0}; pass --owner {0} to update it",
            held.owner
        ),
        owner => format!("not updated because the task is owned by {}, not {owner}", held.owner),
    })
}

/// Inside a namespace a file may name a task by its whole id; outside, that is another task.
async fn is_named(
    client: &Client,
    named: &BTreeSet<String>,
    task: &v1::Task,
) -> Result<bool, Failure> {
    if named.contains(&task.id) {
        return Ok(true);
    }
    for whole in named.iter().filter(|id| namespace::short(namespace::of(id), id) == task.id) {
        if look(client, whole).await?.is_some_and(|it| it.id == task.id) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the owner's schedules that the files do not name, and adds what became of each to `rows`. What
/// runs once no file has to name: somebody has submitted it.
///
/// # Errors
/// Nobody answers; the others are as they were.
pub(crate) async fn prune(
    client: &Client,
    owner: &str,
    named: &BTreeSet<String>,
    dry_run: bool,
    rows: &mut Vec<Row>,
) -> Result<(), Failure> {
    for task in schedules_of(client, owner).await? {
        // In another namespace an owner of the same name is somebody else.
        if !namespace::of(&task.id).is_empty() || is_named(client, named, &task).await? {
            continue;
        }
        let removed = Row::new(task.id.clone(), Act::Removed);
        if dry_run {
            rows.push(removed);
            continue;
        }
        // It may have come to another owner since it was listed, or its id to another task.
        let still = look(client, &task.id).await?.is_some_and(|it| {
            it.owner == owner && it.incarnation == task.incarnation && it.finished_at.is_none()
        });
        if !still {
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
                Row::failed(task.id, &Failure { message, ..failure })
            }
            Err(failure) => Row::failed(task.id, &failure),
        });
    }
    Ok(())
}

async fn schedules_of(client: &Client, owner: &str) -> Result<Vec<v1::Task>, Failure> {
    let mut list = v1::ListTasksRequest {
        owner: owner.to_owned(),
        recurring: true,
        page_size: Some(1_000),
        view: v1::View::Brief.into(),
        ..v1::ListTasksRequest::default()
    };
    let mut tasks = Vec::new();
    loop {
        let ask = async |mut to: dtask_client::Services| to.tasks.list_tasks(list.clone()).await;
        let page = client.call(Repeat::Read, ask).await?;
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
        for said in ["", "ops"] {
            let mut task = spec(said);
            claim(&mut task, "ops").expect("it is theirs");
            assert_eq!(task.owner, "ops");
        }
        assert!(claim(&mut spec("mail"), "ops").is_err());
        let held = |owner: &str| v1::Task { owner: owner.into(), ..v1::Task::default() };
        assert_eq!(conflict(&held("ops"), "ops"), None);
        assert_eq!(conflict(&held(""), "ops"), None, "nobody's");
        assert!(conflict(&held("mail"), "ops").is_some_and(|why| why.contains("mail")));
        assert!(conflict(&held("mail"), "").is_some_and(|why| why.contains("--owner mail")));
    }
}
