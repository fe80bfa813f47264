//! Lists each failed compensation until a retry succeeds or its task is deleted or erased (P19.10).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use crate::id::RecordRef;
use crate::limits;
use crate::spec::Profile;
use crate::spec::role::Role;
use crate::state::State;
use crate::state::rows::record::flag;
use crate::state::rows::troubles::FailedCompensation;
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

impl State {
    pub(crate) fn failed_compensations(&self) -> &BTreeMap<Box<str>, FailedCompensation> {
        &self.cluster.failed_compensations
    }

    /// Whether the next compensation that fails is added to [`Self::failed_compensations`].
    pub(crate) fn can_list_compensation(&self) -> bool {
        self.rules().lists_failed_compensations()
            && self.failed_compensations().len() < limits::FAILED_COMPENSATIONS_MAX
    }
}

/// Updates the list for any run or task that has just finished or been deleted.
pub(in crate::state) fn review_compensation(
    state: &mut State,
    target: RecordRef,
    status: TaskStatus,
) -> Option<()> {
    if status != TaskStatus::Failed && state.failed_compensations().is_empty() {
        return None;
    }
    let task = state.record(state.task_of(target)?)?;
    let id =
        Box::<str>::from(Some(task.body.id()).filter(|id| Role::of(id) == Role::Compensation)?);
    let status = (!task.has(flag::DELETED)).then_some(status);
    let profile = state.profile_of(target)?.clone();
    record_compensation(state, &id, &profile, status, state.meta.at);
    Some(())
}

/// Records the status of a task, if it is a compensation. `None` means that it was deleted.
pub(in crate::state) fn record_compensation(
    state: &mut State,
    id: &str,
    profile: &Profile,
    status: Option<TaskStatus>,
    since: Timestamp,
) {
    if matches!(status, None | Some(TaskStatus::Succeeded)) {
        state.cluster.failed_compensations.remove(id);
    } else if status == Some(TaskStatus::Failed)
        && Role::of(id) == Role::Compensation
        && state.can_list_compensation()
        && !state.failed_compensations().contains_key(id)
    {
        let (kind, queue) = (profile.kind.clone(), profile.queue.clone());
        let row = FailedCompensation { since, kind, queue };
        state.cluster.failed_compensations.insert(id.into(), row);
    }
}

/// Removes an erased task from the list, and the compensations that are erased with it.
pub(in crate::state) fn erase_compensations(state: &mut State, id: &str) {
    let (table, prefix) = (&mut state.cluster.failed_compensations, format!("{id}~"));
    let later = table.range(Box::<str>::from(&*prefix)..).map(|(id, _)| id);
    let own = Vec::from_iter(later.take_while(|id| id.starts_with(&*prefix)).cloned());
    for id in own.iter().map(|id| &**id).chain([id]) {
        table.remove(id);
    }
}
