//! The fire times of a cron schedule that names calendars (P20.2 to P20.4). The leader, previews,
//! backfills and explanations all use this one iterator.
//!
//! If the calendars only skip fire times, the iterator follows the cron expression and has no
//! position. If they can move them, it merges one lane for each time of day, and `lanes` has the
//! rules for each lane.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::calendar::Calendars;
use super::day::{Day, TimeOfDay};
use super::end::DatesEnd;
use super::lanes::{self, LateRun};
use super::moves::Move;
use super::occurrences::Occurrences;
use super::open_days::{Closure, OpenDays, SEARCH_DAYS_MAX};
use super::position::{Lane, Position};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::cron::CronUnion;
use crate::spec::schedule::ParsedRule;
use crate::spec::{DstFold, Recurrence, RecurrenceRule, ScheduleDetails};
use crate::time::Timestamp;

/// The most closed days and windows that a search for an open fire time passes. This covers a year.
const CLOSURES_MAX: usize = SEARCH_DAYS_MAX + limits::CALENDAR_WINDOWS_MAX;
/// The same limit if fire times move. Each step then passes a whole run of closed days.
const CLOSED_RUNS_MAX: usize = 13;

/// Iterates over a schedule's fire times, including the closed ones that it skips. A new iterator
/// is empty until [`Self::starting`], [`Self::after`], [`Self::resumed`] or the like places it.
#[derive(Clone, Debug)]
pub struct CalendarFires {
    cron: Arc<CronUnion>,
    details: Arc<ScheduleDetails>,
    days: OpenDays,
    /// Whether the calendars can move fire times. If so, `next` is the earliest time in `position`.
    moves: bool,
    next: Option<Timestamp>,
    position: Position,
}

/// One fire time of a schedule with calendars.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalendarFire {
    pub at: Timestamp,
    /// Set if the fire time is closed, and so is skipped.
    pub closure: Option<Closure>,
    /// The occurrences that moved here. They share one run, also with one that was here already.
    pub moved: Option<Move>,
    /// The original time of the nearest of them, unless one was here already.
    pub moved_from: Option<Timestamp>,
}

impl CalendarFires {
    /// `None` if the schedule names no calendar, or one that does not exist.
    pub fn new(recurrence: &Recurrence, rule: &ParsedRule, calendars: &Calendars) -> Option<Self> {
        let (own, ParsedRule::Cron(cron)) = (recurrence.details.calendar.as_ref()?, rule) else {
            return None;
        };
        let fold = match recurrence.rule {
            RecurrenceRule::Cron { fold, .. } => fold,
            RecurrenceRule::Every { .. } => DstFold::Auto,
        };
        Some(Self {
            days: OpenDays::new(own, calendars, cron.zone().clone(), fold)?,
            cron: cron.clone(),
            details: Arc::new(recurrence.details.clone()),
            moves: own.moves(),
            next: None,
            position: Position::default(),
        })
    }

    /// The fire times of a schedule that is created at `now`. An earlier occurrence that moves past
    /// `now` is left out, because whatever the schedule replaces may have run it.
    pub fn starting(self, now: Timestamp) -> Self {
        self.restarted(now, &Position::default())
    }

    /// All fire times after `after`, as if the schedule and its calendars had never changed.
    pub fn after(self, after: Timestamp) -> Self {
        self.placed(after, |it| lanes::place(it, None, it.last_fired_base(after), after))
    }

    /// Like [`Self::starting`], for a schedule that had the position `old` when it was cancelled.
    pub fn restarted(self, now: Timestamp, old: &Position) -> Self {
        self.placed(now, |it| {
            // An occurrence is left out if either its original time or its target has passed.
            let left_out = it.last_passed_day(now).max(it.last_fired_base(now));
            lanes::place(it, old.lane(it.time()), left_out, now)
        })
    }

    /// The fire times of a schedule that is edited at `now`, and had the position `old` (P20.5).
    /// `late` is the base day of its first occurrence that has moved past `now` and has not run.
    pub(super) fn edited(self, now: Timestamp, old: &Position, late: Option<Day>) -> Self {
        // A changed time of day takes over from the one that it replaces, or else a change from
        // 09:00 to 10:00 would repeat the run of 09:00. Which one it replaces is unknown, so it
        // takes the lane that has consumed least, and loses no run. An added time of day is new.
        let is_added = self.cron.times_of_day(limits::MOVED_TIMES_MAX).len() > old.0.len();
        let replaced = old.0.iter().min_by_key(|lane| lane.consumed()).filter(|_| !is_added);
        self.placed(now, |it| {
            let same = old.lane(it.time()).filter(|lane| lane.consumed().is_some());
            // The new rule applies to future original times, and from the day of a late run on. A
            // target that has passed is no reason to leave an occurrence out: it has had no run.
            let passed = it.last_passed_day(now);
            let left_out = late.map_or(passed, |late| passed.min(late - 1));
            lanes::place(it, same.or(replaced), left_out, now)
        })
    }

    /// Continues at a schedule's stored next fire time and position. Call [`Self::replan`] next.
    pub fn resumed(self, next: Timestamp, position: &Position) -> Self {
        if !self.moves || position.next() == Some(next) {
            return Self { next: Some(next), position: position.clone(), ..self };
        }
        // A restore can supply a fire time without its position. All that fires earlier then counts
        // as consumed, in addition to what the position has consumed.
        let before = next.plus_micros(-1);
        self.placed(before, |it| {
            lanes::place(it, position.lane(it.time()), it.last_fired_base(before), before)
        })
    }

