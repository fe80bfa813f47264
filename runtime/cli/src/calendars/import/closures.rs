//! Collects the closed days and windows of an import, and renders the calendar file and the notes.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::limits::{CALENDAR_DATES_MAX, CALENDAR_WINDOWS_MAX};
use dtask_core::spec::calendars::{Calendar, CalendarDraft, ClosedWindow, DateDraft};
use dtask_core::spec::zone;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use jiff::civil::{Date, date};
use jiff::tz::TimeZone;

use super::condition::Condition;
use super::{CalendarImportArgs, DAY_SECONDS, date_of, day_of, printable, review};
use crate::failure::Failure;
use crate::import::{Rendered, comment};
use crate::show::out::counted;

/// The number of events that one message names.
const LABELS_MAX: usize = 50;
/// Limits the time spent on recurrence rules, in days examined: 1,000 rules for 10 years.
const WORK_MAX: i64 = 4_000_000;
const NARROW_HINT: &str = "import fewer events with --from, --through, --only or --exclude";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Note,
    /// A warning that the calendar file repeats in a comment.
    Warning,
    /// A warning about a result that may well be right, which stays out of the calendar file.
    Advice,
}

pub(super) struct Closures<'a> {
    pub args: &'a CalendarImportArgs,
    /// The zone of `--timezone`, or else this machine's.
    pub zone: TimeZone,
    pub today: i64,
    /// The first and the last day to import.
    pub from: i64,
    pub through: i64,
    /// Whether an event continues after `through`.
    pub is_cut: bool,
    now: Timestamp,
    file: String,
    /// The first day, the last day of a range or nothing, and the name.
    dates: BTreeSet<(String, String, String)>,
    days: i64,
    windows: BTreeSet<ClosedWindow>,
    /// For each file, the last day that it lists.
    last_listed: BTreeMap<String, i64>,
    work: i64,
    /// The options that select by name and have matched no event yet.
    unmatched: BTreeSet<(&'static str, &'a str)>,
    /// The columns of `--where` that no file has had yet.
    unknown_columns: BTreeSet<&'a str>,
    /// The events to which each level and message applies.
    messages: BTreeMap<(Level, String), BTreeSet<String>>,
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
        let lists =
            [("only", &args.only), ("exclude", &args.exclude), ("observance", &args.observance)];
        let patterns = lists.map(|(flag, list)| list.iter().map(move |it| (flag, it.as_str())));
        Ok(Self {
            args,
            zone: zone::find("timezone", args.timezone.as_deref().unwrap_or(local_zone))?,
            today,
            from: day_of(from),
            through: day_of(through),
            now,
            file: String::new(),
            dates: BTreeSet::new(),
            days: 0,
            windows: BTreeSet::new(),
            last_listed: BTreeMap::new(),
            is_cut: false,
            work: 0,
            unmatched: patterns.into_iter().flatten().collect(),
            unknown_columns: args.conditions.iter().map(|it| it.column.as_str()).collect(),
            messages: BTreeMap::new(),
        })
    }

    pub(super) fn start_file(&mut self, name: &str) {
        name.clone_into(&mut self.file);
    }

    pub(super) fn note(&mut self, label: &str, message: &str) {
        self.report(Level::Note, label, message);
    }

    pub(super) fn warn(&mut self, label: &str, message: &str) {
        self.report(Level::Warning, label, message);
    }

    pub(super) fn advise(&mut self, label: &str, message: &str) {
        self.report(Level::Advice, label, message);
    }

    /// Warns if `text`, which is a closed day's name or type, says that it is no full holiday.
    pub(super) fn review(&mut self, name: &str, text: &str) {
        for reason in review::doubts(text) {
            self.advise(name, &format!("closed, but {reason} (see --exclude and --where)"));
        }
    }

    fn report(&mut self, level: Level, label: &str, message: &str) {
        let labels = self.messages.entry((level, format!("{}: {message}", self.file))).or_default();
        labels.insert(if label.is_empty() { "(no name)" } else { label }.to_owned());
    }

    /// Whether `--where` selects a row or event, which needs one of the values for each column.
    /// `has` returns `None` if the file lacks the column.
    pub(super) fn meets_conditions(
        &mut self,
        name: &str,
        has: impl Fn(&Condition) -> Option<bool>,
    ) -> bool {
        let mut columns = BTreeMap::<_, bool>::new();
        for (condition, has) in self.args.conditions.iter().filter_map(|it| Some((it, has(it)?))) {
            self.unknown_columns.remove(condition.column.as_str());
            *columns.entry(&condition.column).or_default() |= has;
        }
        let is_met = columns.values().all(|has| *has);
        if !is_met {
            self.note(&printable(name), "omitted by --where");
        }
        is_met
    }

    /// Whether the options select the event with this name, which must not be shortened.
    pub(super) fn selects(&mut self, name: &str, is_observance: bool) -> bool {
        let fold = |text: &str| text.to_lowercase().replace('’', "'");
        let (args, folded) = (self.args, fold(name));
        let mut matches = |flag: &str, patterns: &[String]| {
            let found: Vec<_> = patterns.iter().filter(|it| folded.contains(&fold(it))).collect();
            self.unmatched.retain(|it| it.0 != flag || found.iter().all(|text| *text != it.1));
            !found.is_empty()
        };
        let is_wanted = matches("only", &args.only) || args.only.is_empty();
        let is_kept = matches("observance", &args.observance);
        let reason = if matches("exclude", &args.exclude) || !is_wanted && !is_kept {
            "omitted by --only or --exclude"
        } else if is_observance && !is_kept {
            "omitted as observances, which are not public holidays (see --observance)"
        } else {
            return true;
        };
        self.note(&printable(name), reason);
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

    /// Records that a file's dates are listed up to `day`, and not produced by an endless rule.
    pub(super) fn lists(&mut self, day: i64) {
        let last = self.last_listed.entry(self.file.clone()).or_insert(day);
        *last = day.max(*last);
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
        let text = |day: Date| format!("{:02}-{:02}", day.month(), day.day());
        let through = if last == first { String::new() } else { text(last) };
        // Both dates are in one leap year, and the range may continue into January.
        let days = (day_of(last) - day_of(first)).rem_euclid(366) + 1;
        self.insert((text(first), through, name.to_owned()), days)
    }

    fn insert(&mut self, entry: (String, String, String), days: i64) -> Result<(), String> {
        let name = entry.2.clone();
        self.days += if self.dates.insert(entry) { days } else { 0 };
        check_count(&name, self.days as usize, CALENDAR_DATES_MAX, "closed days")
    }

    /// Closes the time between two Unix times in seconds.
    pub(super) fn close_window(&mut self, from: i64, until: i64, name: &str) -> Result<(), String> {
        let [from, until] =
            [from, until].map(|at| Timestamp::from_micros(at.saturating_mul(1_000_000)));
        self.windows.insert(ClosedWindow { from, until, name: name.into() });
        check_count(name, self.windows.len(), CALENDAR_WINDOWS_MAX, "closed windows")
    }

    /// The dates are complete only as long as those of every file are.
    fn covers_until(&self) -> Option<Date> {
        let ends = self.last_listed.values().map(|day| date_of(*day));
        let ends = ends.map(|day| if day.month() == 1 { day } else { day.last_of_year() });
        ends.chain(self.is_cut.then(|| date_of(self.through))).min()
    }

    fn messages(&self, level: Level) -> impl Iterator<Item = String> {
        let prefix = if level == Level::Note { "note" } else { "warning" };
        let messages = self.messages.iter().filter(move |((own, _), _)| *own == level);
        messages.map(move |((_, text), labels)| format!("{prefix}: {text}: {}", listed(labels)))
    }

    /// The messages that help to judge whether `calendar` closes the right days.
    fn advice(&self, calendar: &Calendar) -> Vec<String> {
        let mut messages: Vec<_> = self.messages(Level::Advice).collect();
        messages.extend(review::summary(calendar, date_of(self.from)..=date_of(self.through)));
        if self.dates.is_empty() && self.args.weekdays.is_empty() {
            let message = "warning: the input closes only windows, which do not change business \
                days, and the calendar closes weekends; for freezes, pass --weekdays mon-sun";
            messages.push(message.to_owned());
        }
        messages
    }

    pub(super) fn render(self) -> Result<Rendered, Failure> {
        if let Some(column) = self.unknown_columns.first() {
            return Err(Failure::usage(format!("--where: no file has the column {column:?}"))
                .hint("use a column's header or its number from 1, or type for iCalendar events"));
        }
        let (args, end) = (self.args, self.covers_until());
        let period = format!("from {} through {}", date_of(self.from), date_of(self.through));
        let mut messages: Vec<_> =
            self.messages(Level::Note).chain(self.messages(Level::Warning)).collect();
        let unmatched = self.unmatched.iter();
        messages.extend(
            unmatched.map(|(flag, it)| format!("warning: --{flag} {it:?} matches nothing")),
        );
        if self.dates.is_empty() && self.windows.is_empty() {
            // An empty calendar would open every holiday, and `troubles` would never warn.
            messages.insert(0, format!("the input closes no day or time {period}"));
            messages.extend(self.messages(Level::Advice));
            return Err(Failure::usage(messages.join("\n"))
                .hint("use a current file, or change --from, --through, --only or --exclude"));
        }
        let covers_until = args.covers_until.clone().or(end.map(|day| day.to_string()));
        let covers_until = covers_until.unwrap_or_default();
        if let Some(end) =
            end.filter(|end| day_of(*end) < self.today && args.covers_until.is_none())
        {
            let advice = "use a current file, or set --covers-until if no holiday is missing";
            messages.push(format!("warning: the dates ran out after {end}; {advice}"));
        }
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
        let warnings = messages.iter().filter(|it| it.starts_with("warning")).map(|it| comment(it));
        let header = comment("Written by `dtask calendar import`.") + &warnings.collect::<String>();

        let names = self.dates.iter().map(|(_, _, name)| name.as_str());
        let names = names.chain(self.windows.iter().map(|window| &*window.name));
        let names: BTreeSet<_> = names.filter(|it| !it.is_empty()).map(str::to_owned).collect();
        messages.extend((!names.is_empty()).then(|| format!("note: closed: {}", listed(&names))));
        messages.extend(self.advice(&checked));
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
        Ok(Rendered { file: header + &crate::files::calendar::document(&calendar)?, messages })
    }
}

fn check_count(name: &str, count: usize, max: usize, what: &str) -> Result<(), String> {
    let message = || format!("{name:?} exceeds a calendar's limit of {max} {what}; {NARROW_HINT}");
    (count <= max).then_some(()).ok_or_else(message)
}

fn listed(labels: &BTreeSet<String>) -> String {
    let mut shown: Vec<_> = labels.iter().take(LABELS_MAX).cloned().collect();
    shown
        .extend((labels.len() > LABELS_MAX).then(|| format!("{} more", labels.len() - LABELS_MAX)));
    shown.join("; ")
}
