//! Identifies tasks and runs across eviction, which changes their slots but not their serials.

use alloc::boxed::Box;

use crate::id::{RunNumber, Serial, Slot};
use crate::state::State;
use crate::state::view::TaskView;

/// Identifies a run in the backup, in history and in the restored state alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunIdentity {
    /// The serial of the run's task. A recreated child run gets a new serial of its own.
    pub(super) task: Serial,
    pub(super) number: RunNumber,
}

impl RunIdentity {
    /// The identity of the run in `slot`, if it holds an unfinished one.
    pub(super) fn of(state: &State, slot: Slot) -> Option<Self> {
        let run = state.run_view(slot).filter(|run| !run.status.is_terminal())?;
        Some(Self { task: state.task_of(state.records.reference(slot))?.serial, number: run.run })
    }

    /// Whether the run is not its task's first.
    pub(super) fn is_later_run(self) -> bool {
        self.number > RunNumber(1)
    }
}

/// Identifies the rows of one journal in history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurableRun {
    pub task_id: Box<str>,
    /// The serial of the task.
    pub incarnation: u64,
    pub run: RunNumber,
}

impl DurableRun {
    pub(super) const fn identity(&self) -> RunIdentity {
        RunIdentity { task: Serial(self.incarnation), number: self.run }
    }
}

impl State {
    /// The unfinished runs of durable tasks. This visits every record.
    pub fn durable_runs(&self) -> impl Iterator<Item = DurableRun> {
        self.records.slab().slots().filter_map(|slot| durable_run(self, slot))
    }
}

/// The run in `slot`, if it is durable and unfinished.
pub(super) fn durable_run(state: &State, slot: Slot) -> Option<DurableRun> {
    state.records.get(slot).filter(|_| state.records.is_durable(slot))?;
    let run = RunIdentity::of(state, slot)?;
    let task_id = state.id_of(state.records.reference(slot))?.into();
    Some(DurableRun { task_id, incarnation: run.task.0, run: run.number })
}

/// The slot of the task with the same id and incarnation.
pub(super) fn same_task(state: &State, view: &TaskView) -> Option<Slot> {
    let slot = state.slot_of(view.id.as_bytes())?;
    (state.records.require(slot)?.serial == view.serial).then_some(slot)
}
