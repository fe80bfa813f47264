//! The side table of recurring tasks: what their records have no room for.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Bound;

use crate::limits;
use crate::spec::Recurrence;
use crate::spec::schedule::is_misfire;
use crate::state::view::{BackfillView, RunCause, RunView, TaskStatus};
use crate::time::Timestamp;

/// What a recurring task has beyond its record. Stored as part of the record's row.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Series {
    /// The rule and its policies; `None` for a one-shot that was run again (P8.5).
    pub(crate) recurrence: Option<Recurrence>,
    /// Version of the spec.
    pub(crate) revision: u32,
    /// The next fire time; `None` once the schedule has ended.
    pub(crate) next_run_at: Option<Timestamp>,
    /// The latest fire time that was taken.
    pub(crate) last_fire_time: Option<Timestamp>,
    /// Runs so far, skipped ones too: the latest run's number.
    pub(crate) runs: u32,
    pub(crate) last_success_at: Option<Timestamp>,
    pub(crate) last_failure_at: Option<Timestamp>,
    /// Failures since the latest success.
    pub(crate) failures: u32,
    /// When the first of 2 or more such failures happened. Never set at level 1.
    pub(crate) streak_start: Option<Timestamp>,
    /// The latest run that has ended, as it ended.
    pub(crate) last_run: Option<RunView>,
    /// Runs of fire times, where that many end it.
    pub(crate) counted: u32,
    /// Its next fire time counts from the end of the run that is under way.
    pub(crate) rests: bool,
    /// The second hand of its clock, while a backfill is under way.
    pub(crate) hand: Option<BackfillView>,
    /// The streaks of skipped fire times that have been notified. Never set at level 1.
    pub(crate) notified: Notified,
    /// Its task is paused: no fire time is due. Derived.
    pub(crate) stands: bool,
    /// Unfinished child runs by number. Derived.
    pub(crate) live: BTreeMap<u32, u32>,
    /// How many of these are the second hand's. Derived.
    pub(crate) backfilling: u32,
    /// Child records in memory, finished ones too. Derived.
    pub(crate) children: u32,
    /// Slots of the child records that record their payload, by run number. Derived.
    pub(crate) recorded: BTreeMap<u32, u32>,
}

/// For each kind of skip, whether the current streak has had its notification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notified {
    pub(crate) missed: bool,
    pub(crate) overlap: bool,
}

impl Series {
    /// Whether the second hand may go on: so many of its runs are unfinished at once as somebody said.
    pub(crate) fn may_backfill(&self) -> bool {
        let room = self.live.len() < limits::UNFINISHED_RUNS_MAX;
        self.hand.is_some_and(|hand| room && self.backfilling < hand.parallel)
    }

    /// Whether no run but the second hand's is unfinished.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.live.len() == self.backfilling as usize
    }

    /// A run is unfinished.
    pub(crate) fn add_live(&mut self, number: u32, slot: u32, cause: RunCause) {
        self.live.insert(number, slot);
        self.backfilling += u32::from(cause == RunCause::Backfill);
    }

    /// It has ended.
    pub(crate) fn remove_live(&mut self, number: u32, cause: RunCause) {
        let was = self.live.remove(&number).is_some();
        self.backfilling -= u32::from(was && cause == RunCause::Backfill);
    }

    /// It failed since it last succeeded.
    const fn is_failing(&self) -> bool {
        self.recurrence.is_some() && self.failures > 0
    }

    /// The latest run is a fire time that the misfire policy skipped.
    fn has_missed(&self) -> bool {
        let latest = self.last_run.as_ref().filter(|run| run.run.0 == self.runs);
        latest.is_some_and(|run| run.status == TaskStatus::Skipped && is_misfire(&run.reason))
    }

    /// Further runs came while an earlier one was unfinished.
    fn is_busy(&self) -> bool {
        let first = self.live.first_key_value().map(|(number, _)| *number);
        self.recurrence.is_some() && first.is_some_and(|first| first < self.runs)
    }

    pub(crate) const fn new(recurrence: Option<Recurrence>, next: Option<Timestamp>) -> Self {
        Self {
            recurrence,
            revision: 1,
            next_run_at: next,
            last_fire_time: None,
            runs: 0,
            last_success_at: None,
            last_failure_at: None,
            failures: 0,
            streak_start: None,
            last_run: None,
            counted: 0,
            rests: false,
            hand: None,
            notified: Notified { missed: false, overlap: false },
            stands: false,
            live: BTreeMap::new(),
            backfilling: 0,
            children: 0,
            recorded: BTreeMap::new(),
        }
    }
}

/// All of them, by slot and by next fire time.
#[derive(Debug, Default)]
pub(crate) struct Schedules {
    by_slot: BTreeMap<u32, Box<Series>>,
    /// (next fire time, serial, slot). Derived.
    due: BTreeSet<(Timestamp, u64, u32)>,
    /// Slots of those with a second hand that may go on: those that wait cost no turn anything. Derived.
    hands: BTreeSet<u32>,
    /// Slots of those that fail. Derived.
    failing: BTreeSet<u32>,
    /// Slots of those that do not keep up with their fire times. Derived.
    busy: BTreeSet<u32>,
    /// Slots of the schedules whose latest run is a missed fire time. Derived.
    missed: BTreeSet<u32>,
}

