//! Tasks that wait for a turn with time for them. Callers take turns, so that nobody's schedule waits for
//! another's batch of ten thousand; those of one caller keep their order.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use crate::pass::Asker;
use crate::spec::NewTask;

/// A task on its way.
#[derive(Debug)]
pub struct Staged {
    /// Which submit.
    pub call: u64,
    /// Which of its tasks.
    pub place: u32,
    /// What it asks for.
    pub task: NewTask,
    /// It was sent before (P8.2).
    pub retry: bool,
    /// For whom, where passes are asked for.
    pub by: Option<Arc<Asker>>,
}

/// A line for each caller, and none that is empty.
#[derive(Debug, Default)]
pub(super) struct Later(VecDeque<VecDeque<Staged>>);

impl Later {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a task of the same submit waits, which this one must not pass.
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
    fn callers_take_turns_and_keep_their_order() {
        let task =
            Draft { id: "a", kind: "mail", ..Draft::default() }.check().expect("it is legal");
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
