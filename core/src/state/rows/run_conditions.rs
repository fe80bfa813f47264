//! The runtime state of a run's conditions: its dependencies, alarm, checkpoint and journal. A plain
//! run has none. It changes without touching the record, so it causes no history writes.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use super::durable::{Journal, put_reference, read_reference};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{RecordRef, Serial, Slot};
use crate::limits;
use crate::spec::{ReasonCode, UpstreamOutcome, UpstreamResult};
use crate::time::Timestamp;

/// The dependencies, alarm, checkpoint and journal of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunConditions {
    pub(crate) head: ConditionsHead,
    /// The upstream tasks, then the steps. Each is a separate digest row, so changing one of 1,000
    /// rehashes only that one.
    dependencies: Vec<Dependency>,
    /// The total size of the dependencies' results. Derived.
    result_bytes: usize,
    /// Only a durable run has one, from its first write, event or retry. Level 3.
    journal: Option<Box<Journal>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConditionsHead {
    /// When the run is checked next. An early alarm is harmless (P17.1).
    pub(crate) alarm: Option<Timestamp>,
    /// The start of the period that `queue_timeout` measures.
    pub(crate) queued_since: Option<Timestamp>,
    /// Whether the `late` event was already handled.
    pub(crate) late_notified: bool,
    /// How many of the dependencies are upstream tasks.
    pub(crate) upstreams: u16,
    /// Whether the run is still held for its upstream tasks.
    pub(crate) waits: bool,
    /// Why the run finished, if no attempt explains it.
    pub(crate) finish_reason: Option<FinishReason>,
    /// The checkpoint that an attempt saved for the next one.
    pub(crate) checkpoint: Bytes,
    /// How many attempts have used up one of the `lost_retries`. Level 3.
    pub(crate) lost: u16,
    /// Whether the run's key has taken it out of its ready queue since its last attempt. Level 3.
    pub(crate) was_demoted: bool,
    /// Set for an unfinished child or compensation. Level 3.
    pub(crate) parent: Option<Box<ParentLink>>,
    /// The names of the run's compensations that have not succeeded, for its reason. Level 3.
    pub(crate) failed_undos: Option<Box<str>>,
    /// Whether an attempt of the run has ended with an unknown outcome. Level 5.
    pub(crate) has_unknown_outcome: bool,
}

/// The durable run that waits for a task, and the name of the task's entry in its journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParentLink {
    pub(crate) run: RecordRef,
    pub(crate) name: Box<str>,
}

/// The bits of the byte that holds [`ConditionsHead::waits`].
const WAITS: u8 = 1;
const LOST_FOLLOWS: u8 = 2;
const WAS_DEMOTED: u8 = 4;
const FAMILY_FOLLOWS: u8 = 8;
const HAS_UNKNOWN_OUTCOME: u8 = 16;

/// The condition that finished a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinishReason {
    QueueTimeout,
    Deadline,
    OutcomeUnknown,
    Upstream,
    NotNeeded,
}

/// An upstream task or workflow step that a run waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dependency {
    /// The step's name or the upstream task's id.
    pub(crate) name: Box<str>,
    /// The task to wait for. `None` for an unstarted step, or for an archived upstream task.
    pub(crate) task: Option<RecordRef>,
    /// The outcome and result, once the task has finished.
    pub(crate) outcome: Option<UpstreamResult>,
    pub(crate) reason: Box<str>,
}

/// The conditions of all runs, indexed by slot, by alarm and by awaited task.
#[derive(Debug, Default)]
pub(crate) struct RunConditionsTable {
    by_slot: BTreeMap<Slot, Box<RunConditions>>,
    /// One bit for each slot of `by_slot`, so that a plain run does not search a million sleeping
    /// ones. Derived.
    present: Vec<u64>,
    /// Ordered by time, serial and slot. Derived.
    alarms: BTreeSet<(Timestamp, Serial, Slot)>,
    /// For each awaited task's serial, the slot and dependency index of each waiting run. Derived.
    awaited: BTreeMap<Serial, BTreeSet<(Slot, usize)>>,
    /// The total size of all results. Derived.
    result_bytes: usize,
    /// The number of dependencies of all runs. Derived.
    dependencies_len: usize,
    /// The memory of all journals. Derived.
    journals_cost: u64,
    /// The part of it that is the last attempts of runs that are ending. Derived.
    kept_attempt_bytes: u64,
    /// The runs whose journals an operator should know about. Derived.
    troubled_journals: BTreeSet<Slot>,
}

