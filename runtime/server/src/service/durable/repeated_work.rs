//! Finds the effects that the plain retry of a durable run may repeat, which are the reasons to
//! refuse it.

use std::collections::BTreeMap;

use dtask_client::api::ApiError;
use dtask_core::spec::role;
use dtask_core::state::view::TaskView;
use dtask_core::state::{CopyError, JournalCopy, RepeatedWork};

use crate::service::Api;
use crate::service::reads::one::optional;

const CHILDREN_PER_QUERY: usize = 1_000;
/// How many journals of successful children one retry reads, so that it is answered in time.
const SUCCESSES_MAX: usize = 1_000;
const UNRECORDED_STEP: &str = "may have run a step in its last request, and that step would get a \
                               new idempotency key";

/// Whether a run may be that of an HTTP function of 0.4.0, which recorded no start of a step.
pub(super) fn hides_started_step(task: &TaskView, run: &JournalCopy) -> bool {
    &*task.profile.kind == "http" && !run.shows_starts()
}

/// The start of a refusal. The step that no list of the journal shows comes first, because the rest
/// can be cut off.
pub(super) fn describe_work(run: &JournalCopy) -> String {
    let doubt = run.unrecorded_step().map_or_else(String::new, |step| {
        format!("`{step}` has no recorded outcome, and may have had its effect; ")
    });
    match list_calls(run) {
        calls if calls.is_empty() => doubt,
        calls => format!("{doubt}a retry would repeat {calls}: "),
    }
}

/// Names the calls that have had an effect or may have.
fn list_calls(run: &JournalCopy) -> String {
    const NAMED_MAX: usize = 12;
    let calls = run.work();
    let named = Vec::from_iter(calls.iter().take(NAMED_MAX).map(|it| format!("`{it}`"))).join(", ");
    match calls.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

impl Api {
    /// Describes one call of each kind, so that a caller who accepts one risk knows of the others.
    pub(super) async fn repeated_effects(
        &self,
        task: &TaskView,
        run: &JournalCopy,
    ) -> Result<Vec<String>, ApiError> {
        let own = if run.is_compensated() { run.repeated_work(false) } else { Vec::new() };
        let mut effects = Vec::from_iter(own.into_iter().filter_map(|work| match work {
            // `JournalCopy::finish` refuses this, with the precise cause.
            RepeatedWork::Harmful(_) => None,
            RepeatedWork::Done(call) => Some(CopyError::WithoutUndo(call).to_string()),
            RepeatedWork::KeyInDoubt(step) => Some(format!(
                "`{step}` may have had its effect before it failed, and has no `undo` right before \
                 it"
            )),
            RepeatedWork::InDoubt(call) => Some(format!(
                "`{call}` may have had its effect before it failed, has no `undo` right before it, \
                 and cannot keep its idempotency key"
            )),
        }));
        if run.is_compensated() && hides_started_step(task, run) {
            effects.push(format!("the HTTP function {UNRECORDED_STEP}"));
        }
        effects.extend(self.effect_of_child(role::root_of(&task.id), run).await?);
        Ok(effects)
    }

    /// Describes the first child, at any depth, that may repeat an effect. A child starts again with
    /// a new id, and a durable one with an empty journal and new idempotency keys.
    async fn effect_of_child(
        &self,
        root: &str,
        run: &JournalCopy,
    ) -> Result<Option<String>, ApiError> {
        let mut unchecked = Vec::from_iter(run.repeated_children(root, run.is_compensated()));
        let (mut done, mut successes) = (0, 0);
        while done < unchecked.len() {
            let children =
                Vec::from_iter(unchecked[done..].iter().take(CHILDREN_PER_QUERY).cloned());
            done += children.len();
            let ids = children.iter().map(|it| it.id.clone()).collect();
            let rows = self.current_history().await?.small_tasks(ids, 0).await;
            let rows = rows.map_err(|away| self.history_failed(&away))?.into_iter();
            let mut tasks = BTreeMap::from_iter(rows.map(|it| (it.id.clone(), it)));
            // Its parent's journal has reported a success that no compensation covers.
            for child in children.into_iter().filter(|it| it.is_covered || !it.has_succeeded) {
                let (name, id) = (&child.name, &child.id);
                let describe = |what: &str| Ok(Some(format!("the child `{name}` ({id}) {what}")));
                // That query leaves out tasks with a large payload.
                let task = match tasks.remove(id) {
                    None if !id.is_empty() => optional(self.read_task(id, false).await)?,
                    found => found,
                };
                let Some(task) = task else {
                    return describe("may have had an effect, and history no longer has it");
                };
                let attempts = task.last_run.as_ref().map_or(0, |run| run.attempts);
                if attempts == 0 {
                    continue;
                } else if !task.profile.conditions().needs.durable {
                    if child.is_covered
                        || child.has_given_up(attempts, task.profile.retry.max_retries)
                    {
                        continue;
                    }
                    return describe(
                        "may have had its effect, and would start again with a new id",
                    );
                }
                successes += usize::from(child.has_succeeded);
                if successes > SUCCESSES_MAX {
                    return describe("may repeat steps, and is one of too many to check");
                }
                let Some(journal) = self.journal_of_child(&task).await? else {
                    return describe("may repeat steps, and history no longer has its journal");
                };
                let is_covered = child.is_covered && journal.has_one_call();
                if !journal.repeated_work(is_covered).is_empty() {
                    let calls = list_calls(&journal);
                    let calls = if calls.is_empty() { "its calls" } else { &calls };
                    return describe(&format!(
                        "would start again with new idempotency keys, and so repeat {calls}"
                    ));
                }
                if hides_started_step(&task, &journal) && !is_covered {
                    return describe(UNRECORDED_STEP);
                }
                unchecked.extend(journal.repeated_children(root, true).map(|mut it| {
                    it.is_covered |= is_covered;
                    it
                }));
            }
        }
        Ok(None)
    }

    /// The journal of a durable child, unless history may lack a part of it.
    async fn journal_of_child(&self, child: &TaskView) -> Result<Option<JournalCopy>, ApiError> {
        let Some(run) = &child.last_run else { return Ok(None) };
        match self.read_journal(child, run.run, JournalCopy::default()).await {
            Ok(journal) if !self.may_have_expired(child, run).await? => Ok(Some(journal)),
            // History is down or behind, so a later try can check the child.
            Err(error) if error.0.retry_after.is_some() => Err(error),
            Ok(_) | Err(_) => Ok(None),
        }
    }
}
