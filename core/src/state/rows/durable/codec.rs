//! Encodes a journal for the digest and for snapshots.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::settled::{Settled, put_identity, read_identity};
use super::{BufferedEvent, Ending, Journal, JournalHead, Undo, Wait};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RecordRef, RunNumber, Serial, Slot};
use crate::limits;
use crate::spec::durable::{
    EntryKind, EntryState, Fingerprint, Identity, StartedStep, check_full_name,
};
use crate::spec::error_class;
use crate::state::view::TaskStatus;

/// The statuses with which a run can be ending. The position is stored.
const ENDINGS: [TaskStatus; 4] =
    [TaskStatus::Succeeded, TaskStatus::Failed, TaskStatus::Cancelled, TaskStatus::Skipped];

/// Each of these bits announces a part that exists from level 4, so that a journal without those
/// has the same bytes as at level 3. They are set in an entry's kind, in the number of children,
/// and in the sequence number of the latest write.
const HAS_IDENTITY: u8 = 1 << 7;
const HAS_IDENTITIES: u32 = 1 << 31;
const HAS_KEY_RUN: u64 = 1 << 63;
const HAS_STARTED: u64 = 1 << 62;

impl Journal {
    /// Encodes the row of the digest. With `recount`, the sum is computed from the entries again.
    pub(crate) fn put_row(&self, out: &mut Vec<u8>, recount: bool) {
        self.put_head(out);
        out.put_u128(if recount { self.recount() } else { self.totals }.sum);
    }

    fn put_head(&self, out: &mut Vec<u8>) {
        let JournalHead {
            written,
            awaits,
            diverged,
            interruptions,
            suspensions,
            ending,
            key_run,
            started,
        } = &self.head;
        out.put_u64(written.0);
        out.put_u64(
            written.1
                | key_run.map_or(0, |_| HAS_KEY_RUN)
                | started.as_ref().map_or(0, |_| HAS_STARTED),
        );
        if let Some(run) = key_run {
            out.put_u32(run.0);
        }
        started.iter().for_each(|step| step.put(out));
        out.put_text(awaits);
        out.put_text(diverged);
        out.put_u16(*interruptions);
        out.put_u32(*suspensions);
        out.put_option(ending.as_deref(), |out, ending| {
            out.put_u8(ENDINGS.iter().take_while(|it| **it != ending.status).count() as u8);
            out.put_text(&ending.cancelled);
            out.put_option(ending.compensation, put_reference);
            out.put_u32(ending.attempt_bytes as u32);
        });
        out.put_list(&self.waits, |out, wait| {
            out.put_text(&wait.name);
            out.put_u8(wait.kind as u8);
            out.put_option(wait.due, Vec::put_time);
        });
    }