impl Schedules {
    pub(crate) fn insert(&mut self, slot: u32, serial: u64, schedule: Series) {
        if let Some(next) = schedule.next_run_at
            && !schedule.stands
        {
            self.due.insert((next, serial, slot));
        }
        self.by_slot.insert(slot, Box::new(schedule));
        self.judge(slot);
    }

    /// Looks again at whether a schedule fails, keeps up and may backfill: for whoever has changed its
    /// failures or its runs.
    pub(crate) fn judge(&mut self, slot: u32) {
        let schedule = self.by_slot.get(&slot);
        let judge = |set: &mut BTreeSet<u32>, belongs: bool| match belongs {
            true => set.insert(slot),
            // Mostly it is empty.
            false => set.remove(&slot),
        };
        judge(&mut self.failing, schedule.is_some_and(|schedule| schedule.is_failing()));
        judge(&mut self.busy, schedule.is_some_and(|schedule| schedule.is_busy()));
        judge(&mut self.missed, schedule.is_some_and(|schedule| schedule.has_missed()));
        judge(&mut self.hands, schedule.is_some_and(|schedule| schedule.may_backfill()));
    }

    pub(crate) const fn failing(&self) -> &BTreeSet<u32> {
        &self.failing
    }

    pub(crate) const fn busy(&self) -> &BTreeSet<u32> {
        &self.busy
    }

    pub(crate) const fn missed(&self) -> &BTreeSet<u32> {
        &self.missed
    }

    /// What the four sets hold, and what they should, for the audit.
    pub(crate) fn judged(&self) -> [(&BTreeSet<u32>, BTreeSet<u32>); 4] {
        let those = |is: fn(&Series) -> bool| {
            self.by_slot
                .iter()
                .filter(|(_, schedule)| is(schedule))
                .map(|(slot, _)| *slot)
                .collect()
        };
        [
            (&self.failing, those(Series::is_failing)),
            (&self.busy, those(Series::is_busy)),
            (&self.missed, those(Series::has_missed)),
            (&self.hands, those(Series::may_backfill)),
        ]
    }

    /// Sets the second hand, or ends it.
    pub(crate) fn set_hand(&mut self, slot: u32, hand: Option<BackfillView>) {
        let Some(schedule) = self.by_slot.get_mut(&slot) else { return };
        schedule.hand = hand;
        self.judge(slot);
    }

    /// Schedules with a second hand that may go on.
    pub(crate) fn hands(&self) -> impl Iterator<Item = (u32, &Series)> {
        self.hands.iter().filter_map(|&slot| Some((slot, self.at(slot)?)))
    }

    pub(crate) fn remove(&mut self, slot: u32, serial: u64) {
        if let Some(gone) = self.by_slot.remove(&slot)
            && let Some(next) = gone.next_run_at
        {
            self.due.remove(&(next, serial, slot));
        }
        self.judge(slot);
    }

    pub(crate) fn at(&self, slot: u32) -> Option<&Series> {
        self.by_slot.get(&slot).map(Box::as_ref)
    }

    /// Slots from this one on, ascending; all, or those of schedules that fail.
    pub(crate) fn slots(&self, from: u32, failing: bool) -> impl Iterator<Item = u32> + '_ {
        let all = (!failing).then(|| self.by_slot.range(from..).map(|(slot, _)| *slot));
        let failing = failing.then(|| self.failing.range(from..).copied());
        all.into_iter().flatten().chain(failing.into_iter().flatten())
    }

    /// For everything but `next_run_at` and `hand`; [`Schedules::judge`] is told of failures and runs.
    pub(crate) fn at_mut(&mut self, slot: u32) -> Option<&mut Series> {
        self.by_slot.get_mut(&slot).map(Box::as_mut)
    }

    pub(crate) fn set_next(&mut self, slot: u32, serial: u64, next: Option<Timestamp>) {
        let Some(schedule) = self.by_slot.get_mut(&slot) else { return };
        if let Some(old) = core::mem::replace(&mut schedule.next_run_at, next) {
            self.due.remove(&(old, serial, slot));
        }
        if let Some(next) = next
            && !schedule.stands
        {
            self.due.insert((next, serial, slot));
        }
    }

    /// Stops a clock, or lets it go on.
    pub(crate) fn stand(&mut self, slot: u32, serial: u64, stands: bool) {
        let Some(schedule) = self.by_slot.get_mut(&slot) else { return };
        schedule.stands = stands;
        let Some(next) = schedule.next_run_at else { return };
        if stands {
            self.due.remove(&(next, serial, slot));
        } else {
            self.due.insert((next, serial, slot));
        }
    }

    /// (next fire time, serial, slot), earliest first.
    pub(crate) fn due(&self) -> impl Iterator<Item = (Timestamp, u64, u32)> + '_ {
        self.due.iter().copied()
    }

    /// The same, behind the place of a schedule.
    pub(crate) fn due_after(
        &self,
        after: Option<(Timestamp, u64)>,
    ) -> impl Iterator<Item = (Timestamp, u64, u32)> + '_ {
        let after = after.map(|(at, serial)| (at, serial, u32::MAX));
        self.due.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_slot.len()
    }

    pub(crate) fn due_len(&self) -> usize {
        self.due.len()
    }
}
