//! The journal of a durable run, as workers and nodes exchange it (P19).
//!
//! A journal holds the named results of a function's calls. An attempt replays the function, and a
//! call whose name is in the journal returns the recorded result instead of running.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::error::JournalError;
use super::fingerprint::Fingerprint;
use super::names::check_full_name;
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
    /// Records that the run takes the new branch of a change to its code, or a
    /// [release](JournalEntry::released_call).
    Change,
    /// A child task.
    Child,
    /// The fingerprint of the input of a `map`, whose children are below it.
    Map,
    /// A race between the entries below it. Its value is the key of the winner.
    First,
    /// A registered compensation.
    Undo,
    /// Only in history: the task of an [`Self::Undo`].
    Compensation,
}

/// An entry that is not pending is *settled*, and never changes. The position of a variant is
/// stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryState {
    Pending,
    Succeeded,
    /// The step or child failed, and the value is the error. See [`child_failure`] for a child's.
    Failed,
    /// The event did not come in time, or the race had no winner in time.
    TimedOut,
    /// The child was cancelled, or the entry lost a race.
    Cancelled,
    /// The child succeeded, but the journal had no room for its result.
    Oversized,
    /// In a retried run: the child must be written again, which replaces this entry.
    Reset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    /// The full name. A repeated name has a number, as in `poll#2`, and a name inside a loop has
    /// the loop and its iteration as a prefix, as in `month/3/invoice`.
    pub name: Box<str>,
    pub kind: EntryKind,
    pub state: EntryState,
    /// In the write of a child or an undo, the payload of its task.
    pub value: Bytes,
    /// Only in a write: the duration of a timer, or the timeout of an event or a race.
    pub after_ms: Option<u64>,
    /// Only in the write of a child or an undo: its position in [`JournalChanges::tasks`].
    pub task: u32,
    /// For a failure, the class of its error if that is known. Level 4.
    pub error_class: Box<str>,
    pub identity: Identity,
}

/// Tells an entry's call from others with the same name. A wait has none. Level 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub fingerprint: Fingerprint,
    /// For a child with a fingerprint, the number in its task's id. Otherwise 0.
    pub child_number: u64,
}

/// An atomic change to a journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalChanges {
    /// The entries whose names start with this name and `/` are removed first.
    pub forget: Option<Box<str>>,
    pub entries: Vec<JournalEntry>,
    /// The definitions of the entries' tasks. A worker sends each as a protobuf `TaskSpec`, which
    /// the node's host replaces by [`crate::spec::durable::child::encode`] of it.
    pub tasks: Vec<Bytes>,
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

pub type WriteResult = Result<Committed, JournalError>;

/// What a worker learns from a committed write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// The current state of each of the write's [waits](JournalEntry::is_wait).
    pub waits: Vec<JournalEntry>,
    /// The attempt should end before it starts another step or child.
    pub should_yield: bool,
    /// The [`Identity::child_number`] of the write's first entry.
    pub child_number: u64,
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
    pub const ALL: [Self; 10] = [
        Self::Step,
        Self::Timer,
        Self::Event,
        Self::Loop,
        Self::Change,
        Self::Child,
        Self::Map,
        Self::First,
        Self::Undo,
        Self::Compensation,
    ];

    /// The name in the API and in history.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Step => "step",
            Self::Timer => "timer",
            Self::Event => "event",
            Self::Loop => "loop",
            Self::Change => "change",
            Self::Child => "child",
            Self::Map => "map",
            Self::First => "first",
            Self::Undo => "undo",
            Self::Compensation => "compensation",
        }
    }
}

impl EntryState {
    pub const ALL: [Self; 7] = [
        Self::Pending,
        Self::Succeeded,
        Self::Failed,
        Self::TimedOut,
        Self::Cancelled,
        Self::Oversized,
        Self::Reset,
    ];
}

impl JournalEntry {
    pub fn new(
        name: impl Into<Box<str>>,
        kind: EntryKind,
        state: EntryState,
        value: Bytes,
    ) -> Self {
        Self {
            name: name.into(),
            kind,
            state,
            value,
            after_ms: None,
            task: 0,
            error_class: Box::default(),
            identity: Identity::default(),
        }
    }

    #[must_use]
    pub fn with_error_class(self, class: &str) -> Self {
        Self { error_class: class.into(), ..self }
    }

    #[must_use]
    pub fn with_identity(self, identity: Identity) -> Self {
        Self { identity, ..self }
    }

    #[must_use]
    pub fn with_fingerprint(self, fingerprint: Fingerprint) -> Self {
        self.with_identity(Identity { fingerprint, child_number: 0 })
    }

