//! Writes lists of dates and iCalendar files from fuzzer bytes. `dtask calendar import` must close
//! exactly their days and windows, and keep each name as text.

use std::collections::BTreeSet;

use arbitrary::{Result, Unstructured};
use dtask_core::spec::zone;
use dtask_core::time::Timestamp;
use jiff::ToSpan as _;
use jiff::civil::{Date, date};

use crate::calendar_files::{Closures, imported, window};

/// The period that an import has by default at the time of `calendar_files`.
const FIRST_DAY: Date = date(2026, 1, 1);
const LAST_DAY: Date = date(2032, 12, 31);

/// The formats of a date in a list, each with the option that it needs.
const FORMATS: [(&str, Option<&str>); 8] = [
    ("%Y-%m-%d", None),
    ("%Y%m%d", None),
    ("%d.%m.%Y", None),
    ("%-d %B %Y", None),
    ("%B %-d, %Y", None),
    ("%a %d %b %Y", None),
    ("%d/%m/%Y", Some("--date-order=dmy")),
    ("%-m/%-d/%Y", Some("--date-order=mdy")),
];
const ZONES: [&str; 4] = ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"];

#[derive(Clone, Copy, arbitrary::Arbitrary)]
enum Repeat {
    Daily,
    Weekly,
    Monthly,
    /// On the same weekday of the month, such as its second Monday.
    Weekday,
    Yearly,
}

/// A list in one format. Without the option that the format needs, it can also be refused.
pub(crate) fn list(u: &mut Unstructured<'_>) -> Result<()> {
    let ((format, option), separator) = (*u.choose(&FORMATS)?, *u.choose(&[",", ";", "\t"])?);
    let (given, is_utf16) = (if u.arbitrary()? { option } else { None }, u.ratio(1, 8)?);
    let mut text = u.choose(&["", "# Holidays\n", "Date,Name\n"])?.replace(',', separator);
    let mut expected = Closures::new();
    for _ in 0..u.int_in_range(1..=6)? {
        let (first, length) = (day(u)?, u.int_in_range(0..=3_i32)?);
        // A name with digits could have a further date, and one that is a weekday is dropped.
        let name = format!("x{}", name(u)?.replace(|c: char| c.is_ascii_digit(), ""));
        text += &first.strftime(format).to_string();
        if length > 0 {
            let last = first + length.days();
            text += &format!("{}{}", u.choose(&[" to ", " .. "])?, last.strftime(format));
        }
        text += &format!("{separator}\"{}\"\n", name.replace('"', "\"\""));
        let days = first.series(1.day()).take(length as usize + 1);
        expected.extend(days.map(|day| (day.to_string(), one_line(&name))));
    }
    // A line that starts so makes the file an iCalendar file.
    if text.to_ascii_uppercase().contains("BEGIN:V") {
        return Ok(());
    }
    let file = match is_utf16 {
        true => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        false => text.clone().into_bytes(),
    };
    match confirmed(&file, given, &expected) {
        Err(error) if given != option && error.contains("is ambiguous") => {}
        closed => assert_eq!(closed, Ok(Some(expected)), "{text}"),
    }
    Ok(())
}

/// An iCalendar file, whose lines are folded at any character.
pub(crate) fn events(u: &mut Unstructured<'_>) -> Result<()> {
    let (mut text, mut expected) = ("BEGIN:VCALENDAR\nVERSION:2.0\n".to_owned(), Closures::new());
    let width = u.int_in_range(16..=75)?;
    for uid in 0..u.int_in_range(1..=3)? {
        text += &format!("BEGIN:VEVENT\nUID:{uid}\n{}END:VEVENT\n", event(u, &mut expected)?);
    }
    text += "END:VCALENDAR";
    let fold = |line: &str| {
        let chars = Vec::from_iter(line.chars());
        Vec::from_iter(chars.chunks(width).map(String::from_iter)).join("\r\n ")
    };
    let file = Vec::from_iter(text.split('\n').map(fold)).join("\r\n").into_bytes();
    assert_eq!(confirmed(&file, None, &expected), Ok(Some(expected)), "{text}");
    Ok(())
}

/// Imports a file with the options that confirm its arbitrary names and years.
fn confirmed(
    file: &[u8],
    option: Option<&str>,
    expected: &Closures,
) -> std::result::Result<Option<Closures>, String> {
    let years = (FIRST_DAY.year()..=LAST_DAY.year()).map(|year| year.to_string());
    let names = BTreeSet::from_iter(expected.iter().map(|(_, name)| name.clone()).chain(years));
    let accepted = Vec::from_iter(names.iter().map(|name| format!("--accept={name}")));
    let others = ["--covers-until=forever", "--weekdays=mon-fri"].into_iter().chain(option);
    imported(file, &Vec::from_iter(accepted.iter().map(String::as_str).chain(others)))
}

