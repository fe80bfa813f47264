//! The commands of durable runs, and their encoding. They exist from feature level 3.

pub(in crate::state) mod copy;

use alloc::vec::Vec;

use bytes::Bytes;

use super::RequestId;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RecordRef, RunNumber, Token};
use crate::limits;
use crate::spec::durable::{JournalChanges, JournalEntry, JournalWrite, Suspension};
use crate::spec::error_class;
use crate::state::rows::durable::{put_kind, read_kind, read_state};

/// Settles a durable run's wait for an event, or keeps the event for a later wait (P19.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendEvent<'a> {
    /// The task.
    pub target: RecordRef,
    /// `None` is the task's only unfinished run.
    pub run: Option<RunNumber>,
    pub name: &'a str,
    pub value: &'a [u8],
    /// Refuse the event instead of keeping it.
    pub if_waiting: bool,
    pub key: Option<RequestId<'a>>,
}

pub(super) fn put_write(out: &mut Vec<u8>, write: &JournalWrite) {
    out.put_u64(write.token.0);
    out.put_u64(write.sequence);
    out.put_option(write.changes.forget.as_deref(), Vec::put_text);
    out.put_list(&write.changes.entries, |out, entry| {
        out.put_text(&entry.name);
        put_kind(out, entry.kind, entry.identity);
        error_class::put_with_tag(out, entry.state as u8, &entry.error_class);
        out.put_bytes(&entry.value);
        out.put_option(entry.after_ms, Vec::put_u64);
        out.put_u32(entry.task);
    });
    out.put_list(&write.changes.tasks, |out, task| out.put_bytes(task));
}

pub(super) fn read_write(from: &mut Cursor<'_>) -> Result<JournalWrite, DecodeError> {
    let (token, sequence) = (Token(from.u64()?), from.u64()?);
    let forget = from.option(Cursor::text)?.map(Into::into);
    let entries = from.list(limits::ROWS_PER_COMMAND_MAX, |from| {
        let (name, (kind, identity), (state, class)) =
            (from.text()?.into(), read_kind(from)?, read_state(from)?);
        Ok(JournalEntry {
            name,
            kind,
            state,
            identity,
            error_class: class.into(),
            value: Bytes::copy_from_slice(from.bytes()?),
            after_ms: from.option(Cursor::u64)?,
            task: from.u32()?,
        })
    })?;
    let tasks =
        from.list(limits::ROWS_PER_COMMAND_MAX, |from| from.bytes().map(Bytes::copy_from_slice))?;
    Ok(JournalWrite { token, sequence, changes: JournalChanges { forget, entries, tasks } })
}

/// Encodes the suspension that ends a `Close`. The padding keeps the optional part of that command
/// longer than the 8 bytes of its earlier form.
pub(super) fn put_suspension(out: &mut Vec<u8>, suspension: Suspension<&str>) {
    let names = match suspension {
        Suspension::Awaits(names) => Some(names),
        Suspension::Diverged => None,
    };
    out.put_u64(0);
    out.put_option(names, Vec::put_text);
}

pub(super) fn read_suspension<'a>(
    from: &mut Cursor<'a>,
) -> Result<Suspension<&'a str>, DecodeError> {
    if from.u64()? != 0 {
        return Err(DecodeError::Range("the padding of a suspension"));
    }
    Ok(from.option(Cursor::text)?.map_or(Suspension::Diverged, Suspension::Awaits))
}