    /// Encodes the whole journal for a snapshot.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.put_head(out);
        out.put_u32(self.settled.len() as u32);
        for (name, settled) in &self.settled {
            out.put_text(name);
            let (class, value) = settled.class_and_value();
            put_kind(out, settled.kind, settled.identity());
            error_class::put_with_tag(out, settled.state as u8, class);
            out.put_bytes(value);
        }
        let flag = if self.identities.is_empty() { 0 } else { HAS_IDENTITIES };
        out.put_u32(self.children.len() as u32 | flag);
        for (name, task) in &self.children {
            out.put_text(name);
            put_reference(out, *task);
            if flag != 0 {
                out.put_option(self.identities.get(name).copied(), put_identity);
            }
        }
        out.put_list(&self.undos, |out, undo| {
            out.put_text(&undo.name);
            out.put_bytes(&undo.task);
        });
        out.put_list(&self.events, |out, event| {
            out.put_u64(event.number);
            out.put_text(&event.name);
            out.put_bytes(&event.value);
        });
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (token, sequence) = (from.u64()?, from.u64()?);
        let head = JournalHead {
            written: (token, sequence & !(HAS_KEY_RUN | HAS_STARTED)),
            key_run: (sequence & HAS_KEY_RUN != 0)
                .then(|| from.u32().map(RunNumber))
                .transpose()?,
            started: (sequence & HAS_STARTED != 0)
                .then(|| StartedStep::read(from).map(Box::new))
                .transpose()?,
            awaits: from.text()?.into(),
            diverged: from.text()?.into(),
            interruptions: from.u16()?,
            suspensions: from.u32()?,
            ending: from.option(|from| {
                let (status, cancelled) =
                    (from.one_of("an ending", &ENDINGS)?, from.text()?.into());
                Ok(Box::new(Ending {
                    status,
                    cancelled,
                    compensation: from.option(read_reference)?,
                    attempt_bytes: from.u32()?.into(),
                }))
            })?,
        };
        let mut waits = from.list(limits::WAITS_MAX, |from| {
            let (name, kind) =
                (from.text()?.into(), from.one_of("a wait's kind", &EntryKind::ALL)?);
            Ok(Wait { name, kind, due: from.option(Cursor::time)? })
        })?;
        waits.shrink_to_fit();
        let mut journal = Self { head, waits, ..Self::default() };
        for _ in 0..from.u32()? {
            let (name, (kind, identity)) = (from.text()?.into(), read_kind(from)?);
            let (state, class) = read_state(from)?;
            journal.settled.insert(name, Settled::new(kind, state, identity, class, from.bytes()?));
        }
        let children = from.u32()?;
        for _ in 0..children & !HAS_IDENTITIES {
            let name = from.text()?;
            journal.children.insert(name.into(), read_reference(from)?);
            if children & HAS_IDENTITIES != 0
                && let Some(identity) = from.option(read_identity)?
            {
                journal.identities.insert(name.into(), identity);
            }
        }
        journal.undos = from.list(limits::UNDOS_MAX, |from| {
            Ok(Undo { name: from.text()?.into(), task: from.bytes()?.into() })
        })?;
        journal.events = from.list(limits::BUFFERED_EVENTS_MAX, |from| {
            let (number, name) = (from.u64()?, from.text()?.into());
            Ok(BufferedEvent { number, name, value: from.bytes()?.into() })
        })?;
        journal.totals = journal.recount();
        Ok(journal)
    }
}

impl StartedStep {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_text(&self.name);
        out.put_u64(self.input.bits());
        out.put_u8(self.reads_key.into());
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (name, bits) = (from.text()?, from.u64()?);
        let input = Fingerprint::from_bits(bits);
        if input.bits() != bits || check_full_name(name).is_err() {
            return Err(DecodeError::Range("a started step"));
        }
        Ok(Self { name: name.into(), input, reads_key: from.one_of("a flag", &[false, true])? })
    }
}

pub(crate) fn put_kind(out: &mut Vec<u8>, kind: EntryKind, identity: Identity) {
    if identity == Identity::default() {
        return out.put_u8(kind as u8);
    }
    out.put_u8(kind as u8 | HAS_IDENTITY);
    put_identity(out, identity);
}

pub(crate) fn read_kind(from: &mut Cursor<'_>) -> Result<(EntryKind, Identity), DecodeError> {
    let tag = from.u8()?;
    let kind = Cursor::new(&[tag & !HAS_IDENTITY]).one_of("an entry's kind", &EntryKind::ALL)?;
    Ok((kind, if tag & HAS_IDENTITY == 0 { Identity::default() } else { read_identity(from)? }))
}

/// Reads an entry's state and the class of its error.
pub(crate) fn read_state<'a>(from: &mut Cursor<'a>) -> Result<(EntryState, &'a str), DecodeError> {
    error_class::read_with_tag(from, |tag| tag.one_of("an entry's state", &EntryState::ALL))
}

pub(crate) fn put_reference(out: &mut Vec<u8>, record: RecordRef) {
    out.put_u32(record.slot.0);
    out.put_u64(record.serial.0);
}

pub(crate) fn read_reference(from: &mut Cursor<'_>) -> Result<RecordRef, DecodeError> {
    Ok(RecordRef { slot: Slot(from.u32()?), serial: Serial(from.u64()?) })
}
