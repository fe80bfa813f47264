//! Finds the work of a run that its compensations may not have undone.
//!
//! An `undo` is taken to cover the next call, and all other calls with that call's name:
//!
//! ```text
//! step quote       before the undos: its undo may come after it, or it may have none
//! undo unreserve
//! step reserve     covered
//! step charge      without an undo
//! ```
//!
//! The same holds inside a child: the `undo` before it covers it only if its calls have one name.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::unfinished::is_work;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry};

#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// The last call before the first undo.
    pub(super) before_undos: Option<Box<str>>,
    /// The first later call that has succeeded and is not covered.
    pub(super) without_undo: Option<Box<str>>,
    /// The first step or forgotten child that has failed without knowing whether it had its effect.
    pub(super) in_doubt: Option<Box<str>>,
    /// The first such call that is not covered.
    pub(super) in_doubt_without_undo: Option<Box<str>>,
    has_undo: bool,
    /// No work has followed the latest undo. Several in a row may all belong to one call.
    pub(super) is_undo_unused: bool,
    covered: BTreeSet<Box<str>>,
    /// The name of the first work, and whether work with another name has followed.
    first_call: Option<Box<str>>,
    has_other_call: bool,
}

impl Coverage {
    /// Takes each entry when it is added, and again when it is settled. `call` is the name that the
    /// function has given it, or its map or race.
    pub(super) fn add(&mut self, entry: &JournalEntry, call: &str, is_new: bool) {
        if is_work(entry) {
            self.has_other_call |= **self.first_call.get_or_insert_with(|| call.into()) != *call;
        }
        if entry.kind == EntryKind::Undo {
            (self.has_undo, self.is_undo_unused) = (true, true);
        } else if is_work(entry) && !self.has_undo {
            self.before_undos = Some(entry.name.clone());
        } else if entry.kind == EntryKind::Loop {
            // An inherited loop has kept its undos, but not the steps that used them.
            self.is_undo_unused = false;
        } else {
            // A map uses its undo even if it has no items.
            let uses_undo = is_new && (is_work(entry) || entry.kind == EntryKind::Map);
            if uses_undo && core::mem::take(&mut self.is_undo_unused) {
                self.covered.insert(call.into());
            }
            if is_work(entry) && entry.state == EntryState::Succeeded && !self.covers(call) {
                self.without_undo.get_or_insert_with(|| entry.name.clone());
            }
        }
    }

    /// Takes a failure that may have had its effect, after [`Self::add`] has.
    pub(super) fn add_doubt(&mut self, name: &str, call: &str) {
        self.in_doubt.get_or_insert_with(|| name.into());
        if !self.covers(call) {
            self.in_doubt_without_undo.get_or_insert_with(|| name.into());
        }
    }

    /// Whether one `undo` can cover all work, including the step `started`.
    pub(super) fn has_one_call(&self, started: Option<&str>) -> bool {
        !self.has_other_call && self.first_call.as_deref().zip(started).is_none_or(|(a, b)| a == b)
    }

    pub(super) fn covers(&self, call: &str) -> bool {
        self.covered.contains(call)
    }
}