impl FinishReason {
    const ALL: [Self; 5] =
        [Self::QueueTimeout, Self::Deadline, Self::OutcomeUnknown, Self::Upstream, Self::NotNeeded];

    /// The reason for a run or step that gets this outcome without running.
    pub(crate) const fn of(fate: UpstreamOutcome) -> Self {
        if matches!(fate, UpstreamOutcome::NotNeeded) { Self::NotNeeded } else { Self::Upstream }
    }

    /// The public reason code, as listed in docs/reference/task.md.
    pub(crate) const fn code(self) -> &'static str {
        let code = match self {
            Self::QueueTimeout => ReasonCode::QueueTimeout,
            Self::Deadline => ReasonCode::Deadline,
            Self::OutcomeUnknown => ReasonCode::OutcomeUnknown,
            Self::Upstream => ReasonCode::Upstream,
            Self::NotNeeded => ReasonCode::NotNeeded,
        };
        code.as_str()
    }
}

impl RunConditions {
    pub(crate) fn dependencies(&self) -> &[Dependency] {
        &self.dependencies
    }

    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.journal.as_deref()
    }

    /// The total size, and the part of it that is results.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        const PART: usize = 256;
        let all = self.dependencies.len() * PART + self.head.checkpoint.len() + self.result_bytes;
        let link = self.head.parent.as_ref().map_or(0, |it| PART + it.name.len());
        ((all + link + self.journal().map_or(0, Journal::cost)) as u64, self.result_bytes as u64)
    }

    pub(crate) fn upstreams(&self) -> &[Dependency] {
        self.dependencies.get(..self.head.upstreams.into()).unwrap_or(&self.dependencies)
    }

    /// The steps, which exist once the workflow has started.
    pub(crate) fn steps(&self) -> &[Dependency] {
        &self.dependencies[self.upstreams().len()..]
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.head.put(out);
        out.put_list(&self.dependencies, |out, dependency| dependency.put(out));
        if let Some(journal) = &self.journal {
            journal.put(out);
        }
    }

    /// Reads the part before the journal.
    pub(crate) fn read(
        from: &mut Cursor<'_>,
    ) -> Result<(ConditionsHead, Vec<Dependency>), DecodeError> {
        Ok((
            ConditionsHead::read(from)?,
            from.list(limits::UPSTREAMS_MAX + limits::STEPS_MAX, Dependency::read)?,
        ))
    }
}

impl ConditionsHead {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_option(self.alarm, Vec::put_time);
        out.put_option(self.queued_since, Vec::put_time);
        out.put_flag(self.late_notified);
        out.put_u16(self.upstreams);
        let has_family = self.parent.is_some() || self.failed_undos.is_some();
        out.put_u8(
            if self.waits { WAITS } else { 0 }
                | if self.lost > 0 { LOST_FOLLOWS } else { 0 }
                | if self.was_demoted { WAS_DEMOTED } else { 0 }
                | if has_family { FAMILY_FOLLOWS } else { 0 }
                | if self.has_unknown_outcome { HAS_UNKNOWN_OUTCOME } else { 0 },
        );
        if self.lost > 0 {
            out.put_u16(self.lost);
        }
        if has_family {
            out.put_option(self.parent.as_deref(), |out, link| {
                put_reference(out, link.run);
                out.put_text(&link.name);
            });
            out.put_option(self.failed_undos.as_deref(), Vec::put_text);
        }
        out.put_option(self.finish_reason.map(|reason| reason as u8), Vec::put_u8);
        out.put_bytes(&self.checkpoint);
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (alarm, queued_since) = (from.option(Cursor::time)?, from.option(Cursor::time)?);
        let (late_notified, upstreams, bits) = (from.flag()?, from.u16()?, from.u8()?);
        let lost = if bits & LOST_FOLLOWS == 0 { 0 } else { from.u16()? };
        let others = WAITS | WAS_DEMOTED | FAMILY_FOLLOWS | HAS_UNKNOWN_OUTCOME;
        if bits & !others != if lost > 0 { LOST_FOLLOWS } else { 0 } {
            return Err(DecodeError::Range("a count of lost attempts"));
        }
        let (mut parent, mut failed_undos) = (None, None);
        if bits & FAMILY_FOLLOWS != 0 {
            parent = from.option(|from| {
                Ok(Box::new(ParentLink { run: read_reference(from)?, name: from.text()?.into() }))
            })?;
            failed_undos = from.option(Cursor::text)?.map(Into::into);
            if parent.is_none() && failed_undos.is_none() {
                return Err(DecodeError::Range("a link to a parent"));
            }
        }
        Ok(Self {
            parent,
            failed_undos,
            alarm,
            queued_since,
            late_notified,
            upstreams,
            waits: bits & WAITS != 0,
            lost,
            was_demoted: bits & WAS_DEMOTED != 0,
            has_unknown_outcome: bits & HAS_UNKNOWN_OUTCOME != 0,
            finish_reason: from.option(|from| from.one_of("a reason", &FinishReason::ALL))?,
            checkpoint: Bytes::copy_from_slice(from.bytes()?),
        })
    }
}

