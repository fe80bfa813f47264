//! The side table for tasks with child runs, and its indexes by next fire time and by trouble.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Bound;

use crate::id::Slot;
use crate::limits;
use crate::spec::calendars::{CalendarRule, Position};
use crate::spec::{ReasonCode, Recurrence};
use crate::state::view::{BackfillView, RunCause, RunView, TaskStatus, WaitCode, WaitView};
use crate::time::Timestamp;

/// The recurrence, next fire time and run counters of a task with child runs, stored in its row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RunSeries {
    /// `None` for a one-off task that was rerun (P8.5).
    pub(crate) recurrence: Option<Recurrence>,
    pub(crate) revision: u32,
    /// The next fire time. `None` if there is none, or if it depends on the end of a run.
    pub(crate) next_run_at: Option<Timestamp>,
    /// The latest fire time that has fired or was skipped.
    pub(crate) last_fire_time: Option<Timestamp>,
    /// The last `next_run_at` of an interval without a start time, while it has none. Level 3.
    pub(crate) phase: Option<Timestamp>,
    /// The consumed occurrences, if calendars move the fire times. Level 3.
    pub(crate) position: Position,
    /// The number of runs so far, including skipped ones. This is also the latest run's number.
    pub(crate) runs: u32,
    pub(crate) last_success_at: Option<Timestamp>,
    pub(crate) last_failure_at: Option<Timestamp>,
    /// Failures since the latest success.
    pub(crate) failures: u32,
    /// When the first of 2 or more consecutive failures happened. Never set at level 1.
    pub(crate) streak_start: Option<Timestamp>,
    /// The finished run with the highest number.
    pub(crate) last_run: Option<RunView>,
    /// The number of scheduled runs that count against `max_runs`.
    pub(crate) counted: u32,
    /// The next fire time will be set when the current run finishes.
    pub(crate) awaits_run_end: bool,
    /// The backfill cursor, while a backfill is in progress.
    pub(crate) backfill: Option<BackfillView>,
    /// The streaks of skipped fire times that have been notified. Never set at level 1.
    pub(crate) notified: Notified,
    /// The missed fire time after which all fire times have been closed. Level 4.
    pub(crate) missed_before_closure: Option<MissedFire>,
    /// Why the next fire time waits for a calendar to be extended, if it does (P20.6). Level 5.
    pub(crate) hold: Option<Box<str>>,
    /// The task is paused, so it does not fire. Derived.
    pub(crate) is_paused: bool,
    /// The slots of the unfinished child runs, by run number. Derived.
    pub(crate) live: BTreeMap<u32, Slot>,
    /// How many of the unfinished runs belong to a backfill. Derived.
    pub(crate) backfilling: u32,
    /// The number of child records in memory, including finished ones. Derived.
    pub(crate) children: u32,
    /// Slots of the child records that record their payload, by run number. Derived.
    pub(crate) recorded: BTreeMap<u32, Slot>,
}

/// A fire time that the misfire policy skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MissedFire {
    pub(crate) fire_time: Timestamp,
    pub(crate) skipped_at: Timestamp,
}

impl MissedFire {
    pub(crate) fn of(run: &RunView) -> Option<Self> {
        let is_missed =
            run.status == TaskStatus::Skipped && run.reason_code() == Some(ReasonCode::Misfire);
        Some(Self {
            fire_time: run.scheduled_for,
            skipped_at: run.finished_at.filter(|_| is_missed)?,
        })
    }
}

/// For each kind of skip, whether the current streak has had its notification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notified {
    pub(crate) missed: bool,
    pub(crate) overlap: bool,
}

impl RunSeries {
    /// The next fire time, unless the schedule is paused or held.
    pub(crate) fn planned(&self) -> Option<Timestamp> {
        self.next_run_at.filter(|_| !self.is_paused && self.hold.is_none())
    }

    /// The wait reason of a schedule that is held.
    pub(crate) fn wait_for_calendar(&self) -> Option<WaitView> {
        let (since, message) = (self.next_run_at?, self.hold.as_deref()?.into());
        Some(WaitView {
            code: WaitCode::UnknownCalendar,
            message,
            since,
            until: None,
            position: None,
        })
    }

