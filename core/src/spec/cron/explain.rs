//! A cron expression in plain English, for `dtask cron explain`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::error::CronError;
use super::expression::CronExpression;
use super::field::{CronField, CronFieldKind, CronTerm, MONTHS, WEEKDAYS};
use super::union::check;

/// Up to this many times of day are listed individually. More are described by their fields.
const CLOCK_TIMES_MAX: usize = 6;

/// Describes an expression with one sentence for each `;`-separated part. Fails like [`check`].
pub fn explain(source: &str) -> Result<String, CronError> {
    check(source)?;
    let sentences = source.split(';').map(sentence).collect::<Result<Vec<_>, _>>()?;
    Ok(sentences.join(" "))
}

fn sentence(source: &str) -> Result<String, CronError> {
    let expression = CronExpression::parse(source)?;
    let mut text = clock_times(&expression).unwrap_or_else(|| clock_fields(&expression));
    if let Some(days) = days(&expression) {
        text.push_str(", ");
        text.push_str(&days);
    }
    if !expression.month.is_any() {
        text.push_str(", in ");
        text.push_str(&list(&expression.month, "and"));
    }
    if !expression.year.is_any() {
        text.push_str(", in ");
        text.push_str(&list(&expression.year, "and"));
    }
    let mut letters = text.chars();
    let first = letters.next().map(|c| c.to_ascii_uppercase());
    Ok(first.into_iter().chain(letters).chain(['.']).collect())
}

/// Describes an expression with only a few times of day, as in `at 09:00 and 17:30`.
fn clock_times(expression: &CronExpression) -> Option<String> {
    let hours = single_values(&expression.hour)?;
    let minutes = single_values(&expression.minute)?;
    let seconds = single_values(&expression.second)?;
    if hours.len() * minutes.len() * seconds.len() > CLOCK_TIMES_MAX {
        return None;
    }
    let mut times = Vec::new();
    for hour in &hours {
        for minute in &minutes {
            for second in &seconds {
                times.push(if seconds == [0] {
                    format!("{hour:02}:{minute:02}")
                } else {
                    format!("{hour:02}:{minute:02}:{second:02}")
                });
            }
        }
    }
    Some(format!("at {}", join(&times, "and")))
}

/// The sorted values of a field, if it lists only single values.
fn single_values(field: &CronField) -> Option<Vec<u32>> {
    let mut values = Vec::new();
    for term in &field.terms {
        match *term {
            CronTerm::Every { from, to, .. } if from == to => values.push(from),
            CronTerm::Every { .. }
            | CronTerm::Last { .. }
            | CronTerm::LastWeekday
            | CronTerm::NearestWeekday { .. }
            | CronTerm::Nth { .. }
            | CronTerm::LastOf { .. } => return None,
        }
    }
    values.sort_unstable();
    values.dedup();
    Some(values)
}

/// Describes the second, minute and hour fields, as in `every 5th minute of hours 9 through 17`.
fn clock_fields(expression: &CronExpression) -> String {
    let mut pieces = Vec::new();
    let plain_seconds = single_values(&expression.second).is_some_and(|values| values == [0]);
    if !plain_seconds {
        pieces.push(units(&expression.second));
    }
    let repeats = |field: &CronField| field.starred && uneven_steps(field).is_none();
    if !expression.minute.is_any() || plain_seconds || !repeats(&expression.second) {
        pieces.push(units(&expression.minute));
    }
    if !expression.hour.is_any() {
        pieces.push(units(&expression.hour));
    } else if !repeats(&expression.minute) {
        pieces.push(String::from("every hour"));
    }
    let first = if plain_seconds { &expression.minute } else { &expression.second };
    let at = if uneven_steps(first).is_some() { "at " } else { "" };
    format!("{at}{}", pieces.join(" of "))
}

/// The values of a step that does not divide its field. `*/45` restarts every hour, so it fires at
/// minutes 0 and 45 and not every 45 minutes.
fn uneven_steps(field: &CronField) -> Option<Vec<String>> {
    let [CronTerm::Every { from, to, step }] = *field.terms.as_slice() else { return None };
    let is_uneven = (from, to) == field.part.bounds() && !(to + 1).is_multiple_of(step);
    is_uneven.then(|| (from..=to).step_by(step as usize).map(|it| format!("{it}")).collect())
}

