//! The record, the in-memory form of a task or of a child run. A one-off task's record is also its
//! only run, while a schedule has a child record for each run.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::tags;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RecordRef, RunNumber, Serial, Slot};
use crate::spec::TraceContext;
use crate::state::view::{RunCause, RunView, TaskStatus};
use crate::time::Timestamp;

/// The null value for heap positions and profile numbers.
pub(crate) const NONE: u32 = u32::MAX;

/// A task or a child run. It is kept small so that a node can hold 10 million.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The creation number, which identifies this incarnation.
    pub(crate) serial: u64,
    /// The number of its latest change (P9.1).
    pub(crate) change: u64,
    pub(crate) created_at: Timestamp,
    /// When the record last changed. For a finished record, when it finished.
    pub(crate) updated_at: Timestamp,
    /// A one-off task's start or submit time, or a run's fire time.
    pub(crate) scheduled_for: Timestamp,
    /// The fencing token of the latest attempt, or 0.
    pub(crate) last_token: u64,
    /// The variable-length fields. In a child run, they change only when the run is replaced.
    pub(crate) body: PackedBody,
    pub(crate) phase: Phase,
    /// The number of the interned profile, which is local to this node.
    pub(crate) profile: u32,
    /// The number of attempts started so far.
    pub(crate) attempts: u16,
    /// How many of the attempts used up a retry.
    pub(crate) failures: u16,
    /// From 0 to 9, where 9 runs first.
    pub(crate) priority: u8,
    /// A combination of the [`flag`] bits.
    pub(crate) flags: u8,
}

/// The bit masks for [`Record::flags`].
pub(crate) mod flag {
    /// A child run. Its body identifies the parent.
    pub(crate) const RUN: u8 = 1;
    /// A task with child runs and a series: a schedule, or a one-off task that was rerun.
    pub(crate) const RECURRING: u8 = 2;
    /// A one-off task with an explicit start time.
    pub(crate) const HAS_AT: u8 = 4;
    /// A stop was requested, so no further attempt starts (P7.6).
    pub(crate) const CANCEL: u8 = 8;
    /// The task was deleted. It may still be stopping.
    pub(crate) const DELETED: u8 = 16;
    /// The task was deleted, and another task now has its id (P8.2).
    pub(crate) const ID_RELEASED: u8 = 32;
    /// The task has an entry in the table of extras.
    pub(crate) const EXTRAS: u8 = 64;
    /// The record changed in the entry that is being applied. Never stored or set between entries.
    pub(crate) const TOUCHED: u8 = 128;
    /// The bits that are replicated.
    pub(crate) const STORED: u8 =
        RUN | RECURRING | HAS_AT | CANCEL | DELETED | ID_RELEASED | EXTRAS;
}

/// The lifecycle phase of a record. `position`, `prev` and `next` are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waits for a start time or a backoff. `position` is its index in the timer heap.
    Waiting { until: Timestamp, position: u32, backoff: bool },
    /// Waits for a worker, linked into its class's ready queue.
    Ready { sequence: u64, prev: Slot, next: Slot },
    /// Due, but not queued because of a [`Hold`].
    Held,
    /// Due, but not queued because other runs with its concurrency key are ahead.
    BehindKey,
    /// The attempt `last_token` is open.
    Running,
    /// An unfinished task with child runs.
    Scheduled,
    /// Finished, and kept until history has stored it.
    Done(TaskStatus),
}

/// Why a due run is kept out of its ready queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// The run's task is paused.
    Pause,
    /// An upstream task has not finished.
    Upstream,
    /// A durable run waits for a timer or an event.
    Journal,
    /// The overlap policy makes it wait for the run in this slot.
    Previous(Slot),
}

impl Record {
    /// A record without attempts, flags or a serial, which is created and due at `at`.
    pub(crate) const fn new(body: PackedBody, profile: u32, priority: u8, at: Timestamp) -> Self {
        Self {
            serial: 0,
            change: 0,
            created_at: at,
            updated_at: at,
            scheduled_for: at,
            last_token: 0,
            body,
            phase: Phase::Scheduled,
            profile,
            attempts: 0,
            failures: 0,
            priority,
            flags: 0,
        }
    }

    pub(crate) const fn has(&self, bits: u8) -> bool {
        self.flags & bits != 0
    }