    /// Whether a backfill is in progress and below its limit of unfinished runs.
    pub(crate) fn may_backfill(&self) -> bool {
        let room = self.live.len() < limits::UNFINISHED_RUNS_MAX;
        self.backfill.is_some_and(|cursor| room && self.backfilling < cursor.parallel)
    }

    pub(crate) fn calendar_rule(&self) -> Option<&CalendarRule> {
        self.recurrence.as_ref()?.details.calendar.as_deref()
    }

    pub(crate) fn has_only_backfill_runs(&self) -> bool {
        self.live.len() == self.backfilling as usize
    }

    pub(crate) fn add_live(&mut self, number: u32, slot: Slot, cause: RunCause) {
        self.live.insert(number, slot);
        self.backfilling += u32::from(cause == RunCause::Backfill);
    }

    pub(crate) fn remove_live(&mut self, number: u32, cause: RunCause) {
        let was = self.live.remove(&number).is_some();
        self.backfilling -= u32::from(was && cause == RunCause::Backfill);
    }

    /// Whether this is a schedule that has failed since its latest success.
    const fn is_failing(&self) -> bool {
        self.recurrence.is_some() && self.failures > 0
    }

    /// The latest run that calendars did not close, if the misfire policy skipped it.
    pub(crate) fn missed(&self) -> Option<MissedFire> {
        let latest = self.last_run.as_ref().filter(|run| run.run.0 == self.runs);
        latest.and_then(MissedFire::of).or(self.missed_before_closure)
    }

    fn has_missed(&self) -> bool {
        self.missed().is_some()
    }

    /// Whether a schedule has created runs after one that is still unfinished.
    fn is_busy(&self) -> bool {
        let first = self.live.first_key_value().map(|(number, _)| *number);
        self.recurrence.is_some() && first.is_some_and(|first| first < self.runs)
    }

    pub(crate) fn new(recurrence: Option<Recurrence>, next: Option<Timestamp>) -> Self {
        Self { recurrence, revision: 1, next_run_at: next, ..Self::default() }
    }
}

/// The series of all tasks, by slot and by next fire time.
#[derive(Debug, Default)]
pub(crate) struct Schedules {
    by_slot: BTreeMap<Slot, Box<RunSeries>>,
    /// The next fire time, serial and slot of each schedule that is neither paused nor held. Derived.
    due: BTreeSet<(Timestamp, u64, Slot)>,
    /// The slots of the backfills that may create a run. The leader visits no others. Derived.
    backfills: BTreeSet<Slot>,
    /// The slots of the failing schedules. Derived.
    failing: BTreeSet<Slot>,
    /// The slots of the schedules that do not keep up with their fire times. Derived.
    busy: BTreeSet<Slot>,
    /// Slots of the schedules that have a [`RunSeries::missed`] fire time. Derived.
    missed: BTreeSet<Slot>,
    /// The slots of the schedules that name calendars. Derived.
    with_calendars: BTreeSet<Slot>,
}

impl Schedules {
    pub(crate) fn insert(&mut self, slot: Slot, serial: u64, schedule: RunSeries) {
        if let Some(next) = schedule.planned() {
            self.due.insert((next, serial, slot));
        }
        self.by_slot.insert(slot, Box::new(schedule));
        self.reindex(slot);
    }

    /// Updates the derived sets for a schedule. Call it after changing its failures or runs.
    pub(crate) fn reindex(&mut self, slot: Slot) {
        let schedule = self.by_slot.get(&slot);
        let update = |set: &mut BTreeSet<Slot>, belongs: bool| match belongs {
            true => set.insert(slot),
            false => set.remove(&slot),
        };
        update(&mut self.failing, schedule.is_some_and(|schedule| schedule.is_failing()));
        update(&mut self.busy, schedule.is_some_and(|schedule| schedule.is_busy()));
        update(&mut self.missed, schedule.is_some_and(|schedule| schedule.has_missed()));
        update(&mut self.backfills, schedule.is_some_and(|schedule| schedule.may_backfill()));
        update(&mut self.with_calendars, schedule.is_some_and(|it| it.calendar_rule().is_some()));
    }

    pub(crate) const fn failing(&self) -> &BTreeSet<Slot> {
        &self.failing
    }

    pub(crate) const fn busy(&self) -> &BTreeSet<Slot> {
        &self.busy
    }

    pub(crate) const fn missed(&self) -> &BTreeSet<Slot> {
        &self.missed
    }