/// The properties of a series of days or windows. Its occurrences are found day by day.
fn event(u: &mut Unstructured<'_>, expected: &mut Closures) -> Result<String> {
    let (start, repeat, interval) = (day(u)?, u.arbitrary::<Repeat>()?, u.int_in_range(1..=3)?);
    let (count, omitted) = (u.int_in_range(1..=12)?, u.int_in_range(0..=12)?);
    let all = start.series(1.day()).take_while(|day| *day <= LAST_DAY).zip(0..);
    let all = all.filter(|(day, index)| repeat.matches(start, *day, *index, interval));
    let mut days = Vec::from_iter(all.map(|(day, _)| day).take(count));
    // The hours include those that daylight saving skips and repeats.
    let (hour, minutes, zone_name) =
        (u.int_in_range(1..=23_i8)?, u.int_in_range(1..=600_i64)?, *u.choose(&ZONES)?);
    let (is_all_day, length) = (u.arbitrary::<bool>()?, u.int_in_range(1..=3_i32)?);
    let value = |day: Date| match is_all_day {
        true => format!(";VALUE=DATE:{}", day.strftime("%Y%m%d")),
        false => format!(";TZID={zone_name}:{}T{hour:02}3000", day.strftime("%Y%m%d")),
    };
    let end = match days.last() {
        Some(last) if is_all_day && u.arbitrary()? => format!("UNTIL={}", last.strftime("%Y%m%d")),
        _ => format!("COUNT={count}"),
    };
    let mut text = format!("DTSTART{}\n", value(start));
    text += &format!("RRULE:{};INTERVAL={interval};{end}\n", repeat.rule(start));
    text += &match is_all_day {
        true => format!("DTEND{}\n", value(start + length.days())),
        false => format!("DURATION:PT{minutes}M\n"),
    };
    if omitted < days.len() {
        text += &format!("EXDATE{}\n", value(days.remove(omitted)));
    }
    let (name, zone) = (name(u)?, zone::find("", zone_name).expect("it is a zone"));
    for day in days {
        let from = zone.to_timestamp(day.at(hour, 30, 0, 0)).expect("it is in range").as_second();
        let [from, until] = [from, from + 60 * minutes].map(Timestamp::from_seconds);
        let closed = match is_all_day {
            true => day.series(1.day()).take(length as usize).map(|it| it.to_string()).collect(),
            false => vec![window(from, until)],
        };
        expected.extend(closed.into_iter().map(|it| (it, one_line(&name))));
    }
    let escaped = name.replace('\\', "\\\\").replace(';', "\\;").replace(',', "\\,");
    Ok(format!("{text}SUMMARY:{}\n", escaped.replace('\n', "\\n")))
}

impl Repeat {
    fn rule(self, start: Date) -> String {
        match self {
            Self::Daily => "FREQ=DAILY".to_owned(),
            Self::Weekly => "FREQ=WEEKLY".to_owned(),
            Self::Monthly => "FREQ=MONTHLY".to_owned(),
            Self::Weekday => {
                let weekday = start.strftime("%a").to_string().to_uppercase();
                format!("FREQ=MONTHLY;BYDAY={}{}", week_of(start), &weekday[..2])
            }
            Self::Yearly => "FREQ=YEARLY".to_owned(),
        }
    }

    /// Whether the series has an occurrence on `day`, which is `index` days after its start.
    fn matches(self, start: Date, day: Date, index: i32, interval: i32) -> bool {
        let months =
            12 * i32::from(day.year() - start.year()) + i32::from(day.month() - start.month());
        match self {
            Self::Daily => index % interval == 0,
            Self::Weekly => index % (7 * interval) == 0,
            Self::Monthly => months % interval == 0 && day.day() == start.day(),
            Self::Weekday => {
                months % interval == 0 && index % 7 == 0 && week_of(day) == week_of(start)
            }
            Self::Yearly => months % (12 * interval) == 0 && day.day() == start.day(),
        }
    }
}

fn week_of(day: Date) -> i8 {
    (day.day() + 6) / 7
}

fn day(u: &mut Unstructured<'_>) -> Result<Date> {
    Ok(FIRST_DAY + u.int_in_range(0..=1_500_i32)?.days())
}

/// Any short text, without the characters that decoding a file refuses or removes.
fn name(u: &mut Unstructured<'_>) -> Result<String> {
    let length = u.int_in_range(0..=24_usize)?.min(u.len());
    Ok(String::from_utf8_lossy(u.bytes(length)?).replace(['\0', '\r', '\u{feff}'], ""))
}

fn one_line(name: &str) -> String {
    Vec::from_iter(name.replace(char::is_control, " ").split_whitespace()).join(" ")
}