    pub(crate) const fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done(_))
    }

    /// Whether the run is queued or waits only for its concurrency key.
    pub(crate) const fn is_runnable(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. } | Phase::BehindKey)
    }

    /// Whether the run waits for a time or is held.
    pub(crate) const fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. } | Phase::Held)
    }

    /// Whether the run is between two attempts.
    pub(crate) const fn is_retry(&self) -> bool {
        self.attempts > 0 && (self.is_waiting() || self.is_runnable())
    }

    /// The time from which the run's deadline and lateness count. A manual retry keeps the fire time of the
    /// run that it repeats, but is due when it is requested.
    pub(crate) fn due_since(&self) -> Timestamp {
        let head = self.has(flag::RUN).then(|| self.body.run_head());
        let repeats = head.is_some_and(|it| it.retry_of.is_some() && it.own_payload.is_some());
        if repeats { self.created_at } else { self.scheduled_for }
    }

    /// The time from which calendars have moved the run.
    pub(crate) fn moved_from(&self) -> Option<Timestamp> {
        self.has(flag::RUN).then(|| run_tail(&self.body.0).ok())??.moved_from
    }

    pub(crate) const fn reference(&self, slot: Slot) -> RecordRef {
        RecordRef { slot, serial: Serial(self.serial) }
    }
}

/// The variable-length fields of a record, packed into one allocation.
///
/// - A task: id length u16, name length u16 (with [`NAME_FLAGS`]), id, name, the trace context if
///   `TRACED` (length u16, text), payload.
/// - A child run: parent slot u32, parent serial u64, number u32, cause u8 (with [`CAUSE_FLAGS`]), the
///   repeated run u32 (0 for none), its own payload if [`RECORDED`] (length u32, bytes), its
///   original time if [`MOVED`], and the reason why it was skipped or, if it was loaded from
///   history, why it failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PackedBody(Box<[u8]>);

const TASK_HEAD: usize = 4;
const RUN_HEAD: usize = 21;
/// A bit of a task's name length, from level 2 on: a trace context follows the name.
const TRACED: u16 = 0x8000;
/// A bit of a task's name length, from level 5 on: the id was generated (P8.2).
const GENERATED: u16 = 0x4000;
const NAME_FLAGS: u16 = TRACED | GENERATED;
/// The offset of a run's cause byte.
const CAUSE: usize = 16;
/// A flag in the cause byte: the run is exempt from the overlap policy.
const CONCURRENT: u8 = 0x80;
/// A flag in the cause byte, from level 2 on: a manual run records its own payload, which is empty
/// if it has none. A retry needs it after the run has finished.
const RECORDED: u8 = 0x40;
/// A flag in the cause byte, from level 4 on: calendars have moved the run.
const MOVED: u8 = 0x20;
const CAUSE_FLAGS: u8 = CONCURRENT | RECORDED | MOVED;

impl PackedBody {
    /// Builds a task's body. The id and name must be within `limits::NAME_CHARS_MAX`.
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

    /// Marks a task's id as generated.
    pub(crate) fn with_generated_id(mut self) -> Self {
        if let Some([_, _, _, high]) = self.0.first_chunk_mut::<TASK_HEAD>() {
            *high |= GENERATED.to_le_bytes()[1];
        }
        self
    }

    /// Whether a task's id is marked as generated. A task that is edited or that returns from
    /// history gets a new body, so its id then counts as chosen.
    pub(crate) fn has_generated_id(&self) -> bool {
        let head = self.0.first_chunk::<TASK_HEAD>();
        head.is_some_and(|&[_, _, c, d]| u16::from_le_bytes([c, d]) & GENERATED != 0)
    }

    pub(crate) fn run(
        parent: RecordRef,
        number: RunNumber,
        RunOrigin { cause, retry_of, moved_from }: RunOrigin,
        reason: &str,
    ) -> Self {
        let mut out = Vec::with_capacity(RUN_HEAD + reason.len());
        out.put_u32(parent.slot.0);
        out.put_u64(parent.serial.0);
        out.put_u32(number.0);
        out.put_u8(cause as u8 | moved_from.map_or(0, |_| MOVED));
        out.put_u32(retry_of.map_or(0, |run| run.0));
        if let Some(from) = moved_from {
            out.put_time(from);
        }
        out.raw(reason.as_bytes());
        Self(out.into_boxed_slice())
    }

    pub(crate) fn concurrent(mut self) -> Self {
        if let Some(cause) = self.0.get_mut(CAUSE) {
            *cause |= CONCURRENT;
        }
        self
    }

