//! Converts the journal entries and writes of the worker protocol.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use dtask_proto::v1 as pb;

use super::fields::{FrameError, check_len, token};
use crate::limits;
use crate::spec::durable::{
    self, Committed, EntryKind, EntryState, Fingerprint, Identity, JournalChanges, JournalEntry,
    JournalError, JournalWrite, JournalWritten, Suspension,
};
use crate::spec::error_class;

pub(super) fn encode_write(write: JournalWrite) -> pb::JournalWrite {
    pb::JournalWrite {
        token: write.token.0,
        sequence: write.sequence,
        forget: write.changes.forget.unwrap_or_default().into(),
        entries: encode_entries(write.changes.entries),
        tasks: write.changes.tasks,
    }
}

/// The leader checks the other limits, and answers with an error instead of ending the session.
pub(super) fn decode_write(write: pb::JournalWrite) -> Result<JournalWrite, FrameError> {
    let forget = Some(write.forget).filter(|name| !name.is_empty()).map(Into::into);
    let mut entries = decode_entries(write.entries)?;
    for entry in &mut entries {
        let fingerprint =
            if entry.is_wait() { Fingerprint::NONE } else { entry.identity.fingerprint };
        entry.identity = Identity { fingerprint, child_number: 0 };
    }
    let changes = JournalChanges { forget, entries, tasks: write.tasks };
    Ok(JournalWrite { token: token(write.token)?, sequence: write.sequence, changes })
}

pub(super) fn encode_written(written: JournalWritten) -> pb::JournalWritten {
    let (token, sequence) = (written.token.0, written.sequence);
    let answer = pb::JournalWritten { token, sequence, ..Default::default() };
    match written.result {
        Ok(Committed { waits, should_yield, child_number }) => pb::JournalWritten {
            waits: encode_entries(waits),
            should_yield,
            child_number,
            ..answer
        },
        Err(JournalError { message, retryable, diverged }) => pb::JournalWritten {
            error: message.into(),
            not_retryable: !retryable,
            diverged,
            ..answer
        },
    }
}

pub(super) fn decode_written(written: pb::JournalWritten) -> Result<JournalWritten, FrameError> {
    let result = match written.error.is_empty() {
        true => Ok(Committed {
            waits: decode_entries(written.waits)?,
            should_yield: written.should_yield,
            child_number: written.child_number,
        }),
        false => Err(JournalError {
            message: written.error.into(),
            retryable: !written.not_retryable,
            diverged: written.diverged,
        }),
    };
    Ok(JournalWritten { token: token(written.token)?, sequence: written.sequence, result })
}

/// The fields `awaits` and `diverged` of a report.
pub(super) fn encode_suspension(suspension: Option<Suspension>) -> (Vec<String>, bool) {
    match suspension {
        Some(Suspension::Awaits(names)) => (names.lines().map(Into::into).collect(), false),
        Some(Suspension::Diverged) => (Vec::new(), true),
        None => (Vec::new(), false),
    }
}

/// A report is never refused (P7.8). Awaits that no journal can have are dropped, so the run is
/// requeued with backoff.
pub(super) fn decode_suspension(awaits: &[String], diverged: bool) -> Option<Suspension> {
    let is_valid = (1..=limits::WAITS_MAX).contains(&awaits.len())
        && awaits.iter().all(|name| durable::check_full_name(name).is_ok());
    match diverged {
        true => Some(Suspension::Diverged),
        false => is_valid.then(|| Suspension::Awaits(Box::from(awaits.join("\n")))),
    }
}

pub(super) fn encode_entries(entries: Vec<JournalEntry>) -> Vec<pb::JournalEntry> {
    // The numbers of both protobuf enums are the positions of our variants, plus 1.
    let encode =
        |JournalEntry { name, kind, state, value, after_ms, task, error_class, identity }| {
            pb::JournalEntry {
                name: name.into(),
                kind: kind as i32 + 1,
                state: state as i32 + 1,
                value,
                after_ms,
                task,
                error_class: error_class.into(),
                fingerprint: identity.fingerprint.bits(),
                child_number: identity.child_number,
            }
        };
    entries.into_iter().map(encode).collect()
}

pub(super) fn decode_entries(
    entries: Vec<pb::JournalEntry>,
) -> Result<Vec<JournalEntry>, FrameError> {
    fn variant<T: Copy>(field: &'static str, all: &[T], number: i32) -> Result<T, FrameError> {
        let position = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
        position.and_then(|it| all.get(it).copied()).ok_or(FrameError::Invalid { field })
    }
    check_len("entries", entries.len(), limits::JOURNAL_ENTRIES_MAX)?;
    let decode = |entry: pb::JournalEntry| {
        let pb::JournalEntry {
            name,
            kind,
            state,
            value,
            after_ms,
            task,
            error_class,
            fingerprint,
            child_number,
        } = entry;
        let kind = variant("kind", &EntryKind::ALL, kind)?;
        let state = variant("state", &EntryState::ALL, state)?;
        let class =
            if state == EntryState::Failed { error_class::bounded(&error_class) } else { "" };
        Ok(JournalEntry {
            name: name.into(),
            kind,
            state,
            value,
            after_ms,
            task,
            error_class: class.into(),
            identity: Identity { fingerprint: Fingerprint::from_bits(fingerprint), child_number },
        })
    };
    entries.into_iter().map(decode).collect()
}
