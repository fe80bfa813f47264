//! The runtime state of a run's conditions: its dependencies, its alarm and its checkpoint. A plain
//! run has none.
//!
//! This state is stored beside the record and changes without touching it, so it causes no history
//! writes.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RecordRef, Serial, Slot};
use crate::limits;
use crate::spec::{Fate, Handed};
use crate::time::Timestamp;

/// The dependencies, alarm and checkpoint of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Course {
    pub(crate) head: Head,
    /// The upstream tasks, then the steps. Each is a separate digest row, so changing one of 1,000
    /// rehashes only that one.
    parts: Vec<Part>,
    /// The total size of the dependencies' results. Derived.
    handed: usize,
}

/// The fields of a run's conditions other than its dependencies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    /// When the run is checked next. An early alarm is harmless (P17.1).
    pub(crate) alarm: Option<Timestamp>,
    /// The start of the period that `queue_timeout` measures.
    pub(crate) since: Option<Timestamp>,
    /// Whether the `late` event was already handled.
    pub(crate) told_late: bool,
    /// How many of the dependencies are upstream tasks.
    pub(crate) upstreams: u16,
    /// Whether the run is still held for its upstream tasks.
    pub(crate) waits: bool,
    /// Why the run finished, if no attempt explains it.
    pub(crate) why: Option<Why>,
    /// The checkpoint that an attempt saved for the next one.
    pub(crate) saved: Bytes,
}

/// The condition that finished a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    QueueTimeout,
    Deadline,
    OutcomeUnknown,
    Upstream,
    NotNeeded,
}

/// An upstream task or workflow step that a run waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The step's name or the upstream task's id.
    pub(crate) name: Box<str>,
    /// The task to wait for, or `None` for a step that has not started.
    pub(crate) task: Option<RecordRef>,
    /// The outcome and result, once the task has finished.
    pub(crate) end: Option<Handed>,
    /// A short reason for the outcome.
    pub(crate) reason: Box<str>,
}

/// The conditions of all runs, indexed by slot, by alarm and by awaited task.
#[derive(Debug, Default)]
pub(crate) struct Courses {
    by_slot: BTreeMap<u32, Box<Course>>,
    /// Ordered by time, serial and slot. Derived.
    alarms: BTreeSet<(Timestamp, Serial, u32)>,
    /// For each awaited task's serial, the slot and dependency index of each waiting run. Derived.
    awaited: BTreeMap<Serial, BTreeSet<(u32, usize)>>,
    /// The total size of all results. Derived.
    handed: usize,
}

impl Why {
    const ALL: [Self; 5] =
        [Self::QueueTimeout, Self::Deadline, Self::OutcomeUnknown, Self::Upstream, Self::NotNeeded];

    /// The reason for a run or step that gets this outcome without running.
    pub(crate) const fn of(fate: Fate) -> Self {
        if matches!(fate, Fate::NotNeeded) { Self::NotNeeded } else { Self::Upstream }
    }

    /// The public reason code, as listed in docs/reference/task.md.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::QueueTimeout => "queue_timeout",
            Self::Deadline => "deadline",
            Self::OutcomeUnknown => "outcome_unknown",
            Self::Upstream => "upstream",
            Self::NotNeeded => "not_needed",
        }
    }
}

impl Course {
    pub(crate) fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The total size, and the part of it that is results.
    pub(crate) const fn bytes(&self) -> (u64, u64) {
        const PART: usize = 256;
        let all = self.parts.len() * PART + self.head.saved.len() + self.handed;
        (all as u64, self.handed as u64)
    }

    pub(crate) fn upstreams(&self) -> &[Part] {
        self.parts.get(..self.head.upstreams.into()).unwrap_or(&self.parts)
    }

    /// The steps, which exist once the workflow has started.
    pub(crate) fn steps(&self) -> &[Part] {
        &self.parts[self.upstreams().len()..]
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.head.put(out);
        out.put_list(&self.parts, |out, part| part.put(out));
    }

    /// Reads what [`Self::put`] wrote.
    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(Head, Vec<Part>), DecodeError> {
        Ok((Head::read(from)?, from.list(limits::UPSTREAMS_MAX + limits::STEPS_MAX, Part::read)?))
    }
}

impl Head {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_option(self.alarm, Vec::put_time);
        out.put_option(self.since, Vec::put_time);
        out.put_flag(self.told_late);
        out.put_u16(self.upstreams);
        out.put_flag(self.waits);
        out.put_option(self.why.map(|why| why as u8), Vec::put_u8);
        out.put_bytes(&self.saved);
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            alarm: from.option(Cursor::time)?,
            since: from.option(Cursor::time)?,
            told_late: from.flag()?,
            upstreams: from.u16()?,
            waits: from.flag()?,
            why: from.option(|from| from.one_of("a reason", &Why::ALL))?,
            saved: Bytes::copy_from_slice(from.bytes()?),
        })
    }
}

