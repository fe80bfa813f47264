//! Looks for signs that a valid file closes the wrong days. A legitimate file can show each of
//! them, so the caller can accept them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dtask_core::spec::calendars::Calendar;
use jiff::civil::Date;

use super::condition::is_in;

/// Few countries have more public holidays on the working weekdays of a year.
pub(super) const HOLIDAYS_MAX: usize = 30;
/// The number of years that are counted for a date without a year, and that one message names.
pub(super) const YEARS_MAX: usize = 12;
/// The number of a column's values that are kept.
pub(super) const VALUES_MAX: usize = 8;

pub(super) const OBSERVANCES: &str = "marked as observances or optional holidays";
/// Each of these types is a day off, so a file can mix them.
const DAYS_OFF: &str = "|holiday|holidays|public|bank|federal|national|statutory|official|legal|\
                        company|corporate|closed|closure|shutdown|observed|substitute|weekend|\
                        fixed|movable|gazetted|mandatory";
/// Holidays that fall on another date each year.
const MOVABLE: &str = " easter | good friday | ascension | pentecost | whit | eid | lunar |\
                       corpus christi | diwali | chinese new year | oster| pfingst| pâques |\
                       karfreitag | monday | spring bank | summer bank | thanksgiving ";

/// Words with which publishers mark a day that is not a full holiday for everyone.
struct Doubt {
    reason: &'static str,
    /// `|` separates the phrases, and a space is the start or end of a word.
    phrases: &'static str,
    unless: &'static str,
}

const DOUBTS: [Doubt; 5] = [
    Doubt {
        reason: "marked as working days, which a calendar cannot add",
        phrases: " working day | workday | work day | working saturday | working sunday |补班|補班|\
                  上班| 班 | рабочий день | рабочая суббота | робочий день | munkanap |\
                  make up day | arbeitstag | makeup day ",
        unless: " non work| not a work| выходной |不上班|停止上班",
    },
    Doubt {
        reason: "marked as open days",
        phrases: " open | opens | opened | not closed | no closure | as usual | as normal |\
                  business hours | office hours | opening hours | working hours | trading hours |\
                  normal hours | regular hours | usual hours | standard hours | business day |\
                  trading day | office day | normal day | regular day | normal business |\
                  normal working | normal trading | regular trading | normal operation|\
                  normal service | normal schedule | regular schedule | geöffnet | ouvert| ouvré|\
                  abierto | abierta | aberto | aberta | aperto | aperta | laborable |営業日",
        unless: " not open| non business | not a business | non trading | no trading |\
                 not a trading | nicht geöffnet | non ouv| no laborable |非営業日",
    },
    Doubt {
        reason: OBSERVANCES,
        phrases: " observance | observances | not a public holiday | not a holiday | not observed |\
                  optional | floating | restricted holiday | cancelled | canceled | gedenktag |\
                  facultativo | halloween | valentine| groundhog | april fool| daylight saving",
        unless: " observance of ",
    },
    Doubt {
        reason: "marked as regional holidays",
        phrases: " regional| régional| local holiday | state holiday | state legal |\
                  district holiday | provincial | community holiday ",
        unless: "",
    },
    Doubt {
        reason: "marked as shortened days",
        phrases: " half day | halfday | 1 2 day | part day | early clos| closes early |\
                  closing early | closes at | afternoon | halbtag| сокращённый | сокращенный |\
                  short day | shortened | reduced hours | limited hours | late open| delayed open|\
                  close early | close at | closing at | noon | morning only ",
        unless: "",
    },
];

/// The reasons to doubt that a day with this name or type is closed.
pub(super) fn doubts(text: &str) -> impl Iterator<Item = &'static str> + use<> {
    let has = phrases_in(text);
    DOUBTS.iter().filter(move |it| has(it.phrases) && !has(it.unless)).map(|it| it.reason)
}

pub(super) fn is_movable(name: &str) -> bool {
    phrases_in(name)(MOVABLE)
}

fn phrases_in(text: &str) -> impl Fn(&str) -> bool + use<> {
    let words = format!(" {} ", text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), " "));
    move |phrases: &str| phrases.split_terminator('|').any(|it| words.contains(it))
}

/// Whether a file has several types of days, of which some may not be days off.
pub(super) fn are_mixed(types: &BTreeSet<String>) -> bool {
    let is_off = |it: &String| it.split([' ', '_', ',']).all(|word| is_in(DAYS_OFF, word));
    types.len() >= VALUES_MAX || types.len() > 1 && !types.iter().all(is_off)
}

/// The closed days of one year.
#[derive(Default)]
pub(super) struct Year {
    pub days: usize,
    pub working_days: usize,
    /// The working days that do not continue a closure of the same name.
    pub holidays: usize,
}

/// Counts the closed days in each year of `period` that has any.
pub(super) fn years(calendar: &Calendar, period: RangeInclusive<Date>) -> BTreeMap<i16, Year> {
    let mut names = BTreeMap::new();
    for closed in calendar.dates() {
        let own = match closed.date.year as i16 {
            0 => period.start().year()..=period.end().year(),
            year => year..=year,
        };
        let (month, day) = (closed.date.month as i8, closed.date.day as i8);
        let dates = own.take(YEARS_MAX).filter_map(|year| Date::new(year, month, day).ok());
        names.extend(dates.filter(|date| period.contains(date)).map(|date| (date, &closed.name)));
    }
    let mut years = BTreeMap::<i16, Year>::new();
    for (date, name) in &names {
        let is_working = calendar.weekdays >> date.weekday().to_monday_zero_offset() & 1 == 1;
        let continues = date.yesterday().is_ok_and(|day| names.get(&day) == Some(name));
        let year = years.entry(date.year()).or_default();
        year.days += 1;
        year.working_days += usize::from(is_working);
        year.holidays += usize::from(is_working && !continues);
    }
    years
}
