//! The journal of a durable run, as workers and nodes exchange it (P19).
//!
//! A journal holds the named results of a function's calls. An attempt replays the function, and a
//! call whose name is in the journal returns the recorded result instead of running.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::id::Token;
use crate::limits;

/// The call that made an entry. The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The result of code that ran in the worker.
    Step,
    /// A sleep.
    Timer,
    /// A wait for an event.
    Event,
    /// The state with which an iteration of a loop starts, or the result of the loop.
    Loop,
    /// Records that the run takes the new branch of a change to its code.
    Change,
}

/// An entry that is not pending is *settled*, and never changes. The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryState {
    Pending,
    Succeeded,
    /// The step failed permanently, and the entry's value is the error.
    Failed,
    /// The event did not come in time.
    TimedOut,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    /// The full name. A repeated name has a number, as in `poll#2`, and a name inside a loop has
    /// the loop and its iteration as a prefix, as in `month/3/invoice`.
    pub name: Box<str>,
    pub kind: EntryKind,
    pub state: EntryState,
    pub value: Bytes,
    /// Only in a write: the duration of a timer, or the timeout of a wait for an event.
    pub after_ms: Option<u64>,
}

/// An atomic change to a journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalChanges {
    /// The entries whose names start with this name and `/` are removed first.
    pub forget: Option<Box<str>>,
    pub entries: Vec<JournalEntry>,
}

/// A change to the journal of an open attempt's run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalWrite {
    pub token: Token,
    /// Counts the writes of the attempt from 1, so that a resent one is recognized.
    pub sequence: u64,
    pub changes: JournalChanges,
}

/// The answer to a [`JournalWrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalWritten {
    pub token: Token,
    pub sequence: u64,
    pub result: WriteResult,
}

/// For a committed write, the current state of each entry that it added as pending.
pub type WriteResult = Result<Vec<JournalEntry>, JournalError>;

/// Why a journal cannot be changed. The attempt fails with this error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalError {
    pub message: Box<str>,
    pub retryable: bool,
}

/// Why an attempt of a durable run was interrupted. `T` is an owned or a borrowed text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspension<T = Box<str>> {
    /// The run continues when one of these entries is settled. Each line is a full name.
    Awaits(T),
    /// The code does not match the journal, and the attempt's error says how.
    Diverged,
}

impl EntryKind {
    pub const ALL: [Self; 5] = [Self::Step, Self::Timer, Self::Event, Self::Loop, Self::Change];

    /// The name in the API and in history.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Step => "step",
            Self::Timer => "timer",
            Self::Event => "event",
            Self::Loop => "loop",
            Self::Change => "change",
        }
    }
}

impl EntryState {
    pub const ALL: [Self; 4] = [Self::Pending, Self::Succeeded, Self::Failed, Self::TimedOut];
}

impl JournalEntry {
    pub fn new(
        name: impl Into<Box<str>>,
        kind: EntryKind,
        state: EntryState,
        value: Bytes,
    ) -> Self {
        Self { name: name.into(), kind, state, value, after_ms: None }
    }

    pub fn size_bytes(&self) -> usize {
        entry_bytes(&self.name, &self.value)
    }

    /// Whether a worker may add this entry.
    fn is_writable(&self) -> bool {
        let is_wait = self.state == EntryState::Pending && self.value.is_empty();
        let is_result = |state| self.state == state && self.after_ms.is_none();
        match self.kind {
            EntryKind::Timer => is_wait && self.after_ms.is_some(),
            EntryKind::Event => is_wait,
            EntryKind::Step => is_result(EntryState::Succeeded) || is_result(EntryState::Failed),
            EntryKind::Loop | EntryKind::Change => is_result(EntryState::Succeeded),
        }
    }
}

impl JournalChanges {
    pub fn size_bytes(&self) -> usize {
        let entries: usize = self.entries.iter().map(JournalEntry::size_bytes).sum();
        entries + self.forget.as_deref().map_or(0, str::len)
    }

