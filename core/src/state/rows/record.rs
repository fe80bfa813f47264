//! A record of the slab: a task (a one-shot is its own run) or a child run of a recurring task.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::tags;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RecordRef, RunNumber, Serial, Slot};
use crate::spec::Trace;
use crate::state::view::{RunCause, TaskStatus};
use crate::time::Timestamp;

/// "No slot", in links and positions.
pub(crate) const NONE: u32 = u32::MAX;

/// One record. Kept small: ten million of them fit a node.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// Which creation. Fixed.
    pub(crate) serial: u64,
    /// The number of its latest change (P9.1).
    pub(crate) change: u64,
    /// When it was accepted. Fixed.
    pub(crate) created_at: Timestamp,
    /// When it last changed; of a terminal record, when it ended.
    pub(crate) updated_at: Timestamp,
    /// A one-shot's due time or acceptance, a run's fire time.
    pub(crate) scheduled_for: Timestamp,
    /// Its latest attempt's token; zero before the first.
    pub(crate) last_token: u64,
    /// What it carries. A child run's is fixed, but for the reason of one that another replaces.
    pub(crate) body: Body,
    /// Where its run stands.
    pub(crate) phase: Phase,
    /// Its profile's number, local to this state.
    pub(crate) profile: u32,
    /// Attempts opened so far.
    pub(crate) attempts: u16,
    /// Of these, how many count against its retries.
    pub(crate) failures: u16,
    /// 0..=9.
    pub(crate) priority: u8,
    /// See [`flag`].
    pub(crate) flags: u8,
}

/// Bits of [`Record::flags`].
pub(crate) mod flag {
    /// A child run; its body names the parent.
    pub(crate) const RUN: u8 = 1;
    /// A task whose runs are records of their own, with a row in the side table of schedules: one that
    /// recurs, or one that was run again.
    pub(crate) const RECURRING: u8 = 2;
    /// A one-shot whose owner named a time.
    pub(crate) const HAS_AT: u8 = 4;
    /// A stop was asked for: no further attempt opens (P7.6).
    pub(crate) const CANCEL: u8 = 8;
    /// It was deleted, or will be once it has ended.
    pub(crate) const DELETED: u8 = 16;
    /// It was deleted, and another task has its id (P8.2).
    pub(crate) const NAMELESS: u8 = 32;
    /// It was changed or paused: more of it lies beside.
    pub(crate) const EXTRAS: u8 = 64;
    /// It changed in the entry that is being applied. Never set between entries, never stored.
    pub(crate) const TOUCHED: u8 = 128;
    /// The bits that are replicated.
    pub(crate) const STORED: u8 = RUN | RECURRING | HAS_AT | CANCEL | DELETED | NAMELESS | EXTRAS;
}

/// Where a run stands. `position`, `prev` and `next` are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// For a moment; `position` is its place in the timer heap.
    Waiting { until: Timestamp, position: u32, backoff: bool },
    /// For a worker; linked into its class's list.
    Ready { sequence: u64, prev: u32, next: u32 },
    /// In no line: its task is paused, or another run of it comes first.
    Held,
    /// In no line: others of its key are before it.
    Behind,
    /// The attempt `last_token` is open.
    Running,
    /// A recurring task that has not ended.
    Scheduled,
    /// Terminal, and kept until history has it.
    Done(TaskStatus),
}

/// Why a run whose moment has come may not stand in line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Its task is paused.
    Pause,
    /// A task that it comes after has not ended.
    Upstream,
    /// The run in this slot comes first: it stands in line, waits for its key, or has begun.
    Previous(u32),
}

impl Record {
    pub(crate) const fn has(&self, bits: u8) -> bool {
        self.flags & bits != 0
    }

    pub(crate) const fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done(_))
    }

    /// It stands in line, or would but for others of its key.
    pub(crate) const fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. } | Phase::Behind)
    }

    /// The time from which the run's deadline and lateness count. A manual retry keeps the fire time of the
    /// run that it repeats, but is due when it is requested.
    pub(crate) fn due_since(&self) -> Timestamp {
        let head = self.has(flag::RUN).then(|| self.body.run_head());
        let repeats = head.is_some_and(|it| it.retry_of.is_some() && it.own_payload.is_some());
        if repeats { self.created_at } else { self.scheduled_for }
    }

    /// The reference to this record when it lies in `slot`.
    pub(crate) const fn named(&self, slot: u32) -> RecordRef {
        RecordRef { slot: Slot(slot), serial: Serial(self.serial) }
    }
}

