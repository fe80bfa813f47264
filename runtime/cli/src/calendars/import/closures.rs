//! Collects the closed days and windows of an import, and renders the calendar file.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::limits::{CALENDAR_DATES_MAX, CALENDAR_WINDOWS_MAX};
use dtask_core::spec::calendars::{CalendarDraft, ClosedWindow, DateDraft};
use dtask_core::spec::zone;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use jiff::civil::{Date, date};
use jiff::tz::TimeZone;

use super::condition::{Condition, fold};
use super::report::{Report, listed};
use super::review::{HOLIDAYS_MAX, YEARS_MAX, Year};
use super::{CalendarImportArgs, DAY_SECONDS, date_of, day_of, printable, review};
use crate::failure::Failure;
use crate::import::{Rendered, comment};
use crate::show::out::counted;

/// This many dates do not all fall on a weekend by chance.
const WEEKEND_DAYS: usize = 5;
/// Limits the time spent on recurrence rules, in days examined: 1,000 rules for 10 years.
const WORK_MAX: i64 = 4_000_000;
const NARROW_HINT: &str = "import fewer events with --from, --through, --only or --exclude";

pub(super) struct Closures<'a> {
    pub args: &'a CalendarImportArgs,
    pub report: Report<'a>,
    /// The zone of `--timezone`, or else this machine's.
    pub zone: TimeZone,
    pub today: i64,
    /// The first and the last day to import.
    pub from: i64,
    pub through: i64,
    /// Whether an event continues after `through`.
    pub is_cut: bool,
    /// How often something was closed, including duplicates.
    pub count: usize,
    now: Timestamp,
    /// The first day, the last day of a range or nothing, and the name.
    dates: BTreeSet<(String, String, String)>,
    days: i64,
    windows: BTreeSet<ClosedWindow>,
    /// For each file, the last day that it lists in each year.
    last_listed: BTreeMap<String, BTreeMap<i16, Date>>,
    work: i64,
    /// The columns of `--where` that no file has had yet.
    unknown_columns: BTreeSet<&'a str>,
}

impl<'a> Closures<'a> {
    pub(super) fn new(
        args: &'a CalendarImportArgs,
        local_zone: &str,
        now: Timestamp,
    ) -> Result<Self, Failure> {
        let today = now.as_micros() / 1_000_000 / DAY_SECONDS;
        let year = date_of(today).year().min(9000);
        let from = args.from.unwrap_or(date(year - 1, 1, 1));
        let through = args.through.unwrap_or(date(year + 5, 12, 31));
        if through < from {
            let message = format!("the period from {from} through {through} is empty");
            return Err(Failure::usage(message).hint("set --from to a day before --through"));
        }
        Ok(Self {
            args,
            report: Report::new(args),
            zone: zone::find("timezone", args.timezone.as_deref().unwrap_or(local_zone))?,
            today,
            from: day_of(from),
            through: day_of(through),
            now,
            count: 0,
            dates: BTreeSet::new(),
            days: 0,
            windows: BTreeSet::new(),
            last_listed: BTreeMap::new(),
            is_cut: false,
            work: 0,
            unknown_columns: args.conditions.iter().map(|it| it.column.as_str()).collect(),
        })
    }

    /// Doubts a closed day if `text`, which is its name or type, says that it is no full holiday,
    /// unless the options select it by that mark or by its whole name.
    pub(super) fn review(&mut self, name: &str, text: &str) {
        let args = self.args;
        for reason in review::doubts(text) {
            let mut chosen = args.only.iter().chain(args.conditions.iter().map(|it| &it.value));
            let is_chosen = chosen
                .any(|it| fold(it) == fold(name) || review::doubts(it).any(|own| own == reason));
            let is_kept = reason == review::OBSERVANCES
                && args.observance.iter().any(|it| contains(name, it));
            if !is_chosen && !is_kept {
                self.report.doubt(&printable(name), &format!("closed, but {reason}"));
            }
        }
    }

    /// Doubts a column whose values seem to say which rows apply, unless `--where` selects by it.
    pub(super) fn review_column(&mut self, name: &str, values: &BTreeSet<String>) {
        if !self.selects_by(name) {
            let name = printable(name);
            let values: Vec<_> = values.iter().map(|it| printable(it)).collect();
            let message = format!(
                "days are closed for each of the values {values:?}; select some with \
                 --where '{name}=VALUE', or accept the column"
            );
            self.report.doubt(&name, &message);
        }
    }

    pub(super) fn selects_by(&self, column: &str) -> bool {
        self.args.conditions.iter().any(|it| it.column == fold(column))
    }

