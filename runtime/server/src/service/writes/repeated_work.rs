//! Checks the work that the plain retry of a durable run does again. The retry is refused if an
//! effect would very probably happen twice, and gets a warning if DTask cannot tell.

use std::collections::BTreeSet;

use dtask_client::api::ApiError;
use dtask_core::state::{JournalCopy, RepeatedWork};

use super::journal_copy::{ALL_STEPS, FROM_FAILED};
use super::steps::optional;
use crate::service::Api;

const CHILDREN_PER_QUERY: usize = 1_000;

/// The id of a child without a success, and whether a compensation covers it.
type FailedChild = (Box<str>, bool);

impl Api {
    /// Returns the warnings of a plain retry. [`JournalCopy::finish`] refuses it for the run's own
    /// calls, and this does for those of its children.
    pub(super) async fn check_repeated_work(
        &self,
        run: &JournalCopy,
    ) -> Result<Vec<String>, ApiError> {
        let own = if run.is_compensated() { run.repeated_work(false) } else { Vec::new() };
        let own = own.into_iter().filter_map(|work| match work {
            RepeatedWork::Harmful(_) => None,
            RepeatedWork::Done(call) => Some(format!(
                "`{call}` has succeeded and has no `undo` right before it, but runs again, so its \
                 effect may happen twice"
            )),
            RepeatedWork::InDoubt(step) => Some(format!(
                "`{step}` may have had its effect before it failed, and has no `undo` right before \
                 it; check that the effect ends up happening exactly once"
            )),
        });
        let children = Vec::from_iter(
            run.failed_children(run.is_compensated()).map(|(id, covered)| (id.into(), covered)),
        );
        let mut uncovered = children.iter().filter(|(_, is_covered)| !is_covered);
        let new_ids = uncovered.next().map(|(id, _)| {
            let more = match uncovered.count() {
                0 => String::new(),
                more => format!(", as do {more} more"),
            };
            format!(
                "the child {id} starts again with a new id{more}, so an effect that it had before \
                 it failed can happen twice, unless its input has an idempotency key"
            )
        });
        let inside = self.check_durable_children(children).await?;
        Ok(own.chain(new_ids).chain(inside).collect())
    }

    /// A durable child starts again with an empty journal and new idempotency keys. Returns a
    /// warning about the first one that repeats work.
    async fn check_durable_children(
        &self,
        children: Vec<FailedChild>,
    ) -> Result<Option<String>, ApiError> {
        let (mut unchecked, mut warning) = (self.maybe_durable(children).await?, None);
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
                Some(RepeatedWork::Harmful(call)) => return Err(repeats_child(&id, &call)),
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
            unchecked.extend(self.maybe_durable(children.collect()).await?);
        }
        Ok(warning)
    }

    /// Drops the children that a few queries show to be plain tasks, as those of a large map mostly
    /// are.
    async fn maybe_durable(
        &self,
        children: Vec<FailedChild>,
    ) -> Result<Vec<FailedChild>, ApiError> {
        let mut left = Vec::new();
        for children in children.chunks(CHILDREN_PER_QUERY) {
            let ids = children.iter().map(|(id, _)| id.clone()).collect();
            let rows = self.current_history().await?.small_tasks(ids, 0).await;
            let rows = rows.map_err(|away| self.history_failed(&away))?;
            let plain = rows.iter().filter(|it| !it.profile.conditions().needs.durable);
            let plain = BTreeSet::from_iter(plain.map(|it| &*it.id));
            left.extend(children.iter().filter(|(id, _)| !plain.contains(&**id)).cloned());
        }
        Ok(left)
    }
}

fn repeats_child(id: &str, call: &str) -> ApiError {
    let detail = format!(
        "the child {id} would start again with new idempotency keys, and so repeat `{call}`, which \
         may not have been undone"
    );
    let hint = format!("if that is safe, pass `--from {FROM_FAILED}`, or {ALL_STEPS}");
    ApiError::invalid("all_steps", detail, hint)
}
