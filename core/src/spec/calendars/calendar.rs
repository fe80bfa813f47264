//! A calendar: its weekdays, closed dates and closed windows, with their lookup and encoding.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString as _;
use alloc::sync::Arc;
use alloc::vec::Vec;

use jiff::civil::Date;

use super::day::{Day, TimeOfDay};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::spec::excluded_date::ExcludedDate;
use crate::time::Timestamp;

/// The calendars of a cluster, by their qualified names.
pub type Calendars = BTreeMap<Box<str>, Arc<StoredCalendar>>;

/// The value of [`Calendar::covers_until`] for dates that never run out.
pub const FOREVER: ExcludedDate = ExcludedDate { year: 9999, month: 12, day: 31 };

/// A calendar as the cluster stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCalendar {
    pub calendar: Calendar,
    /// Starts at 1, and grows with each change.
    pub revision: u32,
    pub updated_at: Timestamp,
    /// The calendar holds no schedule, because it has no `covers_until` and its dates had run out
    /// when the cluster reached level 5. Any change clears this. Level 5.
    pub end_is_ignored: bool,
}

/// A validated calendar. Its dates have no time zone: each schedule reads them in its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Calendar {
    /// The team or directory that manages the calendar. May be empty.
    pub owner: Box<str>,
    /// The working weekdays, where bit 0 is Monday.
    pub weekdays: u8,
    /// The last day for which the closed dates are complete, if it was given.
    pub covers_until: Option<ExcludedDate>,
    dates: Vec<ClosedDate>,
    windows: Vec<ClosedWindow>,
    /// For each window, the latest end among it and the windows before it.
    reach: Vec<Timestamp>,
}

/// A day that is closed, in one year or in every year.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClosedDate {
    pub date: ExcludedDate,
    /// The holiday's name. May be empty.
    pub name: Box<str>,
}

/// A closed period from `from` up to, but not including, `until`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClosedWindow {
    pub from: Timestamp,
    pub until: Timestamp,
    /// May be empty.
    pub name: Box<str>,
}

impl Calendar {
    /// Sorts the entries and removes repeated ones. [`super::CalendarDraft`] also validates them.
    pub fn new(weekdays: u8, mut dates: Vec<ClosedDate>, mut windows: Vec<ClosedWindow>) -> Self {
        dates.sort_unstable();
        dates.dedup();
        windows.sort_unstable();
        windows.dedup();
        let ends = windows.iter().scan(Timestamp::from_micros(i64::MIN), |latest, window| {
            *latest = window.until.max(*latest);
            Some(*latest)
        });
        let reach = ends.collect();
        Self { owner: Box::default(), weekdays, covers_until: None, dates, windows, reach }
    }

    /// The closed dates in order, starting with those of every year.
    pub fn dates(&self) -> &[ClosedDate] {
        &self.dates
    }

    /// The number of closed dates. A date with several names counts once.
    pub fn day_count(&self) -> usize {
        self.dates.chunk_by(|a, b| a.date == b.date).count()
    }

    /// The closed windows by their start. They may overlap.
    pub fn windows(&self) -> &[ClosedWindow] {
        &self.windows
    }

    /// The number of dates and windows.
    pub fn entries(&self) -> usize {
        self.dates.len() + self.windows.len()
    }

    /// The day after which holidays are probably missing: `covers_until`, or else the end of the
    /// last year that has a date. A list that ends in January, as with next New Year's Day, says
    /// nothing about the rest of that year. `None` if the dates never run out.
    pub fn runs_out_after(&self) -> Option<ExcludedDate> {
        let last = self.dates.last().map(|last| last.date).filter(|last| last.year > 0);
        let end = last
            .map(|it| if it.month == 1 { it } else { ExcludedDate { year: it.year, ..FOREVER } });
        self.covers_until.or(end).filter(|day| *day != FOREVER)
    }

    /// The end in UTC of the day [`Self::runs_out_after`].
    pub fn runs_out_at(&self) -> Option<Timestamp> {
        let next = Day::of(self.runs_out_after()?)? + 1;
        Some(Timestamp::from_seconds(next.local_seconds(TimeOfDay::MIDNIGHT)))
    }

