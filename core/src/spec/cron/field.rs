//! Parses one field of a cron expression into its terms.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The fields of a cron expression, in the order of the seven-field form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CronFieldKind {
    Second,
    Minute,
    Hour,
    DayOfMonth,
    Month,
    /// Both 0 and 7 are Sunday.
    DayOfWeek,
    Year,
}

/// One comma-separated item of a field. Days of the week count from Sunday as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CronTerm {
    /// A range with a step: `*`, `a`, `a-b`, `a/n`, `*/n` or `a-b/n`.
    Every { from: u32, to: u32, step: u32 },
    /// `L`, `L-3`: a number of days before the last day of the month.
    Last { before: u32 },
    /// `LW`: the last weekday (Monday to Friday) of the month.
    LastWeekday,
    /// `15W`: the weekday nearest to a day, within its month.
    NearestWeekday { day: u32 },
    /// `5#2`: the second Friday.
    Nth { weekday: u32, nth: u32 },
    /// `5L`: the last Friday.
    LastOf { weekday: u32 },
}

/// One parsed field of a cron expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CronField {
    pub(super) part: CronFieldKind,
    pub(super) terms: Vec<CronTerm>,
    /// The field starts with `*` or is `?`. This affects how the day fields combine, and the `auto`
    /// daylight saving policy.
    pub(super) starred: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct TermError {
    pub(super) detail: String,
    pub(super) hint: String,
}

pub(super) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub(super) const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

impl CronFieldKind {
    /// The field's name in error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Second => "second",
            Self::Minute => "minute",
            Self::Hour => "hour",
            Self::DayOfMonth => "day of month",
            Self::Month => "month",
            Self::DayOfWeek => "day of week",
            Self::Year => "year",
        }
    }

    /// The smallest and the largest value.
    pub const fn bounds(self) -> (u32, u32) {
        match self {
            Self::Second | Self::Minute => (0, 59),
            Self::Hour => (0, 23),
            Self::DayOfMonth => (1, 31),
            Self::Month => (1, 12),
            Self::DayOfWeek => (0, 7),
            Self::Year => (1970, 2099),
        }
    }

    fn names(self) -> &'static [&'static str] {
        match self {
            Self::Month => &MONTHS,
            Self::DayOfWeek => &WEEKDAYS,
            Self::Second | Self::Minute | Self::Hour | Self::DayOfMonth | Self::Year => &[],
        }
    }

    /// The range that `*` stands for. Unlike in `bounds`, Sunday is only 0.
    const fn span(self) -> (u32, u32) {
        match self {
            Self::DayOfWeek => (0, 6),
            Self::Second
            | Self::Minute
            | Self::Hour
            | Self::DayOfMonth
            | Self::Month
            | Self::Year => self.bounds(),
        }
    }

    fn hint(self) -> String {
        let (min, max) = self.bounds();
        match self {
            Self::Second | Self::Minute | Self::Hour | Self::Year => {
                format!("use {min} to {max}, *, a list, a range or a step such as */5")
            }
            Self::DayOfMonth => String::from("use 1 to 31, *, L, L-3, LW, 15W, a list or a range"),
            Self::Month => String::from("use 1 to 12 or jan to dec, *, a list or a range"),
            Self::DayOfWeek => {
                String::from("use 0 to 7 or sun to sat, *, 5L, 5#2, a list or a range")
            }
        }
    }
}

impl CronField {
    pub(super) fn parse(part: CronFieldKind, text: &str) -> Result<Self, TermError> {
        let starred = text.starts_with('*') || text == "?";
        let day = matches!(part, CronFieldKind::DayOfMonth | CronFieldKind::DayOfWeek);
        let terms = if text == "?" && day {
            Vec::from([full_range(part)])
        } else {
            text.split(',').map(|piece| parse_term(part, piece)).collect::<Result<_, _>>()?
        };
        Ok(Self { part, terms, starred })
    }

    pub(super) fn is_any(&self) -> bool {
        self.terms.contains(&full_range(self.part))
    }

    pub(super) fn contains(&self, value: u32) -> bool {
        self.terms.iter().any(|term| match *term {
            CronTerm::Every { from, to, step } => {
                from <= value && value <= to && (value - from).is_multiple_of(step)
            }
            CronTerm::Last { .. }
            | CronTerm::LastWeekday
            | CronTerm::NearestWeekday { .. }
            | CronTerm::Nth { .. }
            | CronTerm::LastOf { .. } => false,
        })
    }

    /// The field as an explicit list of values, for the `cron` crate.
    pub(super) fn expanded(&self) -> String {
        if self.is_any() {
            return String::from("*");
        }
        let (min, max) = self.part.span();
        let values: Vec<String> = (min..=max)
            .filter(|value| self.contains(*value))
            .map(|value| format!("{value}"))
            .collect();
        values.join(",")
    }
}

/// Splits an expression into fields, each with its byte offset.
pub(super) fn split_fields(text: &str) -> Vec<(usize, &str)> {
    text.split_whitespace()
        .map(|word| (word.as_ptr() as usize - text.as_ptr() as usize, word))
        .collect()
}

fn full_range(part: CronFieldKind) -> CronTerm {
    let (from, to) = part.span();
    CronTerm::Every { from, to, step: 1 }
}

