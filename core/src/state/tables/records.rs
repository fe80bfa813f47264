//! The tasks and runs in memory, with their profiles, side rows and timers. This module reads them,
//! and `editor` changes them.
//!
//! A record's hash is subtracted from the digest at its first change in an entry, which *touches*
//! it, and is added back at the end of the entry. It is hashed twice however often it changes.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::cursor::Put;
use crate::id::{IndexKey, RecordRef, Serial, Slot};
use crate::invariant::Assume;
use crate::seeded_bugs::Bug;
use crate::spec::{Debounce, work};
use crate::state::digest::{Digest, Sign, seed};
use crate::state::index::keys::{KeyId, KeyedRun};
use crate::state::index::profiles::{InternedProfile, Profiles};
use crate::state::index::queues::ClassId;
use crate::state::index::slab::Slab;
use crate::state::index::timers::TimerHeap;
use crate::state::rows::claims::key_hash;
use crate::state::rows::codec::{self, SideRows};
use crate::state::rows::extras::{AllExtras, TaskExtras};
use crate::state::rows::record::{Record, flag};
use crate::state::rows::run_conditions::{RunConditions, RunConditionsTable};
use crate::state::rows::schedules::{RunSeries, Schedules};
use crate::state::rows::tags::kind;

#[derive(Debug)]
pub(crate) struct Records {
    pub(super) slab: Slab,
    pub(super) profiles: Profiles,
    pub(super) schedules: Schedules,
    pub(super) extras: AllExtras,
    pub(super) conditions: RunConditionsTable,
    /// Waiting runs by due time. Derived.
    pub(super) timers: TimerHeap,
    /// The hash of the unique key, the serial and the slot of each unfinished task with one,
    /// and the hash of its command. Derived.
    unique: BTreeMap<(u64, Serial, Slot), Option<u64>>,
    seed: u64,
    pub(super) digest: Digest,
    /// The slots that the current entry has touched. Empty between entries.
    pub(super) touched: Vec<Slot>,
    pub(super) totals: RecordTotals,
}

/// Counts and sizes of the records in memory. Derived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordTotals {
    /// The number of unfinished tasks, not counting child runs.
    pub(crate) live_tasks: u64,
    /// The number of finished tasks and runs.
    pub(crate) finished: u64,
    /// The size of the bodies of the finished records.
    pub(crate) finished_bytes: u64,
    /// The size of all bodies and retained payloads.
    pub(crate) bytes: u64,
}

impl RecordTotals {
    /// Counts a record as finished or unfinished.
    pub(crate) fn count_phase(&mut self, sign: Sign, record: &Record) {
        if record.is_done() {
            sign.apply(&mut self.finished, 1);
            sign.apply(&mut self.finished_bytes, record.body.bytes().len() as u64);
        } else if !record.has(flag::RUN) {
            sign.apply(&mut self.live_tasks, 1);
        }
    }
}

impl Records {
    pub(crate) fn new(key: IndexKey) -> Self {
        let (slab, schedules, extras, conditions, timers, touched, totals) = Default::default();
        Self {
            slab,
            profiles: Profiles::new(seed(key)),
            schedules,
            extras,
            conditions,
            timers,
            unique: BTreeMap::new(),
            seed: seed(key),
            digest: Digest::new(key),
            touched,
            totals,
        }
    }

    /// The record in a slot that may be empty.
    pub(crate) fn get(&self, slot: Slot) -> Option<&Record> {
        self.slab.get(slot)
    }

    /// The record in a slot that cannot be empty. `None` is reported as a broken invariant.
    #[inline]
    #[track_caller]
    pub(crate) fn require(&self, slot: Slot) -> Option<&Record> {
        self.slab.get(slot).assume("the slot holds a record")
    }

    /// A profile that a record or the current entry holds. `None` is reported like a missing
    /// record.
    #[inline]
    #[track_caller]
    pub(crate) fn profile(&self, number: u32) -> Option<&InternedProfile> {
        self.profiles.get(number).assume("the profile is interned")
    }

    pub(crate) fn series(&self, slot: Slot) -> Option<&RunSeries> {
        self.schedules.get(slot)
    }

    /// The profile of the record in a slot that cannot be empty.
    #[inline]
    #[track_caller]
    pub(crate) fn profile_at(&self, slot: Slot) -> Option<&InternedProfile> {
        self.profile(self.require(slot)?.profile)
    }

    /// Whether no record has conditions or steps, so that `apply` can skip them.
    pub(crate) fn are_plain(&self) -> bool {
        self.profiles.are_plain() && self.conditions.is_empty()
    }