    /// An upper bound on the size of the encoding.
    pub fn bytes(&self) -> usize {
        let dates = self.dates.iter().map(|it| it.name.len());
        let names: usize = dates.chain(self.windows.iter().map(|it| it.name.len())).sum();
        self.owner.len() + names + 18 * (self.entries() + 1)
    }

    fn holiday(&self, day: Date) -> Option<&ClosedDate> {
        let (month, number) = (day.month() as u8, day.day() as u8);
        [day.year().max(0) as u16, 0].into_iter().find_map(|year| {
            let date = ExcludedDate { year, month, day: number };
            let first = self.dates.partition_point(|it| it.date < date);
            self.dates.get(first).filter(|it| it.date == date)
        })
    }

    pub(super) fn is_open_on(&self, day: Date) -> bool {
        self.weekdays >> day.weekday().to_monday_zero_offset() & 1 == 1
            && self.holiday(day).is_none()
    }

    /// The name of the holiday or weekday, if the day is closed.
    pub(super) fn closure_on(&self, day: Date) -> Option<Box<str>> {
        match self.holiday(day) {
            Some(it) if it.name.is_empty() => Some(day.to_string().into()),
            Some(it) => Some(it.name.clone()),
            None if self.is_open_on(day) => None,
            None => Some(format!("{:?}", day.weekday()).into()),
        }
    }

    pub(super) fn window_at(&self, at: Timestamp) -> Option<&ClosedWindow> {
        self.windows.get(self.reach.partition_point(|end| *end <= at)).filter(|it| it.from <= at)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_text(&self.owner);
        out.put_u8(self.weekdays);
        out.put_option(self.covers_until, |out, date| date.put(out));
        out.put_list(&self.dates, |out, it| {
            it.date.put(out);
            out.put_text(&it.name);
        });
        out.put_list(&self.windows, |out, it| {
            out.put_time(it.from);
            out.put_time(it.until);
            out.put_text(&it.name);
        });
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let text = |from: &mut Cursor<'_>| {
            let text = Some(from.text()?).filter(|it| it.len() <= 4 * limits::NAME_CHARS_MAX);
            text.map(Box::from).ok_or(DecodeError::Range("a calendar"))
        };
        let (owner, weekdays) = (text(from)?, from.u8()?);
        let covers_until = from.option(ExcludedDate::read)?;
        let dates = from.list(limits::CALENDAR_DATES_MAX, |from| {
            Ok(ClosedDate { date: ExcludedDate::read(from)?, name: text(from)? })
        })?;
        let windows = from.list(limits::CALENDAR_WINDOWS_MAX, |from| {
            Ok(ClosedWindow { from: from.time()?, until: from.time()?, name: text(from)? })
        })?;
        if !dates.is_sorted_by(|a, b| a < b) || !windows.is_sorted_by(|a, b| a < b) {
            return Err(DecodeError::Range("a calendar"));
        }
        Ok(Self { owner, covers_until, ..Self::new(weekdays, dates, windows) })
    }
}

impl StoredCalendar {
    /// The day after which the calendar holds its schedules, if it ever does.
    pub fn holds_after(&self) -> Option<ExcludedDate> {
        self.calendar.runs_out_after().filter(|_| !self.end_is_ignored)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>, name: &str) {
        out.put_text(name);
        out.put_u32(self.revision);
        out.put_time(self.updated_at);
        self.calendar.put(out);
        if self.end_is_ignored {
            out.put_flag(true);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(Box<str>, Self), DecodeError> {
        let (name, revision, updated_at) = (from.text()?.into(), from.u32()?, from.time()?);
        let calendar = Calendar::read(from)?;
        let end_is_ignored = match from.trailing(Cursor::flag)? {
            Some(false) => return Err(DecodeError::Trailing),
            flag => flag.is_some(),
        };
        Ok((name, Self { calendar, revision, updated_at, end_is_ignored }))
    }
}