fn parse_term(part: CronFieldKind, piece: &str) -> Result<CronTerm, TermError> {
    if piece.is_empty() {
        return Err(TermError { detail: String::from("a value is missing"), hint: part.hint() });
    }
    if let Some(term) = special_day(part, piece)? {
        return Ok(term);
    }
    let (range, step) = match piece.split_once('/') {
        Some((range, step)) => (range, Some(parse_step(part, step)?)),
        None => (piece, None),
    };
    let (_, last) = part.span();
    let (from, to) = match range.split_once('-') {
        _ if range == "*" => part.span(),
        Some((from, to)) => parse_range(part, from, to)?,
        None => {
            let from = parse_value(part, range)?;
            // `a/n` runs to the end of the field. Sunday written as 7 starts at 0.
            if step.is_some() { (from % (last + 1), last) } else { (from, from) }
        }
    };
    let (from, to) = sunday(part, from, to);
    Ok(CronTerm::Every { from, to, step: step.unwrap_or(1) })
}

/// Normalizes a leading 7 (Sunday) to 0. A 7 at the end of a range stays, and `days.rs` handles it.
fn sunday(part: CronFieldKind, from: u32, to: u32) -> (u32, u32) {
    if part == CronFieldKind::DayOfWeek && from == 7 { (0, to % 7) } else { (from, to) }
}

fn parse_range(part: CronFieldKind, from: &str, to: &str) -> Result<(u32, u32), TermError> {
    let (first, mut last) = (parse_value(part, from)?, parse_value(part, to)?);
    let first = if part == CronFieldKind::DayOfWeek && first == 7 && last < 7 { 0 } else { first };
    if part == CronFieldKind::DayOfWeek && last == 0 && first > 0 {
        last = 7;
    }
    if first > last {
        let (min, max) = part.span();
        return Err(TermError {
            detail: format!("the range {from}-{to} runs backwards"),
            hint: format!("write {first}-{max},{min}-{last}"),
        });
    }
    Ok((first, last))
}

fn parse_step(part: CronFieldKind, text: &str) -> Result<u32, TermError> {
    let (min, max) = part.span();
    let max_step = max - min;
    let error =
        |detail: String| TermError { detail, hint: format!("use a step from 1 to {max_step}") };
    match number(text) {
        None => Err(error(format!("the step {text:?} is not a number"))),
        Some(0) => Err(error(String::from("the step must not be 0"))),
        Some(step) if step > max_step => Err(TermError {
            detail: format!("the step {step} is larger than the field's range"),
            hint: format!("use a step from 1 to {max_step}, or use `every` for a fixed interval"),
        }),
        Some(step) => Ok(step),
    }
}

fn parse_value(part: CronFieldKind, text: &str) -> Result<u32, TermError> {
    let (min, max) = part.bounds();
    if let Some(value) = number(text) {
        if value < min || value > max {
            let side = if value < min { "below" } else { "above" };
            let bound = if value < min { min } else { max };
            let detail = format!("{text} is {side} {bound}");
            return Err(TermError { detail, hint: part.hint() });
        }
        return Ok(value);
    }
    let known = part.names().iter().position(|name| {
        text.eq_ignore_ascii_case(name) || (text.eq_ignore_ascii_case(&name[..3]))
    });
    match known {
        Some(at) => Ok(at as u32 + part.span().0),
        None => {
            Err(TermError { detail: format!("{text:?} is not a valid value"), hint: part.hint() })
        }
    }
}

/// Parses digits only, without a sign or spaces.
fn number(text: &str) -> Option<u32> {
    if text.is_empty() || text.len() > 9 || !text.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Parses the `L`, `W` and `#` forms of the two day fields.
fn special_day(part: CronFieldKind, piece: &str) -> Result<Option<CronTerm>, TermError> {
    let upper = piece.to_ascii_uppercase();
    match part {
        CronFieldKind::DayOfMonth => {
            if upper == "L" {
                return Ok(Some(CronTerm::Last { before: 0 }));
            }
            if upper == "LW" || upper == "WL" {
                return Ok(Some(CronTerm::LastWeekday));
            }
            if let Some(before) = upper.strip_prefix("L-") {
                return match number(before) {
                    Some(before) if before <= 30 => Ok(Some(CronTerm::Last { before })),
                    _ => Err(TermError {
                        detail: format!(
                            "{piece:?} is not a valid offset from the last day of the month"
                        ),
                        hint: String::from("write L-1 to L-30"),
                    }),
                };
            }
            if let Some(day) = upper.strip_suffix('W') {
                return parse_value(part, day).map(|day| Some(CronTerm::NearestWeekday { day }));
            }
            Ok(None)
        }
        CronFieldKind::DayOfWeek => {
            if let Some((weekday, nth)) = upper.split_once('#') {
                let weekday = parse_value(part, weekday)? % 7;
                return match number(nth) {
                    Some(nth) if (1..=5).contains(&nth) => Ok(Some(CronTerm::Nth { weekday, nth })),
                    _ => Err(TermError {
                        detail: format!("{piece:?} is not a valid week of the month"),
                        hint: String::from("write #1 to #5, or 5L for the last Friday"),
                    }),
                };
            }
            if upper == "L" {
                return Err(TermError {
                    detail: String::from("L must follow a day of the week"),
                    hint: String::from("write 5L for the last Friday, or sat for Saturday"),
                });
            }
            match upper.strip_suffix('L') {
                Some(weekday) => {
                    let weekday = parse_value(part, weekday)? % 7;
                    Ok(Some(CronTerm::LastOf { weekday }))
                }
                None => Ok(None),
            }
        }
        CronFieldKind::Second
        | CronFieldKind::Minute
        | CronFieldKind::Hour
        | CronFieldKind::Month
        | CronFieldKind::Year => Ok(None),
    }
}