impl Dependency {
    /// A dependency that has neither started nor finished.
    pub(crate) fn named(name: &str) -> Self {
        Self { name: name.into(), task: None, outcome: None, reason: Box::default() }
    }

    pub(crate) fn fate(&self) -> Option<UpstreamOutcome> {
        self.outcome.as_ref().map(|end| end.outcome)
    }

    /// The task, as long as it is unfinished.
    pub(crate) fn awaits(&self) -> Option<RecordRef> {
        self.task.filter(|_| self.outcome.is_none())
    }

    fn bytes(&self) -> usize {
        self.outcome.as_ref().map_or(0, UpstreamResult::bytes)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_text(&self.name);
        out.put_option(self.task, put_reference);
        out.put_option(self.outcome.as_ref(), UpstreamResult::put);
        out.put_text(&self.reason);
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: from.text()?.into(),
            task: from.option(read_reference)?,
            outcome: from.option(UpstreamResult::read)?,
            reason: from.text()?.into(),
        })
    }
}

impl RunConditionsTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_slot.is_empty()
    }

    pub(crate) fn get(&self, slot: Slot) -> Option<&RunConditions> {
        let (word, bit) = bit_of(slot);
        self.present.get(word).filter(|bits| *bits & bit != 0)?;
        self.by_slot.get(&slot).map(Box::as_ref)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (Slot, &RunConditions)> {
        self.by_slot.iter().map(|(slot, conditions)| (*slot, &**conditions))
    }

    /// The earliest alarm and the slot of its run.
    pub(crate) fn first_alarm(&self) -> Option<(Timestamp, Slot)> {
        self.alarms.first().map(|&(at, _, slot)| (at, slot))
    }

    /// The slot and dependency index of each run that waits for this task.
    pub(crate) fn dependents(&self, task: Serial) -> Option<&BTreeSet<(Slot, usize)>> {
        self.awaited.get(&task)
    }

    /// How many more bytes of results a run may hold (P18.4).
    pub(crate) fn result_capacity(&self, slot: Slot) -> usize {
        let own = self.get(slot).map_or(0, |conditions| conditions.result_bytes);
        let all = limits::UPSTREAM_BYTES_TOTAL_MAX.saturating_sub(self.result_bytes);
        limits::UPSTREAM_BYTES_PER_RUN_MAX.saturating_sub(own).min(all)
    }

    pub(crate) const fn dependencies_len(&self) -> usize {
        self.dependencies_len
    }

    pub(crate) const fn journals_cost(&self) -> u64 {
        self.journals_cost
    }

    pub(crate) const fn kept_attempt_bytes(&self) -> u64 {
        self.kept_attempt_bytes
    }

    pub(crate) fn troubled_journals(&self) -> impl Iterator<Item = Slot> {
        self.troubled_journals.iter().copied()
    }

    /// Changes the journal of a run that has conditions. The journal is created on first use.
    pub(crate) fn edit_journal<T>(
        &mut self,
        slot: Slot,
        change: impl FnOnce(&mut Journal) -> T,
    ) -> Option<T> {
        let journal = self.by_slot.get_mut(&slot)?.journal.get_or_insert_default();
        self.journals_cost -= journal.cost() as u64;
        self.kept_attempt_bytes -= journal.attempt_bytes();
        let result = change(journal);
        self.kept_attempt_bytes += journal.attempt_bytes();
        self.journals_cost += journal.cost() as u64;
        match journal.is_troubled() {
            true => self.troubled_journals.insert(slot),
            false => self.troubled_journals.remove(&slot),
        };
        Some(result)
    }

    /// Replaces the head of a run's conditions, which are created on first use.
    pub(crate) fn set_head(&mut self, run: RecordRef, head: ConditionsHead) {
        let (word, bit) = bit_of(run.slot);
        self.present.resize(self.present.len().max(word + 1), 0);
        self.present[word] |= bit;
        let conditions = self.by_slot.entry(run.slot).or_default();
        if let Some(at) = conditions.head.alarm {
            self.alarms.remove(&(at, run.serial, run.slot));
        }
        self.alarms.extend(head.alarm.map(|at| (at, run.serial, run.slot)));
        conditions.head = head;
    }

    /// Replaces the dependency at `index`, or appends it.
    pub(crate) fn set_dependency(&mut self, slot: Slot, index: usize, dependency: Dependency) {
        self.unindex_dependency(slot, index);
        let Some(conditions) = self.by_slot.get_mut(&slot) else { return };
        conditions.result_bytes += dependency.bytes();
        self.result_bytes += dependency.bytes();
        if let Some(task) = dependency.awaits() {
            self.awaited.entry(task.serial).or_default().insert((slot, index));
        }
        match conditions.dependencies.get_mut(index) {
            Some(stored) => *stored = dependency,
            None => {
                conditions.dependencies.push(dependency);
                self.dependencies_len += 1;
            }
        }
    }

    pub(crate) fn remove(&mut self, run: RecordRef) {
        let slot = run.slot;
        for index in 0..self.get(slot).map_or(0, |conditions| conditions.dependencies.len()) {
            self.unindex_dependency(slot, index);
        }
        let Some(removed) = self.by_slot.remove(&slot) else { return };
        self.dependencies_len -= removed.dependencies.len();
        let (word, bit) = bit_of(slot);
        self.present[word] &= !bit;
        if let Some(at) = removed.head.alarm {
            self.alarms.remove(&(at, run.serial, slot));
        }
        if let Some(journal) = removed.journal {
            self.journals_cost -= journal.cost() as u64;
            self.kept_attempt_bytes -= journal.attempt_bytes();
            self.troubled_journals.remove(&slot);
        }
    }

    /// Removes a dependency from the derived indexes and totals.
    fn unindex_dependency(&mut self, slot: Slot, index: usize) {
        let Some(conditions) = self.by_slot.get_mut(&slot) else { return };
        let Some(dependency) = conditions.dependencies.get(index) else { return };
        conditions.result_bytes -= dependency.bytes();
        self.result_bytes -= dependency.bytes();
        if let Some(task) = dependency.awaits()
            && let Some(runs) = self.awaited.get_mut(&task.serial)
            && runs.remove(&(slot, index))
            && runs.is_empty()
        {
            self.awaited.remove(&task.serial);
        }
    }

    /// Whether the derived indexes and totals match the rows, for the consistency check.
    pub(crate) fn is_consistent(&self) -> bool {
        let parts = || self.by_slot.values().flat_map(|conditions| &conditions.dependencies);
        let journals = || self.all().filter_map(|(slot, it)| Some((slot, it.journal()?)));
        let troubled = journals().filter(|(_, it)| it.is_troubled()).map(|(slot, _)| slot);
        self.alarms.len() == self.all().filter(|(_, it)| it.head.alarm.is_some()).count()
            && self.awaited.values().map(BTreeSet::len).sum::<usize>()
                == parts().filter_map(Dependency::awaits).count()
            && self.dependencies_len == parts().count()
            && self.result_bytes == parts().map(Dependency::bytes).sum::<usize>()
            && self.all().all(|(slot, _)| self.get(slot).is_some())
            && journals().all(|(_, journal)| journal.is_consistent())
            && self.journals_cost == journals().map(|(_, it)| it.cost() as u64).sum::<u64>()
            && self.kept_attempt_bytes == journals().map(|(_, it)| it.attempt_bytes()).sum::<u64>()
            && troubled.eq(self.troubled_journals())
    }
}

/// The word and the bit of a slot in a bit set.
const fn bit_of(slot: Slot) -> (usize, u64) {
    (slot.0 as usize / 64, 1 << (slot.0 % 64))
}
