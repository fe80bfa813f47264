//! Appended rows, which only describe events for history, and that no decision reads. Each
//! has a change number, never changes, and stays in the state until history has stored it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::audit_log::AuditEntry;
use super::durable::changes::JournalChange;
use super::tags::kind;
use super::waits::WaitEntry;
use crate::cursor::{Cursor, DecodeError, Put};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AppendedRow {
    Audit(AuditEntry),
    /// Level 2.
    Wait(WaitEntry),
    /// Level 3.
    Journal(Box<JournalChange>),
}

impl AppendedRow {
    /// The kind of the entry's row in the digest and in snapshots.
    pub(crate) const fn kind(&self) -> u8 {
        match self {
            Self::Audit(_) => kind::AUDIT,
            Self::Wait(_) => kind::WAIT,
            Self::Journal(_) => kind::JOURNAL_CHANGE,
        }
    }

    /// The size of the entry's variable parts.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Audit(entry) => entry.bytes() as u64,
            Self::Wait(entry) => entry.bytes() as u64,
            Self::Journal(change) => change.bytes() as u64,
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>, number: u64) {
        out.put_u64(number);
        match self {
            Self::Audit(entry) => entry.put(out),
            Self::Wait(entry) => entry.put(out),
            Self::Journal(change) => change.put(out),
        }
    }

    /// Reads a row of the given kind, and returns its change number and entry.
    pub(crate) fn read(kind: u8, from: &mut Cursor<'_>) -> Result<(u64, Self), DecodeError> {
        let number = from.u64()?;
        let entry = match kind {
            kind::WAIT => Self::Wait(WaitEntry::read(from)?),
            kind::JOURNAL_CHANGE => Self::Journal(Box::new(JournalChange::read(from)?)),
            _ => Self::Audit(AuditEntry::read(from)?),
        };
        Ok((number, entry))
    }
}
