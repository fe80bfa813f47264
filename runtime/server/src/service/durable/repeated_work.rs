//! Checks the work that the plain retry of a durable run does again. The retry is refused if an
//! effect that used an idempotency key is at stake, and gets a warning if DTask cannot tell.

use std::collections::BTreeSet;

use dtask_client::api::ApiError;
use dtask_core::spec::role;
use dtask_core::state::{JournalCopy, RepeatedWork};

use super::journal_copy::{ALL_STEPS, FROM_FAILED};
use crate::service::Api;
use crate::service::reads::one::optional;

const CHILDREN_PER_QUERY: usize = 1_000;

/// The id of a child that starts again, and whether a compensation covers it.
type Child = (Box<str>, bool);

impl Api {
    /// Returns the warnings of a plain retry of the task `id`, unless it is refused.
    pub(super) async fn check_repeated_work(
        &self,
        id: &str,
        run: &JournalCopy,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = Vec::new();
        for work in if run.is_compensated() { run.repeated_work(false) } else { Vec::new() } {
            warnings.push(match work {
                // `JournalCopy::finish` refuses this, with the precise cause.
                RepeatedWork::Harmful(_) => return Ok(Vec::new()),
                RepeatedWork::KeyInDoubt(step) => return Err(key_in_doubt(&step)),
                RepeatedWork::Done(call) => format!(
                    "`{call}` has succeeded and has no `undo` right before it, but runs again, so \
                     its effect may happen twice"
                ),
                RepeatedWork::InDoubt(step) => format!(
                    "`{step}` has no `undo` right before it and gets a new idempotency key, so an \
                     effect that it had before it failed would happen twice"
                ),
            });
        }
        let failed = run.failed_children(run.is_compensated());
        let failed = failed.map(|(id, is_covered)| (id.into(), is_covered));
        let (mut durable, plain) = self.split_durable(failed.collect()).await?;
        let mut uncovered = plain.iter().filter(|(_, is_covered)| !is_covered);
        if let Some((id, _)) = uncovered.next() {
            let more = match uncovered.count() {
                0 => String::new(),
                more => format!(", as do {more} more"),
            };
            // After a compensation, `uuid` runs again too.
            let unless = if run.is_compensated() { "" } else { ", unless its input has a key" };
            warnings.push(format!(
                "the child {id} starts again with a new id{more}, so an effect that it had before \
                 it failed can happen twice{unless}"
            ));
        }
        if run.is_compensated() {
            durable.extend(self.split_durable(succeeded_children(id, run).collect()).await?.0);
        }
        warnings.extend(self.check_durable_children(durable).await?);
        Ok(warnings)
    }

    /// A durable child starts again with an empty journal and new idempotency keys. Returns a
    /// warning about the first one that repeats work.
    async fn check_durable_children(
        &self,
        mut unchecked: Vec<Child>,
    ) -> Result<Option<String>, ApiError> {
        let mut warning = None;
        while let Some((id, is_covered)) = unchecked.pop() {
            let unknown = || {
                format!("the child {id} may repeat steps, but history no longer has its journal")
            };
            let Some(child) = optional(self.read_task(&id, false).await)? else {
                warning.get_or_insert_with(unknown);
                continue;
            };
            let (true, Some(run)) = (child.profile.conditions().needs.durable, &child.last_run)
            else {
                continue;
            };
            let journal = match self.read_journal(&child, run.run, JournalCopy::default()).await {
                Ok(journal) if !self.may_have_expired(&child, run).await? => journal,
                // History is down or behind, so a later try can check the child.
                Err(error) if error.0.retry_after.is_some() => return Err(error),
                Ok(_) | Err(_) => {
                    warning.get_or_insert_with(unknown);
                    continue;
                }
            };
            match journal.repeated_work(is_covered).into_iter().next() {
                Some(RepeatedWork::Harmful(call) | RepeatedWork::KeyInDoubt(call)) => {
                    return Err(repeats_child(&id, &call));
                }
                Some(RepeatedWork::Done(call) | RepeatedWork::InDoubt(call)) => {
                    warning.get_or_insert_with(|| {
                        format!(
                            "the child {id} starts again with new idempotency keys, and repeats \
                             `{call}`, which may not have been undone"
                        )
                    });
                }
                None => {}
            }
            let children = journal.failed_children(true);
            let children = children.map(|(id, has_undo)| (id.into(), has_undo || is_covered));
            let succeeded = succeeded_children(&id, &journal).filter(|_| !is_covered);
            unchecked.extend(self.split_durable(children.chain(succeeded).collect()).await?.0);
        }
        Ok(warning)
    }

    /// Divides children into those that may be durable, and those that a few queries show to be
    /// plain tasks, as the children of a large map mostly are.
    async fn split_durable(
        &self,
        children: Vec<Child>,
    ) -> Result<(Vec<Child>, Vec<Child>), ApiError> {
        let mut plain = BTreeSet::new();
        for children in children.chunks(CHILDREN_PER_QUERY) {
            let ids = children.iter().map(|(id, _)| id.clone()).collect();
            let rows = self.current_history().await?.small_tasks(ids, 0).await;
            let rows = rows.map_err(|away| self.history_failed(&away))?.into_iter();
            plain.extend(rows.filter(|it| !it.profile.conditions().needs.durable).map(|it| it.id));
        }
        let (mut unknown, mut plain): (Vec<_>, Vec<_>) =
            children.into_iter().partition(|(id, _)| !plain.contains(id));
        // Those queries leave out tasks with a large payload.
        let mut durable = Vec::new();
        while let Some(child) = unknown.pop() {
            let task = optional(self.read_task(&child.0, false).await)?;
            let is_plain = task.is_some_and(|it| !it.profile.conditions().needs.durable);
            if is_plain { &mut plain } else { &mut durable }.push(child);
        }
        Ok((durable, plain))
    }
}

/// The children of a run of the task `id` that have succeeded, and that no compensation covers.
fn succeeded_children(id: &str, run: &JournalCopy) -> impl Iterator<Item = Child> {
    let root = role::root_of(id);
    run.uncovered_successes().map(move |number| (format!("{root}~child.{number}").into(), false))
}

fn key_in_doubt(step: &str) -> ApiError {
    let detail = format!(
        "the run was compensated, and `{step}` may have had its effect before it failed, but has no \
         `undo` right before it"
    );
    let hint = format!(
        "if no compensation has undone that effect, pass `--from {FROM_FAILED}`, with which a last \
         step outside a loop keeps its idempotency key for the same input; if one has, or there \
         was no effect: {ALL_STEPS}"
    );
    ApiError::invalid("all_steps", detail, hint)
}

fn repeats_child(id: &str, call: &str) -> ApiError {
    let detail = format!(
        "the child {id} would start again with new idempotency keys, and so repeat `{call}`, which \
         may not have been undone"
    );
    let hint = format!("if that is safe, pass `--from {FROM_FAILED}`, or {ALL_STEPS}");
    ApiError::invalid("all_steps", detail, hint)
}