/// Texts and payload of a task, or what a child run is a run of: one allocation.
///
/// A task: id length u16, name length u16 (with [`TRACED`]), id, name, with [`TRACED`] its trace
/// context (length u16, text), payload. A run: parent slot u32, parent
/// serial u64, number u32, cause u8 (with [`BESIDE`]), the run that it repeats u32 (zero for none),
/// with [`RECORDED`] its own payload (length u32, bytes), and the reason for which it was skipped or, of
/// one that came back from history, why it failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Body(Box<[u8]>);

const TASK_HEAD: usize = 4;
const RUN_HEAD: usize = 21;
/// A bit of a task's name length, from level 2 on: a trace context follows the name.
const TRACED: u16 = 0x8000;
/// Where a run's cause stands.
const CAUSE: usize = 16;
/// Beside the cause: it neither waits for the task's other runs nor keeps them waiting.
const BESIDE: u8 = 0x80;
/// Beside the cause, from level 2 on: a manual run records its own payload, which is empty if it has none.
/// A retry of the run needs it after the run has ended.
const RECORDED: u8 = 0x40;

impl Body {
    /// A task's body. Texts are within `limits::NAME_CHARS_MAX`.
    pub(crate) fn task(id: &str, name: &str, trace: &str, payload: &[u8]) -> Self {
        let (traced, trace_bytes) =
            if trace.is_empty() { (0, 0) } else { (TRACED, 2 + trace.len()) };
        let mut out =
            Vec::with_capacity(TASK_HEAD + id.len() + name.len() + trace_bytes + payload.len());
        out.put_u16(id.len() as u16);
        out.put_u16(name.len() as u16 | traced);
        out.raw(id.as_bytes());
        out.raw(name.as_bytes());
        if !trace.is_empty() {
            out.put_text(trace);
        }
        out.raw(payload);
        Self(out.into_boxed_slice())
    }

    /// A child run's body.
    pub(crate) fn run(
        parent: RecordRef,
        number: RunNumber,
        (cause, retry_of): (RunCause, Option<RunNumber>),
        reason: &str,
    ) -> Self {
        let mut out = Vec::with_capacity(RUN_HEAD + reason.len());
        out.put_u32(parent.slot.0);
        out.put_u64(parent.serial.0);
        out.put_u32(number.0);
        out.put_u8(cause as u8);
        out.put_u32(retry_of.map_or(0, |run| run.0));
        out.raw(reason.as_bytes());
        Self(out.into_boxed_slice())
    }

    /// The same run, beside the task's others.
    pub(crate) fn beside(mut self) -> Self {
        if let Some(cause) = self.0.get_mut(CAUSE) {
            *cause |= BESIDE;
        }
        self
    }

    /// The same run, with a record of its own payload.
    pub(crate) fn recording(self, payload: &[u8]) -> Self {
        let (head, reason) = self.0.split_at(RUN_HEAD.min(self.0.len()));
        let mut out = Vec::with_capacity(self.0.len() + 4 + payload.len());
        out.raw(head);
        out.put_bytes(payload);
        out.raw(reason);
        if let Some(cause) = out.get_mut(CAUSE) {
            *cause |= RECORDED;
        }
        Self(out.into_boxed_slice())
    }

