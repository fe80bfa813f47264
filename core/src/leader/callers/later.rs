//! Tasks that are deferred because the effort budget was used up. Principals are served
//! round-robin, so that one large batch cannot delay the others. Each principal's tasks keep their
//! order.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::pass::Asker;
use crate::spec::NewTask;

/// One task of a submit that waits to be planned.
#[derive(Debug)]
pub struct Staged {
    /// The number of the submit in `Admission`.
    pub call: u64,
    pub place: u32,
    pub task: NewTask,
    /// The submit is a resend (P8.2).
    pub retry: bool,
    pub by: Option<Arc<Asker>>,
}

/// One non-empty queue for each principal.
#[derive(Debug, Default)]
pub(super) struct Later(VecDeque<VecDeque<Staged>>);

impl Later {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an earlier task of the same submit is deferred, which `task` must not overtake.
    pub(super) fn has_call_of(&self, task: &Staged) -> bool {
        self.0.iter().filter_map(VecDeque::back).any(|last| last.call == task.call)
    }

    pub(super) fn push(&mut self, task: Staged) {
        match self.0.iter_mut().find(|line| line.back().is_some_and(|last| last.by == task.by)) {
            Some(line) => line.push_back(task),
            None => self.0.push_back([task].into()),
        }
    }

    pub(super) fn pop(&mut self) -> Option<Staged> {
        let mut line = self.0.pop_front()?;
        let task = line.pop_front();
        self.0.extend((!line.is_empty()).then_some(line));
        task
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::spec::Draft;

    #[test]
    fn principals_are_served_round_robin_in_order() {
        let task =
            Draft { id: "a", kind: "mail", ..Draft::default() }.check().expect("the task is valid");
        let mut later = Later::default();
        for (call, place, name) in [(0, 0, "shop"), (0, 1, "shop"), (1, 0, "shop"), (2, 0, "bank")]
        {
            let by = Some(Arc::new(Asker { name: name.into(), hash: None }));
            later.push(Staged { call, place, task: task.clone(), retry: false, by });
        }
        let order: Vec<_> =
            core::iter::from_fn(|| later.pop()).map(|it| (it.call, it.place)).collect();
        assert_eq!(order, [(0, 0), (2, 0), (0, 1), (1, 0)]);
    }
}
