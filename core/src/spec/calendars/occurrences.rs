//! The occurrences of a schedule at one time of day, and their times under the current calendars.
//!
//! This file knows nothing of what has run. It converts between the days of an occurrence:
//!
//! ```text
//! nominal day --business_day--> base day (original time) --on_closed--> target
//! ```
//!
//! Both steps keep the order of occurrences, although the second can give several the same target.

use super::day::{Day, NominalDay, TimeOfDay};
use super::open_days::OpenDays;
use crate::limits::MOVE_DAYS_MAX;
use crate::spec::ScheduleDetails;
use crate::spec::cron::CronUnion;
use crate::time::Timestamp;

/// The days of the longest month. A business day is less than this far from its nominal day.
const MONTH_DAYS_MAX: i64 = 31;

/// All occurrences of one time of day, in the order of their nominal days.
#[derive(Clone, Copy)]
pub(super) struct Occurrences<'a> {
    cron: &'a CronUnion,
    details: &'a ScheduleDetails,
    days: &'a OpenDays,
    time: TimeOfDay,
}

impl<'a> Occurrences<'a> {
    pub(super) const fn new(
        cron: &'a CronUnion,
        details: &'a ScheduleDetails,
        days: &'a OpenDays,
        time: TimeOfDay,
    ) -> Self {
        Self { cron, details, days, time }
    }

    pub(super) const fn time(self) -> TimeOfDay {
        self.time
    }

    /// Whether a closed occurrence moves to an earlier day.
    pub(super) fn moves_earlier(self) -> bool {
        self.days.moves_earlier()
    }

    /// The first occurrence after `after`, or the first of all for `None`. It ignores `starts_at`
    /// and `ends_at`.
    pub(super) fn first_after(self, after: Option<NominalDay>) -> Option<NominalDay> {
        // A stored day can have any value, and the cron search must not overflow.
        let before_all = NominalDay::FIRST.previous();
        let NominalDay(day) = after.unwrap_or(before_all).clamp(before_all, NominalDay::END);
        // With `business_day` the expression matches whole months, and only the first day counts.
        let day = if self.days.is_monthly() { day.last_of_month() } else { day };
        self.cron.next_day(day.0, self.time.0).map(|next| NominalDay(Day(next)))
    }

    /// The occurrences from [`Self::first_after`] on.
    pub(super) fn all_after(self, after: Option<NominalDay>) -> impl Iterator<Item = NominalDay> {
        core::iter::successors(self.first_after(after), move |day| self.first_after(Some(*day)))
    }

    /// The first occurrence after `after` whose base day is `first` or later.
    pub(super) fn first_from_base(
        self,
        first: Day,
        after: Option<NominalDay>,
    ) -> Option<NominalDay> {
        let start = self.search_start(first - 1, after);
        self.all_after(Some(start)).find(|day| self.base(*day) >= first)
    }

    /// The nominal day after which to search for the occurrences that come after `after` and have
    /// a base day after `base`. It keeps a search short, however long ago `after` is.
    pub(super) fn search_start(self, base: Day, after: Option<NominalDay>) -> NominalDay {
        let start = NominalDay(if self.days.is_monthly() { base - MONTH_DAYS_MAX } else { base });
        after.map_or(start, |after| after.max(start))
    }

    /// Whether an occurrence has this nominal day. A lane's consumed day need not have one.
    pub(super) fn exists(self, day: NominalDay) -> bool {
        self.first_after(Some(day.previous())) == Some(day)
    }

    /// The day of an occurrence before `on_closed` applies.
    pub(super) fn base(self, day: NominalDay) -> Day {
        self.days.base(day)
    }

    /// The time of the occurrence on the day `base`, before `on_closed` applies.
    pub(super) fn original_time(self, base: Day) -> Timestamp {
        self.days.instant(base, self.time)
    }

    /// The time at which the calendars put the occurrence on the day `base`.
    pub(super) fn target(self, base: Day) -> Timestamp {
        self.days.target(base, self.time)
    }

    /// Like [`Self::target`], but a target that has passed is replaced with the next open time.
    pub(super) fn target_after(self, base: Day, now: Timestamp) -> Timestamp {
        let target = self.target(base);
        if target > now { target } else { self.open_after(now) }
    }

    /// The last target up to `through` of the occurrences after `after` that `ends_at` allows. The
    /// search covers `MOVE_DAYS_MAX` days, and returns the first day's target if it finds none.
    pub(super) fn last_fire_time(self, after: Option<NominalDay>, through: Timestamp) -> Timestamp {
        let fired = self.last_fired_base(through);
        let last = self.details.ends_at.map_or(fired, |end| fired.min(self.last_passed_day(end)));
        let from = last - MOVE_DAYS_MAX;
        let bases = self.all_after(Some(self.search_start(from, after))).map(|day| self.base(day));
        self.target(bases.take_while(|base| *base <= last).last().unwrap_or(from))
    }

    /// The first open instant after `at` with this time of day, or a closed one if none is near.
    pub(super) fn open_after(self, at: Timestamp) -> Timestamp {
        self.days.open_after(at, self.time)
    }

    /// The last day whose original time is not after `at`.
    pub(super) fn last_passed_day(self, at: Timestamp) -> Day {
        self.days.last_day(at, self.time)
    }

    /// The last base day whose target is not after `at`. During a closure, it is earlier than
    /// [`Self::last_passed_day`] with `next`, and later with `previous`.
    pub(super) fn last_fired_base(self, at: Timestamp) -> Day {
        self.days.last_base(at, self.time)
    }

    /// Extends the limit `day` over all days whose original time is before `starts_at`.
    pub(super) fn or_before_start(self, day: Day) -> Day {
        self.last_day_before_start().map_or(day, |before| before.max(day))
    }

    /// `starts_at` and `ends_at` apply to an occurrence's original time, wherever it moves.
    pub(super) fn is_in_bounds(self, base: Day) -> bool {
        self.last_day_before_start().is_none_or(|before| base > before)
            && self.details.ends_at.is_none_or(|end| self.original_time(base) <= end)
    }

    fn last_day_before_start(self) -> Option<Day> {
        self.details.starts_at.map(|start| self.last_passed_day(start.plus_micros(-1)))
    }
}
