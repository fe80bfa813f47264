//! The fire times of a cron schedule that names calendars (P20.2 to P20.4). The leader, previews,
//! backfills and explanations all use this one iterator.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::open_days::{Closure, OpenDays, date_of};
use super::{Calendars, Lane, OnClosed, Position};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::cron::CronUnion;
use crate::spec::schedule::ParsedRule;
use crate::spec::{DstFold, Recurrence, RecurrenceRule, ScheduleDetails};
use crate::time::Timestamp;

/// The most closed days and windows that a search for an open fire time passes. This covers a year.
const CLOSURES_MAX: usize = 400 + limits::CALENDAR_WINDOWS_MAX;
/// The same limit if fire times move. Each step then passes a whole run of closed days.
const CLOSED_RUNS_MAX: usize = 13;
/// A day after 2099, where cron expressions end.
const DAY_MAX: i64 = 50_000;
/// More occurrences than can land on one fire time, unless an edit has left them behind.
const MERGED_MAX: usize = 4 * limits::MOVE_DAYS_MAX as usize;

/// Iterates over a schedule's fire times, including the closed ones that it skips. A new iterator is
/// empty until [`Self::starting`], [`Self::after`], [`Self::resumed`] or a similar method places it.
#[derive(Clone, Debug)]
pub struct CalendarFires {
    cron: Arc<CronUnion>,
    details: Arc<ScheduleDetails>,
    days: OpenDays,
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

/// The occurrences that moved to one fire time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The original time of the first.
    pub first: Timestamp,
    /// The original time of the last.
    pub last: Timestamp,
    pub count: u32,
    /// Why the first moved, such as `calendar uk: Christmas Day`.
    pub cause: String,
}

