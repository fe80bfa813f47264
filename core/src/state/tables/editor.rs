//! The only mutable access to a record and its side rows.
//!
//! A method that changes the record's row touches it first. A method that changes its size or its
//! profile updates the totals and its namespace's usage (P12.10).

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Records, RunningSnapshot};
use crate::cursor::DecodeError;
use crate::id::Slot;
use crate::invariant::Assume;
use crate::spec::Recurrence;
use crate::state::State;
use crate::state::digest::Sign;
use crate::state::index::queues::ClassId;
use crate::state::index::ready::Classes;
use crate::state::outbox::{ChangeRef, HistoryOutbox};
use crate::state::rows::durable::Journal;
use crate::state::rows::extras::{RetainedPayload, TaskExtras};
use crate::state::rows::record::{NONE, PackedBody, Phase, Record, flag};
use crate::state::rows::run_conditions::{ConditionsHead, Dependency};
use crate::state::rows::schedules::RunSeries;
use crate::state::view::BackfillView;
use crate::time::Timestamp;

/// Changes the record in one slot.
pub(crate) struct RecordEditor<'a> {
    slot: Slot,
    at: Timestamp,
    records: &'a mut Records,
    classes: &'a mut Classes,
    outbox: &'a mut HistoryOutbox,
    walk: &'a mut RunningSnapshot,
}

/// The counts that include a run: the waiting runs of its queue, and the retries of its key.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct WaitCounts {
    is_waiting: bool,
    is_retry: bool,
}

impl WaitCounts {
    const fn of(record: &Record) -> Self {
        Self { is_waiting: record.is_waiting(), is_retry: record.is_retry() }
    }
}

impl State {
    pub(crate) const fn edit(&mut self, slot: Slot) -> RecordEditor<'_> {
        let Self { meta, records, classes, outbox, walk, .. } = self;
        RecordEditor { slot, at: meta.at, records, classes, outbox, walk }
    }

    /// Interns an encoded profile. The caller must release it.
    pub(crate) fn retain_profile(&mut self, bytes: &[u8]) -> Result<u32, DecodeError> {
        self.records.profiles.retain(bytes, &mut self.classes)
    }

    pub(crate) fn release_profile(&mut self, number: u32) {
        self.records.profiles.release(number, &mut self.classes);
    }
}

impl<'a> RecordEditor<'a> {
    /// Subtracts the row from the digest, saves its before-image for a running snapshot, and assigns
    /// a change number (P9.1). Later calls in the same entry do nothing. Call it directly to fix the
    /// order of change numbers, or to make history write the row again.
    ///
    /// One change number per entry is enough, because rows are read only between entries and
    /// `HistoryStored` refuses a number from its own entry.
    #[inline]
    #[track_caller]
    pub(crate) fn touch(&mut self) {
        if self.records.require(self.slot).is_some_and(|record| !record.has(flag::TOUCHED)) {
            self.records.count_row(Sign::Subtract, self.slot);
            self.keep_image();
            self.mark_touched();
            if let Some(record) = self.records.slab.get_mut(self.slot).filter(|it| !it.is_done()) {
                record.updated_at = self.at;
            }
        }
    }

    /// Changes the record's own fields. Its body and its profile have their own methods.
    #[inline]
    #[track_caller]
    pub(crate) fn record<T>(&mut self, change: impl FnOnce(&mut Record) -> T) -> Option<T> {
        self.touch();
        let record = self.records.slab.get_mut(self.slot)?;
        let fixed = (record.body.bytes().as_ptr(), record.profile);
        self.records.totals.count_phase(Sign::Subtract, record);
        let (was_done, waited) = (record.is_done(), WaitCounts::of(record));
        let result = change(record);
        self.records.totals.count_phase(Sign::Add, record);
        debug_assert_eq!(fixed, (record.body.bytes().as_ptr(), record.profile));
        let (is_done, waits) = (record.is_done(), WaitCounts::of(record));
        if waits != waited {
            self.count_waits(Sign::Subtract, waited);
            self.count_waits(Sign::Add, waits);
            if waits.is_retry != waited.is_retry {
                self.touch_ordered_key();
            }
        }
        if is_done != was_done {
            self.records.index_unique(self.slot);
        }
        Some(result)
    }

    /// Sets the phase of an unlinked record.
    #[track_caller]
    pub(crate) fn set_phase(&mut self, phase: Phase) {
        self.record(|record| record.phase = phase);
    }

    /// Makes an unlinked run wait until the given time.
    #[track_caller]
    pub(crate) fn make_wait(&mut self, until: Timestamp, backoff: bool) {
        self.set_phase(Phase::Waiting { until, position: NONE, backoff });
        self.records.timers.insert(&mut self.records.slab, self.slot);
    }

