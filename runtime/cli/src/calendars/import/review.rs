//! Looks for signs that a valid file closes the wrong days. A legitimate file can show each of
//! them, so they only cause warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dtask_core::spec::calendars::Calendar;
use jiff::civil::Date;

/// Few countries have more public holidays on the working weekdays of a year.
const HOLIDAYS_MAX: usize = 30;
/// The number of years that one message names.
const YEARS_MAX: usize = 12;

pub(super) const WORKING_DAYS: &str = "marked as working days; a calendar cannot add working days";

/// Words with which publishers mark a day that is not a full holiday for everyone.
struct Doubt {
    reason: &'static str,
    /// `|` separates the phrases, and a space is the start or end of a word.
    phrases: &'static str,
    unless: &'static str,
}

const DOUBTS: [Doubt; 4] = [
    Doubt {
        reason: WORKING_DAYS,
        phrases: " working day | workday | work day | working saturday | working sunday |补班|補班|\
                  上班| 班 | рабочий день | рабочая суббота | робочий день | munkanap | arbeitstag ",
        unless: " non work| not a work| выходной |不上班|停止上班",
    },
    Doubt {
        reason: "marked as observances or optional holidays",
        phrases: " observance | not a public holiday | optional | restricted holiday |\
                  facultativo | halloween | valentine| groundhog | april fool| daylight saving",
        unless: " observance of ",
    },
    Doubt {
        reason: "marked as regional holidays",
        phrases: " regional | local holiday | state holiday | state legal | district holiday |\
                  provincial | community holiday ",
        unless: "",
    },
    Doubt {
        reason: "marked as shortened days",
        phrases: " half day | part day | early close | early closing | сокращённый | сокращенный ",
        unless: "",
    },
];

/// The reasons to doubt that a day with this name or type is closed.
pub(super) fn doubts(text: &str) -> impl Iterator<Item = &'static str> + use<> {
    let words = format!(" {} ", text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), " "));
    let has = move |phrases: &str| phrases.split_terminator('|').any(|it| words.contains(it));
    DOUBTS.iter().filter(move |it| has(it.phrases) && !has(it.unless)).map(|it| it.reason)
}

/// Counts the closed working weekdays in each year of `period`, and warns about unusual counts.
pub(super) fn summary(calendar: &Calendar, period: RangeInclusive<Date>) -> Vec<String> {
    let (mut days, mut years) = (BTreeSet::new(), BTreeSet::new());
    for closed in calendar.dates().iter().map(|it| it.date) {
        let own = match closed.year as i16 {
            0 => period.start().year()..=period.end().year(),
            year => year..=year,
        };
        let own = own.take(YEARS_MAX);
        let dates = own.filter_map(|it| Date::new(it, closed.month as i8, closed.day as i8).ok());
        for date in dates.filter(|date| period.contains(date)) {
            years.insert(date.year());
            if calendar.weekdays >> date.weekday().to_monday_zero_offset() & 1 == 1 {
                days.insert(date);
            }
        }
    }
    let (Some(&first), Some(&last)) = (years.first(), years.last()) else { return Vec::new() };
    let mut counts: BTreeMap<_, _> = (first..=last).map(|year| (year, 0)).collect();
    days.iter().for_each(|day| *counts.entry(day.year()).or_default() += 1);

    let shown = |items: Vec<String>| {
        let rest = if items.len() > YEARS_MAX { " and later" } else { "" };
        (!items.is_empty()).then(|| items[..items.len().min(YEARS_MAX)].join(", ") + rest)
    };
    let from = |least: usize| {
        let counts = counts.iter().filter(|(_, count)| **count >= least);
        shown(counts.map(|(year, count)| format!("{count} in {year}")).collect())
    };
    let empty = counts.keys().filter(|year| days.is_empty() || !years.contains(*year));
    let empty = shown(empty.map(ToString::to_string).collect()).map(|years| {
        format!("warning: no working weekday is closed in {years}; check the dates and --weekdays")
    });
    let many = from(HOLIDAYS_MAX + 1).map(|counts| {
        format!(
            "warning: more than {HOLIDAYS_MAX} working weekdays a year are closed ({counts}); if \
             some are not holidays, select days with --only, --exclude or --where"
        )
    });
    let all = from(0).map(|counts| format!("note: closed working weekdays: {counts}"));
    [all, empty, many].into_iter().flatten().collect()
}
