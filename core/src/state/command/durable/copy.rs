//! Encodes what a retry takes over from a run's journal, for the retry's command.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::RunNumber;
use crate::limits;
use crate::spec::durable::{
    self, EntryKind, EntryState, JournalEntry, KeptKey, StartedStep, entry_bytes,
};
use crate::spec::error_class;
use crate::state::rows::durable::{put_kind, read_kind, read_state};

/// The tags that follow the name of a row.
const FORGET: u8 = 0;
const ENTRY: u8 = 1;
const EVENT: u8 = 2;
const KEY_RUN: u8 = 3;
const STARTED: u8 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopiedRow {
    /// A settled entry. The value of an undo is its encoded task.
    Entry(JournalEntry),
    Forget(Box<str>),
    /// An event that no wait has taken. Level 4.
    Event {
        name: Box<str>,
        value: Bytes,
    },
    /// The run whose idempotency keys the retry keeps. Level 4.
    KeyRun(RunNumber),
    /// The step that had one of those keys. Level 4.
    Started(StartedStep),
}

impl CopiedRow {
    pub(in crate::state) const fn entry(&self) -> Option<&JournalEntry> {
        if let Self::Entry(entry) = self { Some(entry) } else { None }
    }

    /// Whether the row means something only to a run that keeps idempotency keys.
    pub(in crate::state) fn belongs_to_keys(&self) -> bool {
        match self {
            Self::Entry(it) => StartedStep::is_tried(it) || KeptKey::of_entry(it).is_some(),
            Self::KeyRun(_) | Self::Started(_) => true,
            Self::Forget(_) | Self::Event { .. } => false,
        }
    }

    fn needs_level_4(&self) -> bool {
        match self {
            Self::Entry(entry) => entry.needs_level_4(),
            Self::Forget(_) => false,
            Self::Event { .. } | Self::KeyRun(_) | Self::Started(_) => true,
        }
    }
}

pub(in crate::state) fn encode(rows: &[CopiedRow]) -> Bytes {
    if rows.is_empty() {
        return Bytes::new();
    }
    let mut out = Vec::new();
    out.put_u32(rows.len() as u32);
    for row in rows {
        let mut begin = |name: &str, tag| {
            out.put_text(name);
            out.put_u8(tag);
        };
        match row {
            CopiedRow::Forget(scope) => begin(scope, FORGET),
            CopiedRow::Entry(entry) => {
                begin(&entry.name, ENTRY);
                put_kind(&mut out, entry.kind, entry.identity);
                error_class::put_with_tag(&mut out, entry.state as u8, &entry.error_class);
                out.put_bytes(&entry.value);
            }
            CopiedRow::Event { name, value } => {
                begin(name, EVENT);
                out.put_bytes(value);
            }
            CopiedRow::KeyRun(run) => {
                begin("", KEY_RUN);
                out.put_u32(run.0);
            }
            CopiedRow::Started(step) => {
                begin("", STARTED);
                step.put(&mut out);
            }
        }
    }
    out.into()
}

pub(crate) fn needs_level_4(copy: &[u8]) -> bool {
    read(copy).is_ok_and(|rows| rows.iter().any(CopiedRow::needs_level_4))
}

pub fn copy_has_entries(copy: &[u8]) -> bool {
    read(copy).is_ok_and(|rows| rows.iter().any(|row| row.entry().is_some()))
}

/// Whether a copy has an entry that does not merely keep an idempotency key.
pub fn copy_has_results(copy: &[u8]) -> bool {
    read(copy).is_ok_and(|rows| rows.iter().any(|it| it.entry().is_some() && !it.belongs_to_keys()))
}

/// Whether the run that receives a copy keeps the idempotency keys of an earlier run.
pub fn copy_keeps_keys(copy: &[u8]) -> bool {
    read(copy).is_ok_and(|rows| rows.iter().any(CopiedRow::belongs_to_keys))
}

/// Decodes a copy, and checks that it is within the limits of a journal.
pub(crate) fn read(copy: &[u8]) -> Result<Vec<CopiedRow>, DecodeError> {
    let (mut from, mut rows) = (Cursor::new(copy), Vec::new());
    let (mut bytes, mut entries, mut undos, mut events, mut keys) = (0, 0, 0, 0, 0);
    for _ in 0..from.u32()? {
        let row = read_row(&mut from)?;
        let is_valid = match &row {
            CopiedRow::Entry(entry) => {
                (entries, bytes) = (entries + 1, bytes + entry.size_bytes());
                undos += usize::from(entry.kind == EntryKind::Undo);
                undos -= usize::from(undos > 0 && entry.released_call().is_some());
                durable::check_full_name(&entry.name).is_ok() && entry.state != EntryState::Pending
            }
            CopiedRow::Forget(scope) => {
                (entries, bytes) = (entries + 1, bytes + scope.len());
                durable::check_full_name(scope).is_ok()
            }
            CopiedRow::Event { name, value } => {
                (events, bytes) = (events + 1, bytes + entry_bytes(name, value));
                durable::check_name(name).is_ok() && events <= limits::BUFFERED_EVENTS_MAX
            }
            CopiedRow::KeyRun(run) => {
                keys += 1;
                run.0 > 0 && keys == 1
            }
            CopiedRow::Started(_) => matches!(rows.last(), Some(CopiedRow::KeyRun(_))),
        };
        let fits = entries <= limits::JOURNAL_ENTRIES_MAX
            && bytes <= limits::JOURNAL_BYTES_MAX
            && undos <= limits::UNDOS_MAX;
        if !(is_valid && fits) {
            return Err(DecodeError::Range("a reused journal"));
        }
        rows.push(row);
    }
    if from.remaining() > 0 { Err(DecodeError::Trailing) } else { Ok(rows) }
}

fn read_row(from: &mut Cursor<'_>) -> Result<CopiedRow, DecodeError> {
    let name: Box<str> = from.text()?.into();
    Ok(match from.u8()? {
        FORGET => CopiedRow::Forget(name),
        ENTRY => {
            let ((kind, identity), (state, class)) = (read_kind(from)?, read_state(from)?);
            let entry = JournalEntry::new(name, kind, state, Bytes::copy_from_slice(from.bytes()?));
            CopiedRow::Entry(entry.with_error_class(class).with_identity(identity))
        }
        EVENT => CopiedRow::Event { name, value: Bytes::copy_from_slice(from.bytes()?) },
        KEY_RUN => CopiedRow::KeyRun(RunNumber(from.u32()?)),
        STARTED => CopiedRow::Started(StartedStep::read(from)?),
        _ => return Err(DecodeError::Range("a reused row")),
    })
}