    /// Appends an unlinked run to the ready queue of its class.
    #[track_caller]
    pub(crate) fn enqueue(&mut self, class: ClassId, sequence: u64) {
        self.set_phase(Phase::Ready { sequence, prev: Slot::NONE, next: Slot::NONE });
        self.link_ready(class);
    }

    /// Appends a run whose phase is already `Ready`, as in a snapshot.
    pub(crate) fn link_ready(&mut self, class: ClassId) {
        self.classes.push(&mut self.records.slab, class, self.slot);
    }

    /// Puts an unlinked run at the front of the ready queue of its class.
    pub(crate) fn enqueue_first(&mut self, class: ClassId, sequence: u64) {
        self.set_phase(Phase::Ready { sequence, prev: Slot::NONE, next: Slot::NONE });
        self.classes.push_front(&mut self.records.slab, class, self.slot);
    }

    /// Removes a run from the timer heap, ready queue or key index, according to its phase.
    #[track_caller]
    pub(crate) fn unlink(&mut self) {
        let Self { slot, records, classes, .. } = self;
        let Some(record) = records.require(*slot) else { return };
        if record.is_runnable()
            && let Some(member) = records.keyed_run(*slot)
        {
            classes.keys.remove(member);
        }
        match record.phase {
            Phase::Waiting { .. } => records.timers.remove(&mut records.slab, *slot),
            Phase::Ready { .. } => {
                if let Some(class) = records.class_at(*slot) {
                    classes.remove(&mut records.slab, class, *slot);
                }
            }
            Phase::Held | Phase::BehindKey | Phase::Running | Phase::Scheduled | Phase::Done(_) => {
            }
        }
    }

    /// Stores a new, touched record in a vacant slot.
    pub(crate) fn insert(&mut self, record: Record) {
        let is_run = record.has(flag::RUN);
        if let Some(walk) = self.walk {
            walk.exclude(self.slot, record.serial);
        }
        self.store(record).assume("the slot of a new record is vacant");
        self.mark_touched();
        if is_run {
            self.records.link_run(self.slot).assume("the task of a new run has a series");
        }
    }

    /// Stores a record from a snapshot. Returns `None` if the slot is occupied.
    pub(crate) fn load(
        &mut self,
        record: Record,
        series: Option<RunSeries>,
        extras: Option<TaskExtras>,
    ) -> Option<()> {
        let (serial, phase) = (record.serial, record.phase);
        self.store(record)?;
        if series.is_some() || extras.is_some() {
            self.resize(|records, slot| {
                records.extras.extend(extras.map(|extras| (slot, Box::new(extras))));
                if let Some(series) = series {
                    records.schedules.insert(slot, serial, series);
                }
            });
        }
        self.records.count_row(Sign::Add, self.slot);
        if matches!(phase, Phase::Waiting { .. }) {
            self.records.timers.insert(&mut self.records.slab, self.slot);
        }
        Some(())
    }

    /// Frees a finished record and its side rows.
    pub(crate) fn remove(&mut self) {
        let slot = self.slot;
        self.keep_image();
        if self.records.require(slot).is_some_and(|record| !record.has(flag::TOUCHED)) {
            self.records.count_row(Sign::Subtract, slot);
        }
        self.drop_conditions();
        self.charge(Sign::Subtract);
        let records = &mut *self.records;
        let Some(record) = records.slab.remove(slot) else { return };
        records.digest.body(Sign::Subtract, slot, &record);
        if record.has(flag::RECURRING | flag::EXTRAS) {
            records.schedules.remove(slot, record.serial);
            records.extras.remove(&slot);
        }
        if let Some(head) = record.has(flag::RUN).then(|| record.body.run_head())
            && let Some(series) =
                records.schedules.get_mut(head.parent.slot).assume("a run's task has a series")
        {
            series.children -= 1;
            series.recorded.remove(&head.number.0);
        }
        records.profiles.release(record.profile, self.classes);
    }

    pub(crate) fn replace_body(&mut self, body: PackedBody) {
        self.touch();
        self.replace_body_untouched(body);
        self.record_payload_change();
        self.records.index_unique(self.slot);
    }

    /// Replaces the body, which is a row of its own, without giving the record a change number.
    pub(crate) fn replace_body_untouched(&mut self, body: PackedBody) {
        self.keep_image();
        self.resize(|records, slot| {
            let Some(record) = records.slab.get_mut(slot) else { return };
            records.digest.body(Sign::Subtract, slot, record);
            record.body = body;
            records.digest.body(Sign::Add, slot, record);
        });
    }

