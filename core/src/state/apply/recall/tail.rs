//! The end of a log that its node did not know to be agreed (P14.6). Mostly it was. But a deposed leader's
//! never was, and its successor has given the same numbers to other changes.

use alloc::vec::Vec;

use crate::state::State;
use crate::state::outbox::TaskRow;
use crate::state::rows::record::flag;
use crate::time::Timestamp;

/// How far a state has come.
#[derive(Clone, Copy, Debug)]
struct Reached {
    change: u64,
    serial: u64,
    at: Timestamp,
}

impl Reached {
    fn by(state: &State) -> Self {
        Self {
            change: state.changes(),
            serial: state.meta.next_serial.saturating_sub(1),
            at: state.at(),
        }
    }
}

/// The numbers that such entries have given, and when: what is agreed, and then each of them.
#[derive(Debug)]
pub struct Tail(Vec<Reached>);

impl Tail {
    /// Behind what is agreed.
    pub fn behind(agreed: &State) -> Self {
        Self(alloc::vec![Reached::by(agreed)])
    }

    /// One more entry is applied.
    pub fn grow(&mut self, state: &State) {
        self.0.push(Reached::by(state));
    }

    /// The last change before it, if it has any.
    pub fn after(&self) -> Option<u64> {
        let (agreed, last) = self.0.first().zip(self.0.last())?;
        (last.change > agreed.change).then_some(agreed.change)
    }

    /// Whether a row has one of its numbers from another entry. It is the stamp of the very entry that counts:
    /// a successor whose clock is behind begins with the stamp of the last one that it has, which may be here too.
    /// `state` has all of them applied.
    pub fn is_belied_by(&self, TaskRow { number, view, deleted }: &TaskRow, state: &State) -> bool {
        let changed = self.stamp(|reached| reached.change < *number);
        let created = self.stamp(|reached| reached.serial < view.serial);
        // A task that had ended keeps its time when it is deleted.
        let lives = || {
            let task = state.find(&view.id).filter(|task| task.serial.0 == view.serial);
            task.and_then(|task| state.record(task)).is_some_and(|task| !task.has(flag::DELETED))
        };
        changed.is_some_and(|at| if *deleted { lives() } else { at != view.updated_at })
            || created.is_some_and(|at| at != view.created_at)
    }

    /// The same of what a caller did, which may have changed no task. Upholds S22.
    pub fn is_belied_by_act(&self, number: u64, at: Timestamp) -> bool {
        self.stamp(|reached| reached.change < number).is_some_and(|own| own != at)
    }

    /// Of the entry that has given a number, if it is one of these.
    fn stamp(&self, is_before: impl FnMut(&Reached) -> bool) -> Option<Timestamp> {
        let place = Some(self.0.partition_point(is_before)).filter(|place| *place > 0)?;
        self.0.get(place).map(|reached| reached.at)
    }
}