    /// Moves the planned times to where the calendars now put them (P20.4). Planned times up to
    /// `keep_through` stay.
    pub fn replan(mut self, now: Timestamp, keep_through: Option<Timestamp>) -> Self {
        self.change_lanes(|it, lane| match lane.at {
            None => lane,
            Some(at) if keep_through.is_some_and(|kept| at <= kept) => lane,
            Some(at) if Bug::MovedRunRepeats.is_on() && at > now => lanes::after(it, None, now),
            Some(_) => lanes::replan(it, lane, now),
        });
        self
    }

    /// The next fire time.
    pub const fn peek(&self) -> Option<Timestamp> {
        self.next
    }

    /// The position to store together with [`Self::peek`].
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Why `at` is closed, if it is.
    pub fn closure(&self, at: Timestamp) -> Option<Closure> {
        self.days.closure(at)
    }

    /// Where the calendars' dates end. The iterator continues past it, as if no holiday followed.
    pub fn dates_end(&self) -> Option<DatesEnd> {
        self.days.dates_end()
    }

    /// Each lane's next occurrence, if its original time is not after `now`. An edit could drop it.
    pub(super) fn late(&self, now: Timestamp) -> impl Iterator<Item = LateRun> {
        self.lanes().filter_map(move |(it, lane)| lanes::late_run(it, lane, now))
    }

    /// The last original time after `now` whose occurrence is consumed. An edit could repeat it.
    pub(super) fn ahead(&self, now: Timestamp) -> Option<Timestamp> {
        self.lanes().filter_map(|(it, lane)| lanes::consumed_ahead(it, lane, now)).max()
    }

    /// Consumes all fire times up to `through`, in constant time.
    pub fn skip_through(&mut self, through: Timestamp) {
        if self.next.is_none_or(|next| next > through) {
            return;
        }
        if self.moves {
            self.change_lanes(|it, lane| lanes::consume_through(it, lane, through));
        } else {
            self.next = self.unmoved_after(through);
        }
    }

    /// Consumes fire times up to the next open one, and returns it unless it is after `until` or
    /// more than a year of closures away.
    pub fn next_open(&mut self, until: Timestamp) -> Option<CalendarFire> {
        let steps_max = if self.moves { CLOSED_RUNS_MAX } else { CLOSURES_MAX };
        for _ in 0..steps_max {
            self.next.filter(|next| *next <= until)?;
            let fire = self.next()?;
            let Some(closure) = &fire.closure else { return Some(fire) };
            // The search jumps over a closure, because one may contain thousands of fire times.
            let open = match self.moves {
                true => self.days.first_open(fire.at, self.position.0.iter().map(Lane::time))?,
                false => closure.until,
            };
            self.skip_through(open.plus_micros(-1).min(until));
        }
        None
    }

    /// Fails if there are fire times, but none of them would run.
    pub fn check_opens(&self) -> Result<(), &'static str> {
        if self.next.is_none() || self.clone().next_open(Timestamp::MAX).is_some() {
            return Ok(());
        }
        Err("the calendars close every fire time of this schedule for at least a year; check \
             their weekdays, change cron_expr, or set on_closed to next or previous")
    }

    /// Places the iterator after `after`. If fire times can move, `lane` builds the lane of each of
    /// the expression's times of day.
    fn placed(mut self, after: Timestamp, lane: impl Fn(Occurrences<'_>) -> Lane) -> Self {
        if self.moves {
            let times = self.cron.times_of_day(limits::MOVED_TIMES_MAX).into_iter().map(TimeOfDay);
            self.set_lanes(times.map(|time| lane(self.occurrences(time))).collect());
        } else {
            self.next = self.unmoved_after(after);
        }
        self
    }

    fn change_lanes(&mut self, change: impl Fn(Occurrences<'_>, Lane) -> Lane) {
        if self.moves {
            self.set_lanes(self.lanes().map(|(it, lane)| change(it, lane)).collect());
        }
    }

    fn set_lanes(&mut self, lanes: Vec<Lane>) {
        self.position = Position(lanes);
        self.next = self.position.next();
    }

    fn lanes(&self) -> impl Iterator<Item = (Occurrences<'_>, Lane)> {
        self.position.0.iter().map(|lane| (self.occurrences(lane.time()), *lane))
    }

    fn occurrences(&self, time: TimeOfDay) -> Occurrences<'_> {
        Occurrences::new(&self.cron, &self.details, &self.days, time)
    }

    /// The next fire time if none can move. It may be closed: that is decided when it is due, so
    /// that an edit can still reopen it (P20.2).
    fn unmoved_after(&self, after: Timestamp) -> Option<Timestamp> {
        let ScheduleDetails { starts_at, ends_at, except, .. } = &*self.details;
        let after = starts_at.map_or(after, |start| after.max(start.plus_micros(-1)));
        self.cron.next_except(after, except).filter(|at| ends_at.is_none_or(|end| *at <= end))
    }
}

impl Iterator for CalendarFires {
    type Item = CalendarFire;

    fn next(&mut self) -> Option<CalendarFire> {
        let at = self.next?;
        // Several lanes can be due at once, because times in a daylight saving gap fire at its end.
        let due = self.lanes().filter(|(_, lane)| lane.at == Some(at));
        let mut originals: Vec<_> =
            due.flat_map(|(it, lane)| lanes::landing(it, lane, at)).collect();
        // Of two that are equally near, the earlier one counts.
        let distance = |from: Timestamp| from.as_micros().abs_diff(at.as_micros());
        let nearest = originals.iter().copied().min_by_key(|from| (distance(*from), *from));
        let moved_from = nearest.filter(|from| *from != at);
        originals.retain(|from| *from != at);
        let moved = Move::new(&originals, at, &self.days);
        self.skip_through(at);
        Some(CalendarFire { at, closure: self.closure(at), moved, moved_from })
    }
}