    /// Replaces the profile, which can move the record to another namespace.
    pub(crate) fn set_profile(&mut self, profile: u32) {
        self.touch();
        let Some(before) = self.records.get(self.slot).map(|it| it.profile) else { return };
        self.records.profiles.retain_number(profile);
        self.resize(|records, slot| {
            if let Some(record) = records.slab.get_mut(slot) {
                record.profile = profile;
            }
        });
        self.records.profiles.release(before, self.classes);
    }

    pub(crate) fn add_series(&mut self, series: RunSeries) {
        let serial = self.touched_serial();
        self.resize(|records, slot| records.schedules.insert(slot, serial, series));
    }

    /// The series of a task with child runs. Its recurrence, next fire time, pause and backfill have
    /// their own methods. Call [`Self::reindex`] after changing its failures or runs.
    #[track_caller]
    pub(crate) fn series(mut self) -> Option<&'a mut RunSeries> {
        self.touch();
        self.records.schedules.get_mut(self.slot).assume("the task has a series")
    }

    /// Updates the sets of failing, busy and backfilling schedules.
    pub(crate) fn reindex(&mut self) {
        self.records.schedules.reindex(self.slot);
    }

    /// Replaces the recurrence of a schedule, and increments its revision.
    pub(crate) fn revise(&mut self, recurrence: &Recurrence) {
        self.touch();
        self.resize(|records, slot| {
            let series = records.schedules.get_mut(slot).assume("a schedule has a series");
            let Some(series) = series else { return };
            series.recurrence = Some(recurrence.clone());
            series.revision = series.revision.saturating_add(1);
        });
        self.reindex();
    }

    pub(crate) fn set_next_run(&mut self, next: Option<Timestamp>) {
        let serial = self.touched_serial();
        self.records.schedules.set_next(self.slot, serial, next);
    }

    pub(crate) fn hold_next_run(&mut self, reason: &str) {
        let serial = self.touched_serial();
        self.records.schedules.set_hold(self.slot, serial, reason);
    }

    pub(crate) fn set_backfill(&mut self, cursor: Option<BackfillView>) {
        self.touch();
        self.records.schedules.set_backfill(self.slot, cursor);
    }

    /// Changes the extras of a task, which exist only while they are not empty.
    pub(crate) fn extras(&mut self, change: impl FnOnce(&mut TaskExtras)) {
        let serial = self.touched_serial();
        self.resize(|records, slot| {
            let Some(record) = records.slab.get_mut(slot) else { return };
            let extras = records.extras.entry(slot).or_default();
            let was_paused = extras.paused.is_some();
            change(extras);
            if extras.paused.is_some() != was_paused {
                records.schedules.set_paused(slot, serial, !was_paused);
            }
            record.flags |= flag::EXTRAS;
            if extras.is_empty() {
                records.extras.remove(&slot);
                record.flags &= !flag::EXTRAS;
            }
        });
    }

    /// Retains a payload that these runs of a task use instead of the task's.
    pub(crate) fn retain_payload(&mut self, payload: Box<[u8]>, runs: Vec<u32>) {
        let hash = self.records.payload_hash(&payload);
        self.extras(|extras| extras.retained.push(RetainedPayload { payload, hash, runs }));
        self.record_payload_change();
    }

    /// Releases the retained payload of a finished run of a task, unless another run uses it.
    pub(crate) fn release_payload(&mut self, run: u32) {
        if self.records.extras(self.slot).is_some_and(|extras| !extras.retained.is_empty()) {
            self.extras(|extras| extras.release(run));
        }
    }

    /// Changes the head of a run's conditions, which are created on first use. Conditions are rows
    /// of their own that history does not store, so the record is not touched.
    #[track_caller]
    pub(crate) fn conditions_head(&mut self, change: impl FnOnce(&mut ConditionsHead)) {
        let Some(run) = self.records.require(self.slot) else { return };
        let run = run.reference(self.slot);
        self.keep_image();
        self.resize(|records, slot| {
            let before = records.conditions.get(slot).map(|conditions| &conditions.head);
            let before = before.inspect(|head| records.digest.head(Sign::Subtract, slot, head));
            let mut head = before.cloned().unwrap_or_default();
            change(&mut head);
            records.digest.head(Sign::Add, slot, &head);
            records.conditions.set_head(run, head);
        });
    }

    /// Replaces a run's dependency at `index`, or appends it.
    pub(crate) fn set_dependency(&mut self, index: usize, part: Dependency) {
        self.keep_image();
        self.resize(|records, slot| {
            let conditions = records.conditions.get(slot).assume("a dependent has conditions");
            let Some(conditions) = conditions else { return };
            if let Some(before) = conditions.dependencies().get(index) {
                records.digest.dependency(Sign::Subtract, slot, index, before);
            }
            records.digest.dependency(Sign::Add, slot, index, &part);
            records.conditions.set_dependency(slot, index, part);
        });
    }

    /// Changes a run's journal, which is created on first use. The record is not touched.
    pub(crate) fn journal<T>(&mut self, change: impl FnOnce(&mut Journal) -> T) -> Option<T> {
        if self.records.conditions(self.slot).is_none() {
            self.conditions_head(|_| {});
        }
        self.keep_image();
        let mut result = None;
        self.resize(|Records { conditions, digest, .. }, slot| {
            if let Some(before) = conditions.get(slot).and_then(|it| it.journal()) {
                digest.journal(Sign::Subtract, slot, before, false);
            }
            result = conditions.edit_journal(slot, |journal| {
                let result = change(journal);
                digest.journal(Sign::Add, slot, journal, false);
                result
            });
        });
        result
    }

    pub(crate) fn drop_conditions(&mut self) {
        let Some(conditions) = self.records.conditions.get(self.slot) else { return };
        self.records.digest.run_conditions(Sign::Subtract, self.slot, conditions);
        self.keep_image();
        let run = self.records.reference(self.slot);
        self.resize(|records, _| records.conditions.remove(run));
    }

    fn store(&mut self, record: Record) -> Option<()> {
        let stored = self.records.slab.insert(self.slot, record)?;
        self.records.profiles.retain_number(stored.profile);
        self.records.digest.body(Sign::Add, self.slot, stored);
        self.charge(Sign::Add);
        self.records.index_unique(self.slot);
        Some(())
    }

    fn mark_touched(&mut self) {
        let Some(record) = self.records.slab.get_mut(self.slot) else { return };
        record.flags |= flag::TOUCHED;
        record.change =
            self.outbox.push(ChangeRef::Record { slot: self.slot, serial: record.serial });
        self.records.touched.push(self.slot);
    }

    fn touched_serial(&mut self) -> u64 {
        self.record(|record| record.serial).unwrap_or(0)
    }

    /// Logs the task and its runs, because the destination of an `http` run is in its payload.
    fn record_payload_change(&mut self) {
        let series = self.records.series(self.slot);
        let runs = series.into_iter().flat_map(|series| series.live.values().copied());
        for slot in runs.chain([self.slot]) {
            if let Some(class) = self.records.class_at(slot) {
                self.classes.record_request(class, slot);
            }
        }
    }

    fn keep_image(&mut self) {
        if let Some(walk) = self.walk {
            walk.keep_record(self.records, self.slot);
        }
    }

    /// Refunds the size and cost of the record, runs `change`, and charges them again.
    fn resize(&mut self, change: impl FnOnce(&mut Records, Slot)) {
        self.charge(Sign::Subtract);
        change(self.records, self.slot);
        self.charge(Sign::Add);
    }

    fn count_waits(&mut self, sign: Sign, counts: WaitCounts) {
        if counts == WaitCounts::default() {
            return;
        }
        let (slot, classes) = (self.slot, &mut *self.classes);
        let Some(record) = self.records.get(slot) else { return };
        let Some(interned) = self.records.profile(record.profile) else { return };
        let Some(queue) = classes.get(interned.class).map(|class| class.queue) else { return };
        if counts.is_waiting {
            classes.queues.count_waiting(sign, queue);
        }
        if let Some(key) = interned.key.filter(|_| counts.is_retry) {
            classes.keys.set_retry(key, record.serial, slot, matches!(sign, Sign::Add));
        }
    }

    /// Has the run's key choose its next run again, if its queue is ordered.
    fn touch_ordered_key(&mut self) {
        if let Some(run) = self.records.keyed_run(self.slot)
            && self.classes.queue_of(run.class).is_some_and(|queue| queue.gate.limits.ordered)
        {
            self.classes.keys.touch(run.key);
        }
    }

    fn charge(&mut self, sign: Sign) {
        self.count_waits(sign, self.records.get(self.slot).map(WaitCounts::of).unwrap_or_default());
        let (slot, records) = (self.slot, &mut *self.records);
        let Some(record) = records.slab.get(slot) else { return };
        let extras = record.has(flag::EXTRAS).then(|| records.extras(slot)).flatten();
        let bytes = record.body.bytes().len() as u64 + extras.map_or(0, TaskExtras::bytes);
        sign.apply(&mut records.totals.bytes, bytes);
        records.totals.count_phase(sign, record);
        // Profiles are charged first, so with empty usage no record has a namespace.
        if !self.classes.usage.is_empty()
            && let Some(interned) = records.profile(record.profile)
        {
            let (queue, cost) = (&interned.profile.queue, records.cost_of(slot, record));
            match sign {
                Sign::Add => self.classes.usage.add(queue, cost),
                Sign::Subtract => self.classes.usage.subtract(queue, cost),
            }
        }
    }
}