    /// If this entry releases a compensation, the name of the call that registered it. Workers of
    /// 0.3.0 would refuse a new kind, but ignore a change that they do not know.
    pub fn released_call(&self) -> Option<&str> {
        let name = (self.kind == EntryKind::Change).then_some(&self.name)?;
        let mut parts = name.rsplit('/').next()?.split('#');
        parts.next().filter(|_| parts.next() == Some("released"))
    }

    /// Whether a replay may leave this entry unread, as it may that of a `changed` guard.
    pub fn is_guard(&self) -> bool {
        self.kind == EntryKind::Change && self.released_call().is_none()
    }

    pub fn size_bytes(&self) -> usize {
        entry_bytes(&self.name, &self.value) + self.error_class.len()
    }

    /// Whether this is a pending entry without a task.
    pub fn is_wait(&self) -> bool {
        self.state == EntryState::Pending && self.kind != EntryKind::Child
    }

    /// For a recorded release, the full name of its undo.
    pub fn released_undo(&self) -> Option<&str> {
        self.released_call().and_then(|_| core::str::from_utf8(&self.value).ok())
    }

    pub fn needs_level_4(&self) -> bool {
        !self.error_class.is_empty()
            || self.identity != Identity::default()
            || self.released_call().is_some()
    }

    pub const fn has_task(&self) -> bool {
        matches!(self.kind, EntryKind::Child | EntryKind::Undo)
    }

    /// Whether a worker may add this entry.
    fn is_writable(&self) -> bool {
        let is_wait = self.is_wait() && self.value.is_empty();
        let is_result = |state| self.state == state && self.after_ms.is_none();
        match self.kind {
            _ if self.state != EntryState::Failed && !self.error_class.is_empty() => false,
            _ if self.identity.child_number != 0 => false,
            _ if is_wait && self.identity != Identity::default() => false,
            EntryKind::Timer => is_wait && self.after_ms.is_some(),
            EntryKind::Event | EntryKind::First => is_wait,
            EntryKind::Child => is_result(EntryState::Pending),
            EntryKind::Compensation => false,
            EntryKind::Step => is_result(EntryState::Succeeded) || is_result(EntryState::Failed),
            EntryKind::Loop | EntryKind::Change | EntryKind::Map | EntryKind::Undo => {
                is_result(EntryState::Succeeded)
            }
        }
    }
}

impl JournalChanges {
    pub fn size_bytes(&self) -> usize {
        let entries: usize = self.entries.iter().map(JournalEntry::size_bytes).sum();
        let tasks: usize = self.tasks.iter().map(|task| 4 + task.len()).sum();
        entries + tasks + self.forget.as_deref().map_or(0, str::len)
    }

    /// Checks the limits that do not depend on the journal.
    pub fn check(&self) -> Result<(), JournalError> {
        let mut names = self.entries.iter().map(|it| &it.name).chain(&self.forget);
        names.try_for_each(|name| check_full_name(name))?;
        self.entries
            .iter()
            .filter(|it| it.has_task())
            .try_for_each(|it| check_payload(&it.name, &it.value))?;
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
            && self.tasks.len() <= self.entries.len()
            && self.tasks.iter().map(Bytes::len).sum::<usize>() <= limits::STEP_RESULT_BYTES_MAX
            && self.entries.iter().all(|it| {
                let finds_task = !it.has_task() || (it.task as usize) < self.tasks.len();
                it.is_writable() && finds_task && seen.insert(&it.name)
            });
        if is_valid { Ok(()) } else { Err(JournalError::malformed()) }
    }
}

impl JournalWritten {
    pub fn size_bytes(&self) -> usize {
        64 + match &self.result {
            Ok(committed) => committed.waits.iter().map(JournalEntry::size_bytes).sum(),
            Err(error) => error.message.len(),
        }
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

/// Splits the value of a child that has not succeeded into its task's id and its error.
pub fn child_failure(value: &[u8]) -> (&str, &str) {
    let text = core::str::from_utf8(value).unwrap_or_default();
    text.split_once('\n').unwrap_or((text, ""))
}

/// Checks the payload of a child or a compensation.
pub fn check_payload(name: &str, payload: &[u8]) -> Result<(), JournalError> {
    let (bytes, max) = (payload.len(), limits::PAYLOAD_BYTES_MAX);
    if bytes <= max {
        return Ok(());
    }
    Err(JournalError::permanent(format!(
        "PAYLOAD_TOO_LARGE: the payload of `{name}` has {bytes} bytes, but the limit is {max}; \
         store the data elsewhere and pass a reference to it"
    )))
}