    /// Whether the options select the event or row with this name, which must not be shortened.
    /// It needs one of the values for each column of `--where`, and `has` returns `None` if the
    /// file lacks the column.
    pub(super) fn selects(
        &mut self,
        name: &str,
        is_observance: bool,
        has: impl Fn(&Condition) -> Option<bool>,
    ) -> bool {
        let (args, unmatched) = (self.args, &mut self.report.unmatched);
        let mut columns = BTreeMap::<_, bool>::new();
        for (condition, has) in args.conditions.iter().filter_map(|it| Some((it, has(it)?))) {
            self.unknown_columns.remove(condition.column.as_str());
            *columns.entry(&condition.column).or_default() |= has;
            if has {
                unmatched.remove(&("--where", condition.text.as_str()));
            }
        }
        let mut matches = |option: &str, patterns: &[String]| {
            let found: Vec<_> = patterns.iter().filter(|it| contains(name, it)).collect();
            unmatched.retain(|it| it.0 != option || found.iter().all(|text| *text != it.1));
            !found.is_empty()
        };
        let is_wanted = matches("--only", &args.only) || args.only.is_empty();
        let is_kept = matches("--observance", &args.observance);
        let reason = if matches("--exclude", &args.exclude) || !is_wanted && !is_kept {
            "omitted by --only or --exclude"
        } else if !columns.values().all(|has| *has) {
            "omitted by --where"
        } else if is_observance && !is_kept {
            "omitted as observances, which are not public holidays (see --observance)"
        } else {
            return true;
        };
        self.report.note(&printable(name), reason);
        false
    }

    /// Counts days that were examined, and fails when there are too many.
    pub(super) fn spend(&mut self, days: i64) -> Result<(), String> {
        self.work += days.max(0);
        let advice = "remove recurring events from the file, or use --only or an earlier --through";
        (self.work <= WORK_MAX).then_some(()).ok_or_else(|| {
            format!("its recurrence rules span more than the limit of {WORK_MAX} days; {advice}")
        })
    }

    /// Records that a file lists these days, which are not produced by an endless rule.
    pub(super) fn lists(&mut self, first: i64, last: i64) {
        let first = date_of(first);
        let last = date_of(last).min(first.last_of_year());
        let years = self.last_listed.entry(self.report.file.clone()).or_default();
        years.entry(first.year()).and_modify(|day| *day = last.max(*day)).or_insert(last);
    }

    /// Whether these days are in the period to import.
    pub(super) fn admits(&mut self, first: i64, last: i64) -> bool {
        self.is_cut |= first > self.through;
        self.from <= last && first <= self.through
    }

    pub(super) fn close_days(&mut self, first: i64, last: i64, name: &str) -> Result<(), String> {
        if !self.admits(first, last) {
            return Ok(());
        }
        let through = if last > first { date_of(last).to_string() } else { String::new() };
        self.insert((date_of(first).to_string(), through, name.to_owned()), last - first + 1)
    }

    pub(super) fn close_yearly(
        &mut self,
        first: Date,
        last: Date,
        name: &str,
    ) -> Result<(), String> {
        if review::is_movable(name) {
            let message =
                "closed on the same date in every year, but named like holidays that move";
            self.report.doubt(name, message);
        }
        let text = |day: Date| format!("{:02}-{:02}", day.month(), day.day());
        let through = if last == first { String::new() } else { text(last) };
        // Both dates are in one leap year, and the range may continue into January.
        let days = (day_of(last) - day_of(first)).rem_euclid(366) + 1;
        self.insert((text(first), through, name.to_owned()), days)
    }

    fn insert(&mut self, entry: (String, String, String), days: i64) -> Result<(), String> {
        let name = entry.2.clone();
        self.count += 1;
        self.days += if self.dates.insert(entry) { days } else { 0 };
        check_count(&name, self.days as usize, CALENDAR_DATES_MAX, "closed days")
    }

    /// Closes the time between two Unix times in seconds.
    pub(super) fn close_window(&mut self, from: i64, until: i64, name: &str) -> Result<(), String> {
        let [from, until] =
            [from, until].map(|at| Timestamp::from_micros(at.saturating_mul(1_000_000)));
        self.count += 1;
        self.windows.insert(ClosedWindow { from, until, name: name.into() });
        check_count(name, self.windows.len(), CALENDAR_WINDOWS_MAX, "closed windows")
    }

    /// The dates are complete only as long as those of every file are.
    fn covers_until(&self) -> Option<Date> {
        let ends = self.last_listed.values().filter_map(|years| years.values().last().copied());
        let ends = ends.map(|day| if day.month() == 1 { day } else { day.last_of_year() });
        ends.chain(self.is_cut.then(|| date_of(self.through))).min()
    }

    /// Looks at the whole result, whose dates end with `end`.
    fn review_years(&mut self, years: &BTreeMap<i16, Year>, end: Option<Date>) {
        self.report.file.clear();
        for (year, _) in years.iter().filter(|(_, it)| it.holidays > HOLIDAYS_MAX) {
            let message = format!("more than {HOLIDAYS_MAX} holidays fall on working weekdays in");
            self.report.doubt(&year.to_string(), &message);
        }
        let days: usize = years.values().map(|it| it.days).sum();
        let has_effect = years.values().any(|it| it.working_days > 0);
        if self.args.weekdays.is_empty()
            && (self.dates.is_empty() || !has_effect && days >= WEEKEND_DAYS)
        {
            let message = "the input closes no whole day from Monday to Friday; pass the working \
                weekdays, such as for freezes";
            self.report.refuse("--weekdays mon-sun", message);
        }
        let Some(end) = end.filter(|_| self.args.covers_until.is_none()) else { return };
        let advice = "use a current and complete file, or pass --covers-until";
        if day_of(end) < self.today.min(self.through) {
            self.report.refuse(&end.to_string(), &format!("the dates have run out; {advice}"));
        }
        // An endless rule can skip a year, but a list that does so is incomplete.
        if let Some(first) = years.keys().next().filter(|_| !self.last_listed.is_empty()) {
            let coming = date_of(self.today).year().max(*first)..=end.year();
            let coming = coming.filter(|year| *year <= date_of(self.through).year());
            for year in coming.filter(|year| !years.contains_key(year)) {
                self.report.refuse(&year.to_string(), &format!("a year has no dates; {advice}"));
            }
        }
        self.review_ends(end);
    }