    pub(crate) fn with_own_payload(self, payload: &[u8]) -> Self {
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

    /// Validates and copies a stored body.
    pub(crate) fn read(bytes: &[u8], run: bool) -> Result<Self, DecodeError> {
        let body = Self(bytes.into());
        let fits = if run {
            bytes.len() >= RUN_HEAD
                && tags::cause(bytes[CAUSE] & !CAUSE_FLAGS).is_some()
                && core::str::from_utf8(run_tail(bytes)?.reason).is_ok()
        } else {
            let mut from = Cursor::new(bytes);
            let (id, name) = (from.u16()?, from.u16()?);
            let is_traced = name & TRACED != 0;
            let id = from.take(id.into())?;
            let name = from.take((name & !NAME_FLAGS).into())?;
            !id.is_empty()
                && core::str::from_utf8(id).is_ok()
                && core::str::from_utf8(name).is_ok()
                && (!is_traced || (1..=TraceContext::BYTES_MAX).contains(&from.text()?.len()))
        };
        if fits { Ok(body) } else { Err(DecodeError::Range("a record's body")) }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn lengths(&self) -> (usize, usize) {
        match self.0.first_chunk::<TASK_HEAD>() {
            Some(&[a, b, c, d]) => {
                let name = u16::from_le_bytes([c, d]) & !NAME_FLAGS;
                (u16::from_le_bytes([a, b]).into(), name.into())
            }
            None => (0, 0),
        }
    }

    fn part(&self, from: usize, len: usize) -> &[u8] {
        self.0.get(from..from + len).unwrap_or(&[])
    }

    pub(crate) fn id(&self) -> &str {
        let (id, _) = self.lengths();
        core::str::from_utf8(self.part(TASK_HEAD, id)).unwrap_or("")
    }

    /// The task's id without the cost of UTF-8 validation.
    pub(crate) fn id_bytes(&self) -> &[u8] {
        let (id, _) = self.lengths();
        self.part(TASK_HEAD, id)
    }

    /// The task's display name, or empty if it has none.
    pub(crate) fn name(&self) -> &str {
        let (id, name) = self.lengths();
        core::str::from_utf8(self.part(TASK_HEAD + id, name)).unwrap_or("")
    }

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

    /// Decodes the body of a child run.
    pub(crate) fn run_head(&self) -> RunHead<'_> {
        let mut from = Cursor::new(&self.0);
        let slot = Slot(from.u32().unwrap_or(NONE));
        let serial = Serial(from.u64().unwrap_or(0));
        let number = RunNumber(from.u32().unwrap_or(0));
        let byte = from.u8().unwrap_or(0);
        let cause = tags::cause(byte & !CAUSE_FLAGS).unwrap_or(RunCause::Schedule);
        let retry_of = from.u32().ok().filter(|&run| run > 0).map(RunNumber);
        let RunTail { own_payload, moved_from, reason } = run_tail(&self.0).unwrap_or_default();
        let reason = core::str::from_utf8(reason).unwrap_or("");
        RunHead {
            parent: RecordRef { slot, serial },
            number,
            cause,
            concurrent: byte & CONCURRENT != 0,
            retry_of,
            moved_from,
            own_payload,
            reason,
        }
    }
}

/// The variable part of a child run's body.
#[derive(Default)]
struct RunTail<'a> {
    own_payload: Option<&'a [u8]>,
    moved_from: Option<Timestamp>,
    reason: &'a [u8],
}

fn run_tail(body: &[u8]) -> Result<RunTail<'_>, DecodeError> {
    let mut from = Cursor::new(body);
    let flags = from.take(RUN_HEAD)?[CAUSE];
    let own_payload = if flags & RECORDED != 0 { Some(from.bytes()?) } else { None };
    let moved_from = if flags & MOVED != 0 { Some(from.time()?) } else { None };
    Ok(RunTail { own_payload, moved_from, reason: from.take(from.remaining())? })
}

/// How a child run came to be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunOrigin {
    pub(crate) cause: RunCause,
    pub(crate) retry_of: Option<RunNumber>,
    pub(crate) moved_from: Option<Timestamp>,
}

impl From<&RunView> for RunOrigin {
    fn from(run: &RunView) -> Self {
        Self { cause: run.cause, retry_of: run.retry_of, moved_from: run.moved_from }
    }
}

impl RunHead<'_> {
    pub(crate) const fn origin(&self) -> RunOrigin {
        RunOrigin { cause: self.cause, retry_of: self.retry_of, moved_from: self.moved_from }
    }
}

/// The decoded body of a child run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunHead<'a> {
    pub(crate) parent: RecordRef,
    pub(crate) number: RunNumber,
    pub(crate) cause: RunCause,
    /// The run is exempt from the overlap policy: it neither waits for other runs nor blocks them.
    pub(crate) concurrent: bool,
    pub(crate) retry_of: Option<RunNumber>,
    pub(crate) moved_from: Option<Timestamp>,
    /// The payload that a manual run was given, empty if none. `None` for scheduled runs, and for manual
    /// runs made at level 1.
    pub(crate) own_payload: Option<&'a [u8]>,
    pub(crate) reason: &'a str,
}