    pub(crate) const fn with_calendars(&self) -> &BTreeSet<Slot> {
        &self.with_calendars
    }

    /// The actual and expected contents of each derived set, for the consistency check.
    pub(crate) fn expected_sets(&self) -> [(&BTreeSet<Slot>, BTreeSet<Slot>); 5] {
        let those = |is: fn(&RunSeries) -> bool| {
            self.by_slot
                .iter()
                .filter(|(_, schedule)| is(schedule))
                .map(|(slot, _)| *slot)
                .collect()
        };
        [
            (&self.failing, those(RunSeries::is_failing)),
            (&self.busy, those(RunSeries::is_busy)),
            (&self.missed, those(RunSeries::has_missed)),
            (&self.backfills, those(RunSeries::may_backfill)),
            (&self.with_calendars, those(|it| it.calendar_rule().is_some())),
        ]
    }

    pub(crate) fn set_backfill(&mut self, slot: Slot, cursor: Option<BackfillView>) {
        let Some(schedule) = self.by_slot.get_mut(&slot) else { return };
        schedule.backfill = cursor;
        self.reindex(slot);
    }

    pub(crate) fn backfills(&self) -> impl Iterator<Item = (Slot, &RunSeries)> {
        self.backfills.iter().filter_map(|&slot| Some((slot, self.get(slot)?)))
    }

    pub(crate) fn remove(&mut self, slot: Slot, serial: u64) {
        if let Some(removed) = self.by_slot.remove(&slot)
            && let Some(next) = removed.next_run_at
        {
            self.due.remove(&(next, serial, slot));
        }
        self.reindex(slot);
    }

    pub(crate) fn get(&self, slot: Slot) -> Option<&RunSeries> {
        self.by_slot.get(&slot).map(Box::as_ref)
    }

    /// The slots from `from` on, ascending: of all series, or only of failing schedules.
    pub(crate) fn slots(&self, from: Slot, failing: bool) -> impl Iterator<Item = Slot> + '_ {
        let all = (!failing).then(|| self.by_slot.range(from..).map(|(slot, _)| *slot));
        let failing = failing.then(|| self.failing.range(from..).copied());
        all.into_iter().flatten().chain(failing.into_iter().flatten())
    }

    /// Do not change `next_run_at`, `hold` or `backfill` through this. Call [`Self::reindex`] after
    /// changing failures or runs.
    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut RunSeries> {
        self.by_slot.get_mut(&slot).map(Box::as_mut)
    }

    /// Sets the next fire time, which ends any hold.
    pub(crate) fn set_next(&mut self, slot: Slot, serial: u64, next: Option<Timestamp>) {
        self.replan(slot, serial, |schedule| (schedule.next_run_at, schedule.hold) = (next, None));
    }

    pub(crate) fn set_hold(&mut self, slot: Slot, serial: u64, reason: &str) {
        self.replan(slot, serial, |schedule| schedule.hold = Some(reason.into()));
    }

    pub(crate) fn set_paused(&mut self, slot: Slot, serial: u64, is_paused: bool) {
        self.replan(slot, serial, |schedule| schedule.is_paused = is_paused);
    }

    /// Makes a change that can affect [`RunSeries::planned`].
    fn replan(&mut self, slot: Slot, serial: u64, change: impl FnOnce(&mut RunSeries)) {
        let Some(schedule) = self.by_slot.get_mut(&slot) else { return };
        if let Some(old) = schedule.planned() {
            self.due.remove(&(old, serial, slot));
        }
        change(schedule);
        if let Some(next) = schedule.planned() {
            self.due.insert((next, serial, slot));
        }
    }

    /// The next fire time, serial and slot of each schedule that can fire, earliest first.
    pub(crate) fn due(&self) -> impl Iterator<Item = (Timestamp, u64, Slot)> + '_ {
        self.due.iter().copied()
    }

    /// Like [`Self::due`], starting after a fire time and serial.
    pub(crate) fn due_after(
        &self,
        after: Option<(Timestamp, u64)>,
    ) -> impl Iterator<Item = (Timestamp, u64, Slot)> + '_ {
        let after = after.map(|(at, serial)| (at, serial, Slot::NONE));
        self.due.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_slot.len()
    }

    pub(crate) fn due_len(&self) -> usize {
        self.due.len()
    }
}