    /// Checks the limits that do not depend on the journal.
    pub fn check(&self) -> Result<(), JournalError> {
        let mut names = self.entries.iter().map(|it| &it.name).chain(&self.forget);
        names.try_for_each(|name| check_full_name(name))?;
        let values: usize = self.entries.iter().map(|it| it.value.len()).sum();
        if let Some(first) = self.entries.first()
            && values > limits::STEP_RESULT_BYTES_MAX
        {
            return Err(JournalError::permanent(format!(
                "RESULT_TOO_LARGE: the result of `{}` has {values} bytes, but the limit is {}; \
                 store it elsewhere and return a reference to it",
                first.name,
                limits::STEP_RESULT_BYTES_MAX
            )));
        }
        let is_long = |it: &&JournalEntry| it.after_ms > Some(limits::DURATION_MS_MAX);
        if let Some(JournalEntry { name, .. }) = self.entries.iter().find(is_long) {
            let message = format!("the wait `{name}` is longer than 10 years; use a shorter one");
            return Err(JournalError::permanent(message));
        }
        let mut seen = BTreeSet::new();
        let is_valid = self.entries.len() <= limits::ROWS_PER_COMMAND_MAX
            && self.entries.iter().all(|it| it.is_writable() && seen.insert(&it.name));
        if is_valid { Ok(()) } else { Err(JournalError::malformed()) }
    }
}

impl JournalWritten {
    pub fn size_bytes(&self) -> usize {
        64 + match &self.result {
            Ok(waits) => waits.iter().map(JournalEntry::size_bytes).sum(),
            Err(error) => error.message.len(),
        }
    }
}

impl JournalError {
    pub fn permanent(message: impl Into<Box<str>>) -> Self {
        Self { message: message.into(), retryable: false }
    }

    /// The error for a write that no correct worker sends.
    pub fn malformed() -> Self {
        Self::permanent(
            "the worker sent an invalid journal write; please report this bug in its SDK",
        )
    }
}

impl Suspension {
    pub const fn as_ref(&self) -> Suspension<&str> {
        match self {
            Self::Awaits(names) => Suspension::Awaits(names),
            Self::Diverged => Suspension::Diverged,
        }
    }
}

/// The size with which an entry counts against the limit of its journal. It includes the entry's
/// framing, so that a full journal fits in one assignment.
pub const fn entry_bytes(name: &str, value: &[u8]) -> usize {
    16 + name.len() + value.len()
}

/// The event that the entry with this full name waits for.
pub fn event_of(entry: &str) -> &str {
    let own = entry.rsplit_once('/').map_or(entry, |(_, own)| own);
    own.split_once('#').map_or(own, |(event, _)| event)
}

/// Whether `entry` is inside the loop, or other scope, with the full name `scope`.
pub fn is_below(entry: &str, scope: &str) -> bool {
    entry.strip_prefix(scope).is_some_and(|rest| rest.starts_with('/'))
}

/// Checks the name of a call or of an event. The error says what a name must be.
pub fn check_name(name: &str) -> Result<(), String> {
    let max = limits::CALL_NAME_BYTES_MAX;
    let is_reserved = |c: char| c == '/' || c == '#' || c.is_control();
    if (1..=max).contains(&name.len()) && !name.contains(is_reserved) {
        return Ok(());
    }
    let shown = &name[..name.floor_char_boundary(max)];
    Err(format!(
        "the name {shown:?} is invalid; use 1 to {max} bytes without `/`, `#` or control characters"
    ))
}

pub fn check_full_name(name: &str) -> Result<(), JournalError> {
    let max = limits::ENTRY_NAME_BYTES_MAX;
    if name.len() > max {
        let shown = &name[..name.floor_char_boundary(max)];
        return Err(JournalError::permanent(format!(
            "the name `{shown}` and its loops exceed {max} bytes; use shorter names"
        )));
    }
    let is_valid = !name.is_empty() && !name.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(JournalError::malformed()) }
}