impl CalendarFires {
    /// `None` if the schedule names no calendar, or one that does not exist.
    pub fn new(recurrence: &Recurrence, rule: &ParsedRule, calendars: &Calendars) -> Option<Self> {
        let (own, ParsedRule::Cron(cron)) = (recurrence.details.calendar.as_ref()?, rule) else {
            return None;
        };
        let second = matches!(recurrence.rule, RecurrenceRule::Cron { fold: DstFold::Second, .. });
        Some(Self {
            days: OpenDays::new(own, calendars, cron.zone().clone(), second)?,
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
        self.placed(after, |_| None, |it, second, done| it.lane(second, done, i64::MIN, after))
    }

    /// Like [`Self::starting`], for a schedule that had the position `old` when it was cancelled.
    pub fn restarted(self, now: Timestamp, old: &Position) -> Self {
        self.placed(
            now,
            |second| old.lane(second),
            |it, second, done| it.lane(second, done, it.days.last_day(now, second), now),
        )
    }

    /// P20.5: the fire times of a schedule that is edited at `now`, and had the position `old`.
    /// `late` is the day of its first occurrence whose original time has passed, and that has not run.
    pub fn edited(self, now: Timestamp, old: &Position, late: Option<i64>) -> Self {
        // A changed time of day takes over from the one that it replaces. An added one is new.
        let is_added = self.cron.times_of_day(limits::MOVED_TIMES_MAX).len() > old.0.len();
        let replaced = old.0.iter().min_by_key(|lane| lane.done).filter(|_| !is_added);
        let before = |second| old.lane(second).filter(|lane| lane.done > i32::MIN).or(replaced);
        self.placed(now, before, |it, second, done| {
            let base = it.days.last_day(now, second).min(late.map_or(i64::MAX, |day| day - 1));
            it.lane_from(second, done, base, now)
        })
    }

    /// The day and the planned time of each occurrence whose original time is not after `now`.
    pub fn late(&self, now: Timestamp) -> impl Iterator<Item = (i64, Timestamp)> {
        self.position.0.iter().filter_map(move |lane| {
            let base = self.days.base(self.nominal_after(lane.second, lane.done.into())?);
            Some((base, lane.at?)).filter(|_| self.days.instant(base, lane.second) <= now)
        })
    }

    /// The last original time after `now` whose occurrence is consumed already.
    pub fn ahead(&self, now: Timestamp) -> Option<Timestamp> {
        let last = |lane: &Lane| {
            let from = self.days.last_day(now, lane.second).max(self.before_start(lane.second));
            let days = self.nominals(lane.second, from).take(MERGED_MAX);
            let last = days.take_while(|day| *day <= lane.done.into()).last()?;
            Some(self.days.instant(self.days.base(last), lane.second))
        };
        self.position.0.iter().filter_map(last).max()
    }

    /// Continues at a schedule's stored next fire time and position. Call [`Self::replan`] next.
    pub fn resumed(self, next: Timestamp, position: &Position) -> Self {
        match self.moves && position.next() != Some(next) {
            // A restore can supply a fire time without its position.
            true => {
                let before = next.plus_micros(-1);
                self.placed(
                    before,
                    |second| position.lane(second),
                    |it, second, done| it.lane(second, done, i64::MIN, before),
                )
            }
            false => Self { next: Some(next), position: position.clone(), ..self },
        }
    }

    /// Moves the planned times to where the calendars now put them. Times up to `keep_through` stay.
    pub fn replan(mut self, now: Timestamp, keep_through: Option<Timestamp>) -> Self {
        self.change_lanes(|it, lane| match lane.at > keep_through {
            true if Bug::MovedRunRepeats.is_on() && lane.at > Some(now) => {
                it.lane(lane.second, i32::MIN, i64::MIN, now)
            }
            true => it.reopened(lane, now).unwrap_or_else(|| it.replanned(lane, now)),
            false => lane,
        });
        self
    }

    /// The next fire time.
    pub const fn peek(&self) -> Option<Timestamp> {
        self.next
    }

    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Why `at` is closed, if it is.
    pub fn closure(&self, at: Timestamp) -> Option<Closure> {
        self.days.closure(at)
    }

    /// Consumes all fire times up to `through`, in constant time.
    pub fn skip_through(&mut self, through: Timestamp) {
        if self.next.is_none_or(|next| next > through) {
            return;
        }
        if !self.moves {
            self.next = self.plain_after(through);
        }
        self.change_lanes(|it, lane| match lane.at.filter(|at| *at <= through) {
            Some(_) => {
                let due = it.nominal_after(lane.second, lane.done.into());
                let done = due.map_or(lane.done, |day| day as i32);
                it.with_shared(
                    lane.done,
                    lane.at,
                    it.lane(lane.second, done, i64::MIN, through),
                    through,
                )
            }
            None => lane,
        });
    }

    /// Consumes fire times up to the next open one, and returns it unless it is after `until` or
    /// more than a year of closures away.
    pub fn next_open(&mut self, until: Timestamp) -> Option<CalendarFire> {
        for _ in 0..if self.moves { CLOSED_RUNS_MAX } else { CLOSURES_MAX } {
            self.next.filter(|next| *next <= until)?;
            let fire = self.next()?;
            let Some(closure) = &fire.closure else { return Some(fire) };
            let open = match self.moves {
                true => self.days.first_open(fire.at, &self.position)?,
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

    /// `before` finds the lane that a time of day continues. `lane` gets the time of day and that
    /// lane's last consumed day.
    fn placed<'a>(
        mut self,
        after: Timestamp,
        before: impl Fn(u32) -> Option<&'a Lane>,
        lane: impl Fn(&Self, u32, i32) -> Lane,
    ) -> Self {
        if self.moves {
            let place = |second| {
                let (done, shared) =
                    before(second).map_or((i32::MIN, None), |it| (it.done, it.shared_after));
                let mut new = self.with_shared(done, None, lane(&self, second, done), after);
                // Nothing runs here, so all that is consumed after an earlier mark has had no run.
                new.shared_after = shared.or(new.shared_after);
                self.reopened(new, after).unwrap_or(new)
            };
            let seconds = self.cron.times_of_day(limits::MOVED_TIMES_MAX);
            self.position = Position(seconds.into_iter().map(place).collect());
            self.next = self.position.next();
        } else {
            self.next = self.plain_after(after);
        }
        self
    }

    fn change_lanes(&mut self, change: impl Fn(&Self, Lane) -> Lane) {
        if self.moves {
            self.position = Position(self.position.0.iter().map(|it| change(self, *it)).collect());
            self.next = self.position.next();
        }
    }

    fn plain_after(&self, after: Timestamp) -> Option<Timestamp> {
        let after = self.details.starts_at.map_or(after, |start| after.max(start.plus_micros(-1)));
        self.cron.next_except(after, &self.details.except).filter(|at| self.is_before_end(*at))
    }

    /// The lane whose next occurrence is the first one with a nominal day after `done` that has a
    /// base day after `base` and fires after `after`.
    fn lane(&self, second: u32, done: i32, base: i64, after: Timestamp) -> Lane {
        self.lane_from(second, done, base.max(self.days.last_base(after, second)), after)
    }

    /// Like [`Self::lane`], but an occurrence whose time has passed moves to the next open day.
    fn lane_from(&self, second: u32, done: i32, base: i64, after: Timestamp) -> Lane {
        let start = self.before_start(second);
        let base = base.max(start);
        // A later day counts as consumed only if it has an occurrence, since an edit can add one.
        let past = base.min(self.days.last_day(after, second)).max(start);
        // The business day of a month is at most 30 days after its nominal day.
        let from = if self.days.business_day.is_some() { past - 31 } else { past }.max(done.into());
        let passed = self.nominals(second, from).take_while(|it| self.days.base(*it) <= base);
        let done = passed.last().unwrap_or(from);
        let due = self.nominal_after(second, done);
        let at = due.map(|day| self.days.base(day)).filter(|day| self.is_in_bounds(*day, second));
        let at = at.map(|day| self.target_after(day, second, after));
        Lane { second, done: done as i32, at, shared_after: None }
    }

    /// P20.3: marks the occurrences that `lane` has consumed ahead of `now`, although their run is
    /// that of an earlier one. Those up to the day `from` were consumed before, and the next was
    /// planned for `planned`.
    fn with_shared(
        &self,
        from: i32,
        planned: Option<Timestamp>,
        lane: Lane,
        now: Timestamp,
    ) -> Lane {
        let (second, last) = (lane.second, i64::from(lane.done));
        if self.days.on_closed != OnClosed::Previous
            || lane.done <= from
            || self.nominal_after(second, last - 1) != Some(last)
            || self.days.instant(self.days.base(last), second) <= now
        {
            return lane;
        }
        let run = self.days.target(self.days.base(last), second);
        // An occurrence that was planned for an earlier time has a run of its own.
        let apart =
            self.nominal_after(second, from.into()).filter(|_| planned.is_some_and(|at| at < run));
        let (run_day, from) =
            (self.days.last_day(run, second), apart.map_or(from, |day| day as i32));
        let mut days = self.nominals_from_base(second, run_day, from).take_while(|day| *day < last);
        Lane { shared_after: days.next().map(|day| day as i32), ..lane }
    }

    /// P20.4: the lane from the first occurrence on that has only shared a run, is still to
    /// come, and now lands later than the occurrence whose run it was.
    fn reopened(&self, lane: Lane, now: Timestamp) -> Option<Lane> {
        let (own, second) = (lane.shared_after.filter(|_| lane.at.is_some())?, lane.second);
        let run = self.days.target(self.days.base(i64::from(own).clamp(0, DAY_MAX)), second);
        let past = self.days.last_day(now, second).max(self.before_start(second));
        let first = self.days.last_base(now.max(run), second).max(past) + 1;
        let day = self.nominals_from_base(second, first, own).next()?;
        let base = self.days.base(day);
        (day <= lane.done.into() && self.is_in_bounds(base, second)).then(|| {
            let (done, at) = (day as i32 - 1, Some(self.target_after(base, second, now)));
            Lane { second, done, at, shared_after: Some(own).filter(|own| *own < done) }
        })
    }

    /// The nominal days after `after` whose base day is `first` or later.
    fn nominals_from_base(&self, second: u32, first: i64, after: i32) -> impl Iterator<Item = i64> {
        let before = first - if self.days.business_day.is_some() { 32 } else { 1 };
        let days = self.nominals(second, before.max(after.into()));
        days.skip_while(move |day| self.days.base(*day) < first)
    }

    /// P20.4: an edit never moves a fire time into the past, where it could not run.
    fn replanned(&self, lane: Lane, now: Timestamp) -> Lane {
        let Some((at, due)) = lane.at.zip(self.nominal_after(lane.second, lane.done.into())) else {
            return lane;
        };
        let target = self.days.target(self.days.base(due), lane.second);
        let at = match target == at || target > now {
            true => target,
            false => self.days.open_after(now.min(at.plus_micros(-1)), lane.second),
        };
        Lane { at: Some(at), ..lane }
    }

    fn target_after(&self, base: i64, second: u32, after: Timestamp) -> Timestamp {
        let target = self.days.target(base, second);
        if target > after { target } else { self.days.open_after(after, second) }
    }

    /// The original times of the occurrences that land on the lane's planned time.
    fn landing(&self, lane: &Lane, at: Timestamp) -> impl Iterator<Item = Timestamp> {
        let (second, last) = (lane.second, self.days.last_base(at, lane.second));
        let bases = self.nominals(second, lane.done.into()).map(|day| self.days.base(day));
        let bases = bases.take(MERGED_MAX).enumerate().take_while(move |(index, day)| {
            *index == 0 || *day <= last && self.is_in_bounds(*day, second)
        });
        bases.map(move |(_, day)| self.days.instant(day, second))
    }

    fn nominals(&self, second: u32, after: i64) -> impl Iterator<Item = i64> {
        let first = self.nominal_after(second, after);
        core::iter::successors(first, move |day| self.nominal_after(second, *day))
    }

    fn nominal_after(&self, second: u32, day: i64) -> Option<i64> {
        let mut day = day.clamp(-1, DAY_MAX);
        if self.days.business_day.is_some() {
            day += i64::from(date_of(day).days_in_month() - date_of(day).day());
        }
        self.cron.next_day(day, second)
    }

    /// `starts_at` and `ends_at` apply to an occurrence's original time, wherever it moves.
    fn is_in_bounds(&self, base: i64, second: u32) -> bool {
        base > self.before_start(second) && self.is_before_end(self.days.instant(base, second))
    }

    fn before_start(&self, second: u32) -> i64 {
        let start = self.details.starts_at;
        start.map_or(i64::MIN, |start| self.days.last_day(start.plus_micros(-1), second))
    }

    fn is_before_end(&self, at: Timestamp) -> bool {
        self.details.ends_at.is_none_or(|end| at <= end)
    }
}

impl Iterator for CalendarFires {
    type Item = CalendarFire;

    fn next(&mut self) -> Option<CalendarFire> {
        let at = self.next?;
        let lanes = self.position.0.iter().filter(|lane| lane.at == Some(at));
        let mut moved: Vec<_> = lanes.flat_map(|lane| self.landing(lane, at)).collect();
        let nearest = moved.iter().min_by_key(|it| (it.as_micros().abs_diff(at.as_micros()), **it));
        let moved_from = nearest.copied().filter(|from| *from != at);
        moved.retain(|from| *from != at);
        let moved = moved.iter().min().zip(moved.iter().max()).map(|(&first, &last)| {
            let cause = match self.closure(first) {
                Some(closure) if self.days.on_closed == OnClosed::Previous && first < at => {
                    format!("{closure}, and an edit came too late for an earlier day")
                }
                Some(closure) => closure.to_string(),
                None => "an edit came too late for that time".into(),
            };
            Move { first, last, count: moved.len() as u32, cause }
        });
        self.skip_through(at);
        Some(CalendarFire { at, closure: self.closure(at), moved, moved_from })
    }
}

impl Move {
    /// The detail of the audit entry for a move to `at`. It is stored, so its wording is frozen.
    pub fn detail(&self, at: Timestamp) -> String {
        let Self { first, last, count, cause } = self;
        format!("to {at} from {first} through {last}, {count} in all: {cause}")
    }

    /// Reads what [`Self::detail`] wrote.
    pub fn from_detail(detail: &str) -> Option<(Timestamp, Self)> {
        let time = |text: &str| {
            text.parse::<jiff::Timestamp>()
                .ok()
                .map(|it| Timestamp::from_micros(it.as_microsecond()))
        };
        let (at, rest) = detail.strip_prefix("to ")?.split_once(" from ")?;
        let (first, rest) = rest.split_once(" through ")?;
        let (last, rest) = rest.split_once(", ")?;
        let (count, cause) = rest.split_once(" in all: ")?;
        let (count, cause) = (count.parse().ok()?, cause.into());
        Some((time(at)?, Self { first: time(first)?, last: time(last)?, count, cause }))
    }

    /// Describes the move for people, with each time formatted by `show`.
    pub fn describe(&self, show: impl Fn(Timestamp) -> String) -> String {
        let more = match self.count {
            0 | 1 => String::new(),
            2 => format!(" and {}", show(self.last)),
            count => format!(" and {} more up to {}", count - 1, show(self.last)),
        };
        format!("moved from {} ({}){more}", show(self.first), self.cause)
    }
}