    /// The series of a task that must have child runs. `None` is reported like a missing record.
    #[track_caller]
    pub(crate) fn require_series(&self, slot: Slot) -> Option<&RunSeries> {
        self.series(slot).assume("the task has a series")
    }

    pub(crate) fn extras(&self, slot: Slot) -> Option<&TaskExtras> {
        self.extras.get(&slot).map(Box::as_ref)
    }

    pub(crate) fn conditions(&self, slot: Slot) -> Option<&RunConditions> {
        self.conditions.get(slot)
    }

    pub(crate) const fn slab(&self) -> &Slab {
        &self.slab
    }

    pub(crate) const fn profiles(&self) -> &Profiles {
        &self.profiles
    }

    pub(crate) const fn schedules(&self) -> &Schedules {
        &self.schedules
    }

    pub(crate) const fn all_extras(&self) -> &AllExtras {
        &self.extras
    }

    pub(crate) const fn all_conditions(&self) -> &RunConditionsTable {
        &self.conditions
    }

    pub(crate) const fn timers(&self) -> &TimerHeap {
        &self.timers
    }

    pub(crate) const fn totals(&self) -> RecordTotals {
        self.totals
    }

    pub(crate) fn touched(&self) -> &[Slot] {
        &self.touched
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.digest.sum()
    }

    /// The hash by which a row refers to a retained payload.
    pub(crate) fn payload_hash(&self, payload: &[u8]) -> u128 {
        self.digest.content(payload)
    }

    /// The slot for a new record, or `None` if no slot number is left.
    pub(crate) fn vacant_slot(&mut self) -> Option<Slot> {
        self.slab.vacant()
    }

    /// Adds a child run to the derived fields of its task's series. Returns `None` if there is
    /// none.
    pub(crate) fn link_run(&mut self, slot: Slot) -> Option<()> {
        let run = self.slab.get(slot)?;
        let head = run.body.run_head();
        self.slab.get(head.parent.slot).filter(|task| task.serial == head.parent.serial.0)?;
        let series = self.schedules.get_mut(head.parent.slot)?;
        series.children += 1;
        if head.own_payload.is_some() {
            series.recorded.insert(head.number.0, slot);
        }
        if !run.is_done() {
            series.add_live(head.number.0, slot, head.cause);
        }
        self.schedules.reindex(head.parent.slot);
        Some(())
    }

    /// Adds the touched records back to the digest, at the end of an entry.
    pub(crate) fn rehash_touched(&mut self) {
        while let Some(slot) = self.touched.pop() {
            if let Some(record) = self.slab.get_mut(slot).filter(|it| it.has(flag::TOUCHED)) {
                record.flags &= !flag::TOUCHED;
                self.count_row(Sign::Add, slot);
            }
        }
    }

    /// Adds or subtracts a record's row, which includes its profile, series and extras.
    pub(super) fn count_row(&mut self, sign: Sign, slot: Slot) {
        let Self { slab, profiles, schedules, extras, digest, .. } = self;
        if let Some(record) = slab.get(slot) {
            count_row(digest, sign, slot, record, SideTables { profiles, schedules, extras });
        }
    }

    /// Adds all rows of a record to another digest.
    pub(crate) fn add_rows_to(&self, digest: &mut Digest, slot: Slot, record: &Record) {
        let Self { profiles, schedules, extras, .. } = self;
        count_row(digest, Sign::Add, slot, record, SideTables { profiles, schedules, extras });
        digest.body(Sign::Add, slot, record);
        if let Some(conditions) = self.conditions(slot) {
            digest.run_conditions(Sign::Add, slot, conditions);
        }
    }

    pub(crate) fn dismantle(&mut self, pages: usize) -> bool {
        self.slab.dismantle(pages)
    }

    #[track_caller]
    pub(crate) fn reference(&self, slot: Slot) -> RecordRef {
        let none = RecordRef { slot: Slot::NONE, serial: Serial(0) };
        self.require(slot).map_or(none, |record| record.reference(slot))
    }

    /// The task of a child run, or `None` if `slot` holds a task.
    pub(crate) fn parent_of(&self, slot: Slot) -> Option<RecordRef> {
        let record = self.get(slot)?;
        record.has(flag::RUN).then(|| record.body.run_head().parent)
    }

    pub(crate) fn class_at(&self, slot: Slot) -> Option<ClassId> {
        self.profile_at(slot).map(|held| held.class)
    }

    /// The revision of a task's spec, which starts at 1 and increases with each edit.
    pub(crate) fn revision(&self, slot: Slot) -> u32 {
        match self.series(slot) {
            Some(schedule) => schedule.revision,
            None => 1 + self.extras(slot).map_or(0, |extras| extras.edits),
        }
    }