/// Describes one field, as in `every minute`, `every 5th minute` or `minutes 3 and 7`.
fn units(field: &CronField) -> String {
    let name = field.part.name();
    let (first, last) = field.part.bounds();
    if let Some(values) = uneven_steps(field) {
        return format!("{name}s {}", join(&values, "and"));
    }
    match field.terms.as_slice() {
        _ if field.is_any() => format!("every {name}"),
        [CronTerm::Every { from, to, step }] if *step > 1 && (*from, *to) == (first, last) => {
            format!("every {} {name}", ordinal(*step))
        }
        [CronTerm::Every { from, to, .. }] if from == to => format!("{name} {from}"),
        _ => format!("{name}s {}", list(field, "and")),
    }
}

/// Describes the day fields, as in `on the 1st and the 15th of the month or on Friday`.
fn days(expression: &CronExpression) -> Option<String> {
    let of_month = &expression.days.of_month;
    let of_week = &expression.days.of_week;
    let month = || format!("on {} of the month", list(of_month, "and"));
    let week = || format!("on {}", list(of_week, "and"));
    match (of_month.is_any(), of_week.is_any()) {
        (true, true) => None,
        (false, true) if of_week.starred => Some(month()),
        (true, false) if of_month.starred => Some(week()),
        _ if expression.days.both_needed() => {
            Some(format!("{} if that is {}", month(), { list(of_week, "or") }))
        }
        _ => Some(format!("{} or {}", month(), week())),
    }
}

fn list(field: &CronField, last: &str) -> String {
    let pieces: Vec<String> = field.terms.iter().map(|term| piece(field.part, *term)).collect();
    join(&pieces, last)
}

fn piece(part: CronFieldKind, term: CronTerm) -> String {
    match term {
        CronTerm::Every { from, to, step } if from == to || step > to - from => value(part, from),
        CronTerm::Every { from, to, step: 1 } => {
            format!("{} through {}", value(part, from), value(part, to))
        }
        CronTerm::Every { from, to, step } => {
            format!(
                "every {} {} from {} through {}",
                ordinal(step),
                match part {
                    CronFieldKind::DayOfMonth | CronFieldKind::DayOfWeek => "day",
                    CronFieldKind::Second
                    | CronFieldKind::Minute
                    | CronFieldKind::Hour
                    | CronFieldKind::Month
                    | CronFieldKind::Year => part.name(),
                },
                value(part, from),
                value(part, to)
            )
        }
        CronTerm::Last { before: 0 } => String::from("the last day"),
        CronTerm::Last { before: 1 } => String::from("the day before the last day"),
        CronTerm::Last { before } => format!("the day {before} days before the last day"),
        CronTerm::LastWeekday => String::from("the last weekday (Monday to Friday)"),
        CronTerm::NearestWeekday { day } => {
            format!("the weekday (Monday to Friday) nearest the {}", ordinal(day))
        }
        CronTerm::Nth { weekday, nth } => {
            format!("the {} {} of the month", ordinal(nth), value(part, weekday))
        }
        CronTerm::LastOf { weekday } => format!("the last {} of the month", value(part, weekday)),
    }
}

fn value(part: CronFieldKind, value: u32) -> String {
    match part {
        CronFieldKind::DayOfMonth => format!("the {}", ordinal(value)),
        CronFieldKind::Month => String::from(MONTHS[(value as usize + 11) % 12]),
        CronFieldKind::DayOfWeek => String::from(WEEKDAYS[value as usize % 7]),
        CronFieldKind::Second
        | CronFieldKind::Minute
        | CronFieldKind::Hour
        | CronFieldKind::Year => format!("{value}"),
    }
}

fn ordinal(number: u32) -> String {
    let suffix = match (number % 10, number % 100) {
        (1, ..=10 | 12..) => "st",
        (2, ..=11 | 13..) => "nd",
        (3, ..=12 | 14..) => "rd",
        _ => "th",
    };
    format!("{number}{suffix}")
}

fn join(pieces: &[String], last: &str) -> String {
    match pieces {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., end] => format!("{} {last} {end}", first.join(", ")),
    }
}