    /// Takes stored bytes over.
    pub(crate) fn read(bytes: &[u8], run: bool) -> Result<Self, DecodeError> {
        let body = Self(bytes.into());
        let fits = if run {
            bytes.len() >= RUN_HEAD
                && tags::cause(bytes[CAUSE] & !(BESIDE | RECORDED)).is_some()
                && core::str::from_utf8(run_tail(bytes)?.1).is_ok()
        } else {
            let mut from = Cursor::new(bytes);
            let (id, name) = (from.u16()?, from.u16()?);
            let is_traced = name & TRACED != 0;
            let id = from.take(id.into())?;
            let name = from.take((name & !TRACED).into())?;
            !id.is_empty()
                && core::str::from_utf8(id).is_ok()
                && core::str::from_utf8(name).is_ok()
                && (!is_traced || (1..=Trace::BYTES_MAX).contains(&from.text()?.len()))
        };
        if fits { Ok(body) } else { Err(DecodeError::Range("a record's body")) }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn lengths(&self) -> (usize, usize) {
        match self.0.first_chunk::<TASK_HEAD>() {
            Some(&[a, b, c, d]) => {
                (u16::from_le_bytes([a, b]).into(), (u16::from_le_bytes([c, d]) & !TRACED).into())
            }
            None => (0, 0),
        }
    }

    fn part(&self, from: usize, len: usize) -> &[u8] {
        self.0.get(from..from + len).unwrap_or(&[])
    }

    /// A task's id.
    pub(crate) fn id(&self) -> &str {
        let (id, _) = self.lengths();
        core::str::from_utf8(self.part(TASK_HEAD, id)).unwrap_or("")
    }

    /// A task's id, as bytes: comparing needs no check of UTF-8.
    pub(crate) fn id_bytes(&self) -> &[u8] {
        let (id, _) = self.lengths();
        self.part(TASK_HEAD, id)
    }

    /// A task's display name; empty when its owner gave none.
    pub(crate) fn name(&self) -> &str {
        let (id, name) = self.lengths();
        core::str::from_utf8(self.part(TASK_HEAD + id, name)).unwrap_or("")
    }

    /// A task's payload.
    pub(crate) fn payload(&self) -> &[u8] {
        self.trace_and_payload().1
    }

    /// The stored form of a task's trace context; empty if it has none.
    pub(crate) fn trace(&self) -> &str {
        self.trace_and_payload().0
    }

    fn trace_and_payload(&self) -> (&str, &[u8]) {
        let (id, name) = self.lengths();
        let rest = self.0.get(TASK_HEAD + id + name..).unwrap_or(&[]);
        let head = self.0.first_chunk::<TASK_HEAD>();
        if head.is_none_or(|&[_, _, c, d]| u16::from_le_bytes([c, d]) & TRACED == 0) {
            return ("", rest);
        }
        let mut from = Cursor::new(rest);
        let trace = from.text().unwrap_or("");
        (trace, from.take(from.remaining()).unwrap_or(&[]))
    }

    /// What a child run is a run of.
    pub(crate) fn run_head(&self) -> RunHead<'_> {
        let mut from = Cursor::new(&self.0);
        let slot = Slot(from.u32().unwrap_or(NONE));
        let serial = Serial(from.u64().unwrap_or(0));
        let number = RunNumber(from.u32().unwrap_or(0));
        let byte = from.u8().unwrap_or(0);
        let cause = tags::cause(byte & !(BESIDE | RECORDED)).unwrap_or(RunCause::Schedule);
        let retry_of = from.u32().ok().filter(|&run| run > 0).map(RunNumber);
        let (own_payload, reason) = run_tail(&self.0).unwrap_or_default();
        let reason = core::str::from_utf8(reason).unwrap_or("");
        RunHead {
            parent: RecordRef { slot, serial },
            number,
            cause,
            beside: byte & BESIDE != 0,
            retry_of,
            own_payload,
            reason,
        }
    }
}

/// The variable part of a child run's body: its recorded payload and its reason.
fn run_tail(body: &[u8]) -> Result<(Option<&[u8]>, &[u8]), DecodeError> {
    let mut from = Cursor::new(body);
    let is_recorded = from.take(RUN_HEAD)?[CAUSE] & RECORDED != 0;
    let payload = if is_recorded { Some(from.bytes()?) } else { None };
    Ok((payload, from.take(from.remaining())?))
}

/// What a child run's body says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunHead<'a> {
    pub(crate) parent: RecordRef,
    pub(crate) number: RunNumber,
    pub(crate) cause: RunCause,
    /// It neither waits for the task's other runs nor keeps them waiting.
    pub(crate) beside: bool,
    pub(crate) retry_of: Option<RunNumber>,
    /// The payload that a manual run was given, empty if none. `None` for scheduled runs, and for manual
    /// runs made at level 1.
    pub(crate) own_payload: Option<&'a [u8]>,
    pub(crate) reason: &'a str,
}
