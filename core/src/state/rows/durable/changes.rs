//! The changes to journals, which stay in the state until history has stored them. History shows
//! them after the journal itself has been freed.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{put_kind, read_kind};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RunNumber, Token};
use crate::spec::durable::{EntryKind, EntryState, Identity, JournalEntry};
use crate::spec::error_class;
use crate::time::Timestamp;

/// Replaces the tag of a kind that is present, if the hash of the payload comes before that kind.
const KIND_WITH_HASH: u8 = 2;

/// One change to the journal of a durable run. Level 3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalChange {
    pub at: Timestamp,
    pub task_id: Box<str>,
    /// The serial of the task.
    pub incarnation: u64,
    pub run: RunNumber,
    /// The attempt that made the change. `None` if a timer or an event made it.
    pub token: Option<Token>,
    pub name: Box<str>,
    /// `None` for a change that concerns the whole run.
    pub kind: Option<EntryKind>,
    pub action: JournalAction,
    /// For [`JournalAction::Waiting`]: when the wait ends or times out.
    pub due: Option<Timestamp>,
    /// The entry's value, or the error for `Diverged`. For a waiting child or compensation, its
    /// task's id. For an undo, its [task](crate::spec::durable::child::read). For a release, the
    /// full name of its undo. For `Copied`, the number of the run whose idempotency keys are kept,
    /// as text.
    pub value: Bytes,
    /// For [`JournalAction::Failed`], the class of the error if that is known. Level 4.
    pub error_class: Box<str>,
    pub identity: Identity,
    /// If this adds an entry to an empty journal, or reports an attempt's started step in one: the
    /// [hash](Self::hash_payload) of the run's payload. Level 4.
    pub payload_hash: Option<u64>,
}

/// The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalAction {
    /// A pending entry was added.
    Waiting,
    Succeeded,
    Failed,
    TimedOut,
    /// The event with this name arrived before a wait for it.
    Buffered,
    /// The entries below this name were removed.
    Forgotten,
    /// An attempt ended, and the run is held until this entry is settled.
    Suspended,
    /// An attempt ended because its code did not match the journal.
    Diverged,
    Cancelled,
    Oversized,
    Reset,
    /// The run is a retry, and has taken the earlier rows from the run that it repeats.
    Copied,
    /// The run will get the status in the value, after its children and compensations.
    Ending,
    /// A restore has reset the journal to a backup's, so some earlier rows no longer apply.
    Restored,
    /// An attempt ended while the journal had this
    /// [`StartedStep`](crate::spec::durable::StartedStep), or a retry took it over. The value is
    /// empty unless the step is known to read its key. Level 4.
    Started,
}

impl JournalAction {
    pub const ALL: [Self; 15] = [
        Self::Waiting,
        Self::Succeeded,
        Self::Failed,
        Self::TimedOut,
        Self::Buffered,
        Self::Forgotten,
        Self::Suspended,
        Self::Diverged,
        Self::Cancelled,
        Self::Oversized,
        Self::Reset,
        Self::Copied,
        Self::Ending,
        Self::Restored,
        Self::Started,
    ];

    /// The name in the API and in history.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed_out",
            Self::Buffered => "buffered",
            Self::Forgotten => "forgotten",
            Self::Suspended => "suspended",
            Self::Diverged => "diverged",
            Self::Cancelled => "cancelled",
            Self::Oversized => "oversized",
            Self::Reset => "reset",
            Self::Copied => "copied",
            Self::Ending => "ending",
            Self::Restored => "restored",
            Self::Started => "started",
        }
    }

    /// The action that puts an entry into this state.
    pub(crate) const fn of(state: EntryState) -> Self {
        match state {
            EntryState::Pending => Self::Waiting,
            EntryState::Succeeded => Self::Succeeded,
            EntryState::Failed => Self::Failed,
            EntryState::TimedOut => Self::TimedOut,
            EntryState::Cancelled => Self::Cancelled,
            EntryState::Oversized => Self::Oversized,
            EntryState::Reset => Self::Reset,
        }
    }

    /// The state into which this action puts an entry, if it changes one.
    pub fn state(self) -> Option<EntryState> {
        EntryState::ALL.into_iter().find(|state| Self::of(*state) == self)
    }
}

impl JournalChange {
    /// The hash fits in a signed column.
    pub fn hash_payload(payload: &[u8]) -> u64 {
        xxh3_64(payload) >> 1
    }

    /// The size of the variable parts.
    pub fn bytes(&self) -> usize {
        self.task_id.len() + self.name.len() + self.value.len() + self.error_class.len()
    }

    /// The entry that this change has put into `state`.
    pub fn entry(&self, kind: EntryKind, state: EntryState) -> JournalEntry {
        JournalEntry::new(&*self.name, kind, state, self.value.clone())
            .with_error_class(&self.error_class)
            .with_identity(self.identity)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_time(self.at);
        out.put_text(&self.task_id);
        out.put_u64(self.incarnation);
        out.put_u32(self.run.0);
        out.put_option(self.token.map(|token| token.0), Vec::put_u64);
        out.put_text(&self.name);
        if let Some((kind, hash)) = self.kind.zip(self.payload_hash) {
            out.put_u8(KIND_WITH_HASH);
            out.put_u64(hash);
            put_kind(out, kind, self.identity);
        } else {
            out.put_option(self.kind, |out, kind| put_kind(out, kind, self.identity));
        }
        error_class::put_with_tag(out, self.action as u8, &self.error_class);
        out.put_option(self.due, Vec::put_time);
        out.put_bytes(&self.value);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (at, task_id, incarnation) = (from.time()?, from.text()?.into(), from.u64()?);
        let (run, token) = (RunNumber(from.u32()?), from.option(Cursor::u64)?.map(Token));
        let (name, tag) =
            (from.text()?.into(), from.one_of("a kind's tag", &[0, 1, KIND_WITH_HASH])?);
        let payload_hash = (tag == KIND_WITH_HASH).then(|| from.u64()).transpose()?;
        let (kind, identity) = (tag > 0).then(|| read_kind(from)).transpose()?.unzip();
        let (action, class) = error_class::read_with_tag(from, |tag| {
            tag.one_of("a journal action", &JournalAction::ALL)
        })?;
        let (due, value) = (from.option(Cursor::time)?, Bytes::copy_from_slice(from.bytes()?));
        let error_class = class.into();
        Ok(Self {
            at,
            task_id,
            incarnation,
            run,
            token,
            name,
            kind,
            action,
            due,
            value,
            error_class,
            identity: identity.unwrap_or_default(),
            payload_hash,
        })
    }
}
