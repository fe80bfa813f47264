//! Task ownership for `dtask apply --owner NAME`, and `--prune`, which deletes the owner's
//! schedules that are not in the files. Tasks of other owners are never changed.

use std::collections::BTreeSet;

use dtask_core::namespace;
use dtask_core::spec::text::shell_option;
use dtask_proto::v1;

use super::row::{ApplyResult, ApplyRow};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::task::schedules::schedules_of;
use crate::task::{delete, fetch_task};

/// Sets the owner that a file has `written` for a task or calendar. Fails if it is a different one.
pub(super) fn claim(
    kind: &str,
    id: &str,
    written: &mut String,
    owner: &str,
) -> Result<(), Failure> {
    if written.is_empty() || written == owner {
        owner.clone_into(written);
        return Ok(());
    }
    let why = format!("{kind} {id} has `owner: {written}`, but --owner is {owner}");
    Err(Failure::usage(why).hint("apply each owner's files separately"))
}

/// Returns the reason why a task or calendar that belongs to `current` may not be updated, given the
/// owner in its file and `--owner`. Anyone may take over one that has no owner.
pub(super) fn conflict(
    kind: &str,
    current: &str,
    written: &str,
    owner: Option<&str>,
) -> Option<String> {
    // A file without an owner must not take over a task that has one.
    let owner = owner.or(written.is_empty().then_some(""))?;
    let free = current.is_empty() || current == owner;
    (!free).then(|| match owner {
        "" => format!(
            "not updated because the {kind} is owned by {current}; pass {} to update it",
            shell_option("--owner", current)
        ),
        owner => format!("not updated because the {kind} is owned by {current}, not {owner}"),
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
        // A durable run also prevents the deletion while it waits between two steps.
        let may_run = task.status() == v1::TaskStatus::Running || task.durable;
        rows.push(match delete(client, &task.id, false).await {
            Ok(_) => removed,
            Err(failure) if may_run && failure.code == code::REFUSED => {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_of_another_owner_are_neither_claimed_nor_changed() {
        for text in ["", "ops"] {
            let mut written = text.to_owned();
            claim("task", "a", &mut written, "ops").expect("it is theirs");
            assert_eq!(written, "ops");
        }
        assert!(claim("task", "a", &mut "mail".to_owned(), "ops").is_err());
        let conflict = |current, owner| conflict("task", current, "", owner);
        assert_eq!(conflict("ops", Some("ops")), None);
        assert_eq!(conflict("", Some("ops")), None, "nobody's");
        assert!(conflict("mail", Some("ops")).is_some_and(|why| why.contains("mail")));
        assert!(conflict("mail", None).is_some_and(|why| why.contains("--owner mail")));
    }
}
