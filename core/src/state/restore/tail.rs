//! Checks the entries at the end of a log that its node did not know to be committed (P14.6).
//!
//! Usually they were committed. A deposed leader's were not, and its successor assigned the same
//! change numbers, serials and fencing tokens to other changes, which the history rows reveal.

use alloc::vec::Vec;
use core::ops::Range;

use crate::id::Token;
use crate::state::State;
use crate::state::outbox::TaskRow;
use crate::state::rows::record::flag;
use crate::time::Timestamp;

#[derive(Clone, Copy, Debug)]
struct Watermark {
    change: u64,
    serial: u64,
    next_token: u64,
    at: Timestamp,
}

impl Watermark {
    fn of(state: &State) -> Self {
        Self {
            change: state.changes(),
            serial: state.meta.next_serial.saturating_sub(1),
            next_token: state.meta.next_token,
            at: state.at(),
        }
    }
}

/// The watermark of the committed state, followed by the watermark after each uncommitted entry.
#[derive(Debug)]
pub struct UncommittedTail(Vec<Watermark>);

impl UncommittedTail {
    pub fn starting_after(committed: &State) -> Self {
        Self(alloc::vec![Watermark::of(committed)])
    }

    /// Records the state after one more entry was applied.
    pub fn push(&mut self, state: &State) {
        self.0.push(Watermark::of(state));
    }

    /// The last committed change number, or `None` if the tail has no changes.
    pub(crate) fn after(&self) -> Option<u64> {
        let (committed, last) = self.0.first().zip(self.0.last())?;
        (last.change > committed.change).then_some(committed.change)
    }

    /// Whether a row got one of the tail's numbers from another entry. `state` includes the tail.
    ///
    /// The timestamp must match that exact entry: a successor with a slow clock reuses the
    /// timestamp of its last entry, which may also be in the tail.
    pub(crate) fn is_contradicted_by(
        &self,
        TaskRow { number, view, deleted }: &TaskRow,
        state: &State,
    ) -> bool {
        let changed = self.timestamp(|mark| mark.change < *number);
        let created = self.timestamp(|mark| mark.serial < view.serial);
        // Deleting a finished task does not change its `updated_at`.
        let is_live = || {
            let task = state.find(&view.id).filter(|task| task.serial.0 == view.serial);
            task.and_then(|task| state.record(task)).is_some_and(|task| !task.has(flag::DELETED))
        };
        changed.is_some_and(|at| if *deleted { is_live() } else { at != view.updated_at })
            || created.is_some_and(|at| at != view.created_at)
    }

    /// The same check for an audit entry, which may have changed no task. Upholds S22.
    pub(crate) fn is_contradicted_by_audit(&self, number: u64, at: Timestamp) -> bool {
        self.timestamp(|mark| mark.change < number).is_some_and(|own| own != at)
    }

    /// The fencing tokens that the tail has issued.
    pub(crate) fn tokens(&self) -> Range<Token> {
        let next = |mark: Option<&Watermark>| Token(mark.map_or(0, |it| it.next_token));
        next(self.0.first())..next(self.0.last())
    }

    /// The same check for an attempt, whose task's row may have changed again since.
    pub(crate) fn is_contradicted_by_attempt(&self, token: Token, opened_at: Timestamp) -> bool {
        self.timestamp(|mark| mark.next_token <= token.0).is_some_and(|own| own != opened_at)
    }

    /// The timestamp of the entry that assigned a number, if that entry is in the tail.
    fn timestamp(&self, is_before: impl FnMut(&Watermark) -> bool) -> Option<Timestamp> {
        let index = Some(self.0.partition_point(is_before)).filter(|index| *index > 0)?;
        self.0.get(index).map(|mark| mark.at)
    }
}
