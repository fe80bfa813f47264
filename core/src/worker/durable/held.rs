//! Keeps entries back for a later write, and sends each write with them.
//!
//! A guard waits for the first entry of its new branch. Alone in a journal, it would not stop old
//! code from recording the old branch. A step's result can wait for the start of the next step,
//! which saves a commit. Code outside steps has no effects, so it can run before either is written.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Answer, Halt, Progress, Replay, Then};
use crate::spec::durable::{JournalChanges, JournalEntry, is_below};

/// A write has room for these beside a race with the most candidates.
const GUARDS_MAX: usize = 100;

/// A larger result is written at once, because a write has a limit for all of its values.
const RESULT_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Held {
    /// False below feature level 5, where `#started` must be alone in its write.
    pub(super) is_accepted: bool,
    pub(super) result: Option<JournalEntry>,
    pub(super) guards: Vec<JournalEntry>,
}

impl Replay {
    /// The write of a held result. The host must make it before the function waits for anything but
    /// a call, and before the attempt ends. [`Self::written`] then answers with [`Answer::Nothing`].
    pub fn flush(&mut self) -> Option<JournalChanges> {
        let Progress::Idle = self.progress else { return None };
        let result = self.held.result.take()?;
        Some(self.write_result(result, Then::Answer(Answer::Nothing)))
    }

    pub(super) fn write_result(&mut self, result: JournalEntry, then: Then) -> JournalChanges {
        self.progress = Progress::Writing(then);
        JournalChanges { entries: alloc::vec![result], ..JournalChanges::default() }
    }

    pub(super) fn hold_result(&mut self, entry: JournalEntry) -> Result<Answer, Halt> {
        let answer = Answer::Return(entry.clone());
        let has_room = self.held.result.is_none() && entry.value.len() <= RESULT_BYTES_MAX;
        if !self.held.is_accepted || !has_room || self.should_yield {
            return self.write(None, entry, Then::Answer(answer));
        }
        self.held.result = Some(entry);
        Ok(answer)
    }

    pub(super) fn hold_guard(&mut self, entry: JournalEntry) -> Result<Answer, Halt> {
        if !self.held.is_accepted || self.held.guards.len() + 1 == GUARDS_MAX {
            return self.write(None, entry, Then::Answer(Answer::Changed(true)));
        }
        self.held.guards.push(entry);
        Ok(Answer::Changed(true))
    }

    pub(super) fn write(
        &mut self,
        forget: Option<Box<str>>,
        entry: JournalEntry,
        then: Then,
    ) -> Result<Answer, Halt> {
        self.check_is_next(entry.kind, &entry.name)?;
        self.send(JournalChanges { forget, entries: alloc::vec![entry], tasks: Vec::new() }, then)
    }

    pub(super) fn send(&mut self, changes: JournalChanges, then: Then) -> Result<Answer, Halt> {
        changes.check()?;
        Ok(Answer::Write(self.with_held(changes, then)))
    }

    pub(super) fn with_held(&mut self, mut changes: JournalChanges, then: Then) -> JournalChanges {
        let Held { result, guards, .. } = &mut self.held;
        if let Some(scope) = &changes.forget {
            guards.retain(|guard| !is_below(&guard.name, scope));
        }
        changes.entries.splice(..0, result.take().into_iter().chain(guards.drain(..)));
        self.progress = Progress::Writing(then);
        changes
    }
}
