//! Parses a cron expression and finds its matches in local (civil) time, without time zones.
//!
//! The `cron` crate searches the time, month and year fields. Days are matched here, because that
//! crate supports neither `L`, `W`, `#` nor Vixie cron's rule for the two day fields.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::str::FromStr as _;

use chrono::{DateTime, Datelike, NaiveDate, Utc};
use cron::TimeUnitSpec as _;

use super::days::DayFields;
use super::error::CronError;
use super::field::{CronField, CronFieldKind, TermError, split_fields};
use super::foreign;
use crate::limits::CRON_CHARS_MAX;

/// A valid cron expression. It works in civil seconds: local time, counted from 1970-01-01T00:00:00
/// as if it were UTC.
#[derive(Clone, Debug)]
pub struct CronExpression {
    source: Box<str>,
    pub(super) second: CronField,
    pub(super) minute: CronField,
    pub(super) hour: CronField,
    pub(super) days: DayFields,
    pub(super) month: CronField,
    pub(super) year: CronField,
    clock: cron::Schedule,
}

const SHORTHANDS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

impl CronExpression {
    /// Parses five fields (minute to day of week), six (second first), seven (year last) or an `@`
    /// shorthand. Fails on the first invalid field, or if no date ever matches.
    pub fn parse(source: &str) -> Result<Self, CronError> {
        Self::parse_fields(source).map_err(|error| foreign::diagnose(source).unwrap_or(error))
    }

    fn parse_fields(source: &str) -> Result<Self, CronError> {
        let whole = |detail: String, hint: &str| CronError {
            part: None,
            span: 0..source.len(),
            detail,
            hint: String::from(hint),
        };
        let chars = source.chars().count();
        if chars > CRON_CHARS_MAX {
            let detail =
                format!("the expression has {chars} characters, but the limit is {CRON_CHARS_MAX}");
            return Err(whole(detail, "replace long lists with ranges"));
        }
        let text = source.trim();
        let text = match SHORTHANDS.iter().find(|(name, _)| text.eq_ignore_ascii_case(name)) {
            Some((_, fields)) => fields,
            None if text.starts_with('@') => {
                let hint = "use @hourly, @daily, @weekly, @monthly or @yearly; for a fixed interval, use \
                     `every` instead of a cron expression";
                return Err(whole(format!("unknown shorthand {text}"), hint));
            }
            None => source,
        };
        let words = split_fields(text);
        let with_seconds = words.len() >= 6;
        if !(5..=7).contains(&words.len()) {
            let detail = format!("the expression has {} fields, not 5, 6 or 7", words.len());
            let hint = "use `minute hour day-of-month month day-of-week`, optionally with seconds first \
                 and the year last";
            return Err(whole(detail, hint));
        }
        let field = |part: CronFieldKind| parse_part(&words, with_seconds, part);
        let expression = Self::assemble(source.trim().into(), field)?;
        if expression.first_day(NaiveDate::MIN).is_none() {
            return Err(whole(
                String::from("the expression never matches any date"),
                "check the day of month and the month; for example, February has at most 29 days",
            ));
        }
        Ok(expression)
    }

    fn assemble(
        source: Box<str>,
        field: impl Fn(CronFieldKind) -> Result<CronField, CronError>,
    ) -> Result<Self, CronError> {
        let (second, minute, hour) = (
            field(CronFieldKind::Second)?,
            field(CronFieldKind::Minute)?,
            field(CronFieldKind::Hour)?,
        );
        let of_month = field(CronFieldKind::DayOfMonth)?;
        let month = field(CronFieldKind::Month)?;
        let of_week = field(CronFieldKind::DayOfWeek)?;
        let year = field(CronFieldKind::Year)?;
        let spelled = format!(
            "{} {} {} * {} ? {}",
            second.expanded(),
            minute.expanded(),
            hour.expanded(),
            month.expanded(),
            year.expanded()
        );
        let clock = cron::Schedule::from_str(&spelled).map_err(|error| CronError {
            part: None,
            span: 0..source.len(),
            detail: format!("the expression does not parse: {error}"),
            hint: String::from("check each field against its range"),
        })?;
        let days = DayFields { of_month, of_week };
        Ok(Self { source, second, minute, hour, days, month, year, clock })
    }

    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether the minute or hour field starts with `*`. Such an expression follows real time
    /// across a daylight saving change, and any other names fixed local times (as in Debian cron).
    pub fn follows_real_time(&self) -> bool {
        self.minute.starred || self.hour.starred
    }

    /// The first matching civil second after `civil`.
    pub(super) fn next_after(&self, civil: i64) -> Option<i64> {
        let from = DateTime::<Utc>::from_timestamp(civil, 0)?;
        let today = DateTime::<Utc>::from_timestamp(civil.checked_add(1)?, 0)?.date_naive();
        let day = self.first_day(today)?;
        if day == today
            && let Some(time) = self.clock.after(&from).next()
            && time.date_naive() == today
        {
            return Some(time.timestamp());
        }
        let day = if day == today { self.first_day(today.succ_opt()?)? } else { day };
        let before = day.and_hms_opt(0, 0, 0)?.and_utc().timestamp() - 1;
        let time = self.clock.after(&DateTime::<Utc>::from_timestamp(before, 0)?).next()?;
        Some(time.timestamp())
    }

    /// The first matching day on or after `from`.
    fn first_day(&self, from: NaiveDate) -> Option<NaiveDate> {
        let (first, last) = CronFieldKind::Year.bounds();
        let start = from.year().max(first as i32);
        for year in start..=last as i32 {
            if !self.clock.years().includes(year as u32) {
                continue;
            }
            let same_year = year == from.year();
            let first_month = if same_year { from.month() } else { 1 };
            for month in (first_month..=12).filter(|month| self.clock.months().includes(*month)) {
                let mut days = self.days.of(year, month);
                if same_year && month == from.month() {
                    days &= u32::MAX << from.day();
                }
                if days != 0 {
                    return NaiveDate::from_ymd_opt(year, month, days.trailing_zeros());
                }
            }
        }
        None
    }
}

fn parse_part(
    words: &[(usize, &str)],
    with_seconds: bool,
    part: CronFieldKind,
) -> Result<CronField, CronError> {
    let at = match (part, with_seconds) {
        (CronFieldKind::Second, false) => None,
        (CronFieldKind::Second, true) => Some(0),
        (CronFieldKind::Year, _) => (words.len() == 7).then_some(6),
        (CronFieldKind::Minute, _) => Some(usize::from(with_seconds)),
        (CronFieldKind::Hour, _) => Some(1 + usize::from(with_seconds)),
        (CronFieldKind::DayOfMonth, _) => Some(2 + usize::from(with_seconds)),
        (CronFieldKind::Month, _) => Some(3 + usize::from(with_seconds)),
        (CronFieldKind::DayOfWeek, _) => Some(4 + usize::from(with_seconds)),
    };
    let (offset, word) = match at {
        Some(at) => words[at],
        None => (0, if part == CronFieldKind::Second { "0" } else { "*" }),
    };
    CronField::parse(part, word).map_err(|TermError { detail, hint }| CronError {
        part: Some(part),
        span: offset..offset + word.len(),
        detail: format!("{} (field {}): {detail}", part.name(), at.unwrap_or(0) + 1),
        hint,
    })
}