    /// Doubts each file that stops in the middle of a year that the calendar covers, as the list of
    /// a fiscal year or a cut download does. A year is taken to be complete if it reaches Christmas,
    /// or the month in which the file's previous year ends.
    fn review_ends(&mut self, end: Date) {
        let reach = |day: Date| day.month() + i8::from((day.month(), day.day()) >= (12, 24));
        for (file, years) in &self.last_listed {
            let mut days = years.values().rev().copied();
            let Some(last) = days.next().filter(|last| *last < end) else { continue };
            if reach(last) < reach(days.next().unwrap_or_else(|| last.last_of_year())) {
                self.report.file.clone_from(file);
                let message = format!(
                    "the dates stop at {last}, so later holidays may be missing; pass \
                     --covers-until, or accept that the year has no others"
                );
                self.report.doubt(&format!("end of {}", last.year()), &message);
            }
        }
    }

    pub(super) fn render(mut self) -> Result<Rendered, Failure> {
        if let Some(column) = self.unknown_columns.first() {
            return Err(Failure::usage(format!("--where: no file has the column {column:?}"))
                .hint("use a column's header or its number from 1, or type for iCalendar events"));
        }
        let (args, end) = (self.args, self.covers_until());
        let period = format!("from {} through {}", date_of(self.from), date_of(self.through));
        if self.dates.is_empty() && self.windows.is_empty() {
            // An empty calendar would open every holiday, and `troubles` would never warn.
            let mut messages = self.report.check()?;
            messages.insert(0, format!("the input closes no day or time {period}"));
            return Err(Failure::usage(messages.join("\n"))
                .hint("use a current file, or change --from, --through, --only or --exclude"));
        }
        let covers_until = args.covers_until.clone().or(end.map(|day| day.to_string()));
        let covers_until = covers_until.unwrap_or_default();
        let dates =
            self.dates.iter().map(|(date, through, name)| DateDraft { date, through, name });
        let draft = CalendarDraft {
            owner: "",
            weekdays: &args.weekdays,
            dates: dates.collect(),
            windows: self.windows.iter().cloned().collect(),
            covers_until: &covers_until,
        };
        let checked = draft.check(self.now)?;
        let runs_out = checked.runs_out_after();
        let years = review::years(&checked, date_of(self.from)..=date_of(self.through));
        self.review_years(&years, end);
        let mut messages = self.report.check()?;

        let names = self.dates.iter().map(|(_, _, name)| name.as_str());
        let names = names.chain(self.windows.iter().map(|window| &*window.name));
        let names: BTreeSet<_> = names.filter(|it| !it.is_empty()).map(str::to_owned).collect();
        messages.extend((!names.is_empty()).then(|| format!("note: closed: {}", listed(&names))));
        let counts = years.iter().map(|(year, it)| format!("{} in {year}", it.working_days));
        let counts = counts.take(YEARS_MAX).reduce(|all, next| format!("{all}, {next}"));
        messages.extend(counts.map(|it| format!("note: closed working weekdays: {it}")));
        messages.push(format!(
            "wrote {} and {} {period}{}",
            counted(checked.day_count(), "closed day"),
            counted(self.windows.len(), "window"),
            runs_out.map(|day| format!("; the dates run out after {day}")).unwrap_or_default()
        ));
        let dates = self.dates.into_iter();
        let windows = self.windows.into_iter().map(|window| v1::ClosedWindow {
            from: Some(window.from.as_micros()),
            until: Some(window.until.as_micros()),
            name: window.name.into(),
        });
        let calendar = v1::Calendar {
            name: args.name.clone(),
            weekdays: args.weekdays.clone(),
            dates: dates
                .map(|(date, through, name)| v1::ClosedDate { date, through, name })
                .collect(),
            windows: windows.collect(),
            covers_until,
            ..Default::default()
        };
        let header = comment("Written by `dtask calendar import`.");
        Ok(Rendered { file: header + &crate::files::calendar::document(&calendar)?, messages })
    }
}

fn check_count(name: &str, count: usize, max: usize, what: &str) -> Result<(), String> {
    let message = || format!("{name:?} exceeds a calendar's limit of {max} {what}; {NARROW_HINT}");
    (count <= max).then_some(()).ok_or_else(message)
}

fn contains(name: &str, pattern: &str) -> bool {
    let fold = |text: &str| text.to_lowercase().replace('’', "'");
    fold(name).contains(&fold(pattern))
}