    pub(crate) fn debounce_of(&self, slot: Slot) -> Option<(KeyId, Debounce)> {
        let record = self.get(slot)?;
        let interned = self.profile(record.profile)?;
        let (key, debounce) = (interned.key?, interned.profile.debounce?);
        (!record.has(flag::RUN | flag::RECURRING)).then_some((key, debounce))
    }

    /// The hash of the unique key of the task in `slot`, if it has one.
    pub(crate) fn unique_key_at(&self, slot: Slot) -> Option<u64> {
        let task = self.get(slot).filter(|it| !it.has(flag::RUN))?;
        let interned = self.profile(task.profile).filter(|it| !it.plain)?;
        key_hash(self.seed, task.body.id(), &interned.profile)
    }

    /// The unfinished tasks with this unique key, oldest first. Only a restore can leave several.
    pub(crate) fn unique_holders(&self, key: u64) -> impl Iterator<Item = Slot> + '_ {
        let all = (key, Serial(0), Slot(0))..=(key, Serial(u64::MAX), Slot::NONE);
        self.unique.range(all).map(|((_, _, slot), _)| *slot)
    }

    /// The hash of the command of a task with a unique key. The index has that of an unfinished
    /// task, so that a small submit cannot make a node parse 1 MiB.
    pub(crate) fn unique_command(&self, slot: Slot) -> Option<u64> {
        let entry = (self.unique_key_at(slot)?, Serial(self.get(slot)?.serial), slot);
        self.unique.get(&entry).copied().unwrap_or_else(|| self.command_hash(slot))
    }

    fn command_hash(&self, slot: Slot) -> Option<u64> {
        work::command_hash(&self.profile_at(slot)?.profile.kind, self.payload_of(slot))
    }

    pub(crate) fn unique_len(&self) -> usize {
        self.unique.len()
    }

    /// Updates the index of unique keys for a record that is new or edited, has finished or runs
    /// again.
    #[inline]
    pub(super) fn index_unique(&mut self, slot: Slot) {
        if !self.profiles.are_plain()
            && let Some((key, task)) = self.unique_key_at(slot).zip(self.get(slot))
        {
            let entry = (key, Serial(task.serial), slot);
            match task.is_done() {
                true => self.unique.remove(&entry),
                false => self.unique.insert(entry, self.command_hash(slot)),
            };
        }
    }

    /// The run's entry in the key index, or `None` if it has no concurrency key.
    pub(crate) fn keyed_run(&self, slot: Slot) -> Option<KeyedRun> {
        let record = self.get(slot)?;
        let interned = self.profile(record.profile)?;
        let (key, class, priority) = (interned.key?, interned.class, record.priority);
        let is_debounced = self.debounce_of(slot).is_some();
        Some(KeyedRun { key, class, priority, serial: record.serial, slot, is_debounced })
    }

    /// The slots of a task's unfinished runs. A one-off task is its own run.
    pub(crate) fn unfinished_slots(&self, slot: Slot) -> Vec<Slot> {
        match self.series(slot) {
            Some(schedule) => schedule.live.values().copied().collect(),
            None => alloc::vec![slot],
        }
    }

    /// The payload that a run uses. Upholds S33: a started run keeps its payload.
    pub(in crate::state) fn payload_of(&self, slot: Slot) -> &[u8] {
        let Some(run) = self.require(slot) else { return &[] };
        if !run.has(flag::RUN) {
            return run.body.payload();
        }
        let head = run.body.run_head();
        let kept = self.extras(head.parent.slot).and_then(|own| own.retained_for(head.number.0));
        let kept = kept.filter(|_| !Bug::EditChangesStartedRun.is_on());
        kept.or_else(|| Some(self.require(head.parent.slot)?.body.payload())).unwrap_or_default()
    }
}

/// The tables that hold parts of a record's row, borrowed apart from the digest.
struct SideTables<'a> {
    profiles: &'a Profiles,
    schedules: &'a Schedules,
    extras: &'a AllExtras,
}

fn count_row(
    digest: &mut Digest,
    sign: Sign,
    slot: Slot,
    record: &Record,
    SideTables { profiles, schedules, extras }: SideTables<'_>,
) {
    let profile = profiles.get(record.profile).assume("a record's profile is interned");
    let side_rows = match record.has(flag::RECURRING | flag::EXTRAS) {
        true => {
            SideRows { series: schedules.get(slot), extras: extras.get(&slot).map(Box::as_ref) }
        }
        false => SideRows::default(),
    };
    digest.row(sign, kind::RECORD, |out| {
        out.put_u128(profile.map_or(0, |interned| interned.hash));
        codec::put_record(out, slot, record, side_rows);
    });
}
