//! The record that a step has been given its idempotency key (P19.11). The step may have had its
//! effect from then on, although it has no entry.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString as _};

use bytes::Bytes;

use super::{
    EntryKind, EntryState, Fingerprint, JournalChanges, JournalEntry, StepInput, step_of_timer,
};
use crate::id::RunNumber;

/// The names of the entry, by [`StartedStep::reads_key`]. No call can have them.
const READS_KEY: &str = "#started";
const MAY_READ_KEY: &str = "#started#maybe";
const TRIED: &str = "#tried";
const KEPT_KEY: &str = "#key";

/// A journal has at most one. Level 4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartedStep {
    /// The step's full name.
    pub name: Box<str>,
    pub input: Fingerprint,
    /// False if a worker of 0.4.0 had no sign that the step uses its key.
    pub reads_key: bool,
}

impl StartedStep {
    /// Workers and nodes exchange it as an entry of the kind `change`, which 0.3.0 ignores.
    pub fn entry(&self) -> JournalEntry {
        let name = if self.reads_key { READS_KEY } else { MAY_READ_KEY };
        let value = Bytes::copy_from_slice(self.name.as_bytes());
        JournalEntry::new(name, EntryKind::Change, EntryState::Succeeded, value)
            .with_fingerprint(self.input)
    }

    /// The name of the entry that keeps the input of a started step after changed code has passed
    /// it.
    pub fn tried_name(step: &str) -> String {
        format!("{step}{TRIED}")
    }

    pub fn is_tried(entry: &JournalEntry) -> bool {
        Self::tried_step(entry).is_some()
    }

    /// The step whose input `entry` keeps, if it has a [`Self::tried_name`].
    pub fn tried_step(entry: &JournalEntry) -> Option<&str> {
        entry.name.strip_suffix(TRIED).filter(|_| entry.kind == EntryKind::Change)
    }

    pub fn of_entry(entry: &JournalEntry) -> Option<Self> {
        if entry.kind != EntryKind::Change || ![READS_KEY, MAY_READ_KEY].contains(&&*entry.name) {
            return None;
        }
        let name = core::str::from_utf8(&entry.value).ok()?;
        super::check_full_name(name).ok()?;
        let (input, reads_key) = (entry.identity.fingerprint, *entry.name == *READS_KEY);
        Some(Self { name: name.into(), input, reads_key })
    }

    /// The step whose start is the only change of a write.
    pub fn of_write(changes: &JournalChanges) -> Option<Self> {
        match (&changes.entries[..], &changes.forget) {
            ([entry], None) => Self::of_entry(entry),
            _ => None,
        }
    }

    /// Whether `entry` is this step's failure, or a timer between its tries.
    pub fn has_failed_in(&self, entry: &JournalEntry) -> bool {
        match entry.kind {
            EntryKind::Timer => step_of_timer(&entry.name) == Some(&self.name),
            _ => entry.state == EntryState::Failed && entry.name == self.name,
        }
    }
}

/// An idempotency key that one step takes over from an earlier run, while all others get new ones.
/// A retry after a compensation gives it to a step that may have had an effect that nothing undid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptKey {
    /// The step's full name.
    pub step: Box<str>,
    /// The step has the key only with this fingerprint, because another input is another request.
    pub input: Fingerprint,
    pub run: RunNumber,
}

impl KeptKey {
    pub fn name_for(step: &str) -> String {
        format!("{step}{KEPT_KEY}")
    }

    /// Whether a step that has started with this fingerprint had the key, by
    /// [`StepInput::matches`]. That is unknown if it depends on the step's earlier hash.
    pub fn was_for(&self, started: Fingerprint) -> Option<bool> {
        let (with_own_hash, without_hash) =
            (StepInput::new(started, started), StepInput::new(started, Fingerprint::NONE));
        let is_match = with_own_hash.matches(self.input);
        if without_hash.fingerprint() != started {
            // Release 0.4.0 also compared the other bits, if the entry had any.
            return Some(is_match && (self.input == started || self.input.bits() >> 32 == 0));
        }
        (is_match || !without_hash.matches(self.input)).then_some(is_match)
    }

    /// The inverse of [`Self::name_for`].
    pub fn step_of(name: &str) -> Option<&str> {
        name.strip_suffix(KEPT_KEY)
    }

    pub fn entry(&self) -> JournalEntry {
        let (name, run) = (Self::name_for(&self.step), self.run.to_string().into());
        JournalEntry::new(name, EntryKind::Change, EntryState::Succeeded, run)
            .with_fingerprint(self.input)
    }

    pub fn of_entry(entry: &JournalEntry) -> Option<Self> {
        let step = Self::step_of(&entry.name).filter(|_| entry.kind == EntryKind::Change)?;
        let run = RunNumber(core::str::from_utf8(&entry.value).ok()?.parse().ok()?);
        Some(Self { step: step.into(), input: entry.identity.fingerprint, run })
    }
}
