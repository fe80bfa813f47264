//! Tasks that are deferred because the effort budget was used up. Principals are served
//! round-robin, so one large batch cannot delay the others. Each principal's tasks stay in order.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::grant::Principal;
use crate::spec::NewTask;

/// One task of a submit that waits to be planned.
#[derive(Debug)]
pub struct PendingTask {
    /// The number of the submit in `Admission`.
    pub submit: u64,
    pub position: u32,
    pub task: NewTask,
    /// The submit is a resend (P8.2).
    pub retry: bool,
    pub by: Option<Arc<Principal>>,
}

/// One non-empty queue for each principal.
#[derive(Debug, Default)]
pub(super) struct DeferredTasks(VecDeque<VecDeque<PendingTask>>);

impl DeferredTasks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an earlier task of the same submit is deferred, which `task` must not overtake.
    pub(super) fn has_submit_of(&self, task: &PendingTask) -> bool {
        self.0.iter().filter_map(VecDeque::back).any(|last| last.submit == task.submit)
    }

    pub(super) fn push(&mut self, task: PendingTask) {
        match self.0.iter_mut().find(|queue| queue.back().is_some_and(|last| last.by == task.by)) {
            Some(queue) => queue.push_back(task),
            None => self.0.push_back([task].into()),
        }
    }

    pub(super) fn pop(&mut self) -> Option<PendingTask> {
        let mut queue = self.0.pop_front()?;
        let task = queue.pop_front();
        self.0.extend((!queue.is_empty()).then_some(queue));
        task
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::spec::TaskDraft;

    #[test]
    fn principals_are_served_round_robin_in_order() {
        let task = TaskDraft { id: "a", kind: "mail", ..TaskDraft::default() }
            .check()
            .expect("the task is valid");
        let mut later = DeferredTasks::default();
        for (submit, position, name) in
            [(0, 0, "shop"), (0, 1, "shop"), (1, 0, "shop"), (2, 0, "bank")]
        {
            let by = Some(Arc::new(Principal { name: name.into(), hash: None }));
            later.push(PendingTask { submit, position, task: task.clone(), retry: false, by });
        }
        let order: Vec<_> =
            core::iter::from_fn(|| later.pop()).map(|it| (it.submit, it.position)).collect();
        assert_eq!(order, [(0, 0), (2, 0), (0, 1), (1, 0)]);
    }
}