impl Part {
    /// A dependency that has neither started nor finished.
    pub(crate) fn named(name: &str) -> Self {
        Self { name: name.into(), task: None, end: None, reason: Box::default() }
    }

    pub(crate) fn fate(&self) -> Option<Fate> {
        self.end.as_ref().map(|end| end.fate)
    }

    /// The task, as long as it is unfinished.
    pub(crate) fn awaits(&self) -> Option<RecordRef> {
        self.task.filter(|_| self.end.is_none())
    }

    fn bytes(&self) -> usize {
        self.end.as_ref().map_or(0, Handed::bytes)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_text(&self.name);
        out.put_option(self.task, |out, task| {
            out.put_u32(task.slot.0);
            out.put_u64(task.serial.0);
        });
        out.put_option(self.end.as_ref(), Handed::put);
        out.put_text(&self.reason);
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: from.text()?.into(),
            task: from.option(|from| {
                Ok(RecordRef { slot: Slot(from.u32()?), serial: Serial(from.u64()?) })
            })?,
            end: from.option(Handed::read)?,
            reason: from.text()?.into(),
        })
    }
}

impl Courses {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_slot.is_empty()
    }

    pub(crate) fn at(&self, slot: u32) -> Option<&Course> {
        self.by_slot.get(&slot).map(Box::as_ref)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, &Course)> {
        self.by_slot.iter().map(|(slot, course)| (*slot, &**course))
    }

    /// The earliest alarm and the slot of its run.
    pub(crate) fn first_alarm(&self) -> Option<(Timestamp, u32)> {
        self.alarms.first().map(|&(at, _, slot)| (at, slot))
    }

    /// The slot and dependency index of each run that waits for this task.
    pub(crate) fn awaiting(&self, task: Serial) -> Option<&BTreeSet<(u32, usize)>> {
        self.awaited.get(&task)
    }

    /// How many more bytes of results a run may hold (P18.4).
    pub(crate) fn room(&self, slot: u32) -> usize {
        let own = self.at(slot).map_or(0, |course| course.handed);
        let all = limits::HANDED_ALL_BYTES_MAX.saturating_sub(self.handed);
        limits::HANDED_OF_RUN_BYTES_MAX.saturating_sub(own).min(all)
    }

    /// Replaces the head of a run's conditions, which are created on first use.
    pub(crate) fn set_head(&mut self, run: RecordRef, head: Head) {
        let course = self.by_slot.entry(run.slot.0).or_default();
        if let Some(at) = course.head.alarm {
            self.alarms.remove(&(at, run.serial, run.slot.0));
        }
        self.alarms.extend(head.alarm.map(|at| (at, run.serial, run.slot.0)));
        course.head = head;
    }

    /// Replaces the dependency at index `place`, or appends it.
    pub(crate) fn set_part(&mut self, slot: u32, place: usize, part: Part) {
        self.forget_part(slot, place);
        let Some(course) = self.by_slot.get_mut(&slot) else { return };
        course.handed += part.bytes();
        self.handed += part.bytes();
        if let Some(task) = part.awaits() {
            self.awaited.entry(task.serial).or_default().insert((slot, place));
        }
        match course.parts.get_mut(place) {
            Some(held) => *held = part,
            None => course.parts.push(part),
        }
    }

    pub(crate) fn remove(&mut self, run: RecordRef) {
        let slot = run.slot.0;
        for place in 0..self.at(slot).map_or(0, |course| course.parts.len()) {
            self.forget_part(slot, place);
        }
        if let Some(at) = self.by_slot.remove(&slot).and_then(|gone| gone.head.alarm) {
            self.alarms.remove(&(at, run.serial, slot));
        }
    }

    /// Removes a dependency from the derived indexes and totals.
    fn forget_part(&mut self, slot: u32, place: usize) {
        let Some(course) = self.by_slot.get_mut(&slot) else { return };
        let Some(part) = course.parts.get(place) else { return };
        course.handed -= part.bytes();
        self.handed -= part.bytes();
        if let Some(task) = part.awaits()
            && let Some(runs) = self.awaited.get_mut(&task.serial)
            && runs.remove(&(slot, place))
            && runs.is_empty()
        {
            self.awaited.remove(&task.serial);
        }
    }

    /// Whether the derived indexes and totals match the rows, for the consistency check.
    pub(crate) fn is_counted_right(&self) -> bool {
        let parts = || self.by_slot.values().flat_map(|course| &course.parts);
        self.alarms.len() == self.all().filter(|(_, it)| it.head.alarm.is_some()).count()
            && self.awaited.values().map(BTreeSet::len).sum::<usize>()
                == parts().filter_map(Part::awaits).count()
            && self.handed == parts().map(Part::bytes).sum::<usize>()
    }
}
