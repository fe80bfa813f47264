//! What few schedules say beside their rule and their policies.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use super::error::FieldError;
use crate::time::Timestamp;

/// All of it; the default is a schedule that says none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// A calendar names no fire time before this moment. A period has its origin in the rule instead.
    pub starts_at: Option<Timestamp>,
    /// No fire time is later.
    pub ends_at: Option<Timestamp>,
    /// Days on which a calendar does not fire, ascending, each once.
    pub except: Vec<Day>,
    /// The schedule ends with so many runs of fire times; what was skipped as it came is none.
    pub max_runs: Option<u32>,
    /// So many failed runs in a row pause the task.
    pub pause_after_failures: Option<u32>,
    /// A run waits for up to this long after its fire time.
    pub jitter_ms: u64,
    /// A period counts from the end of the run before.
    pub from_finish: bool,
}

impl Details {
    /// Whether both leave a rule with the same fire times.
    pub fn same_clock(&self, other: &Self) -> bool {
        let clock = |it: &Self| (it.starts_at, it.ends_at, it.from_finish);
        clock(self) == clock(other) && self.except == other.except
    }
}

/// A day of one year, or of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Day {
    /// Zero stands for each year.
    pub year: u16,
    /// From 1.
    pub month: u8,
    /// From 1.
    pub day: u8,
}

impl Day {
    /// Reads `2026-12-25`, or `12-25` for each year.
    ///
    /// # Errors
    /// What is no day of any year.
    pub fn parse(field: &str, text: &str) -> Result<Self, FieldError> {
        let wrong = || {
            let shown: alloc::string::String = text.chars().take(40).collect();
            let hint = "use 2026-12-25, or 12-25 for every year";
            FieldError::invalid(field, format!("{shown:?} is not a valid date"), hint)
        };
        let parts: Vec<&str> = text.trim().split('-').collect();
        let number = |text: &str, digits: usize| {
            let fits = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse::<u16>().ok().filter(|_| fits)
        };
        let (year, month, day) = match parts.as_slice() {
            [year, month, day] => (number(year, 4).filter(|year| *year > 0), *month, *day),
            [month, day] => (Some(0), *month, *day),
            _ => return Err(wrong()),
        };
        let (year, month, day) = match (year, number(month, 2), number(day, 2)) {
            (Some(year), Some(month), Some(day)) => (year, month as i8, day as i8),
            _ => return Err(wrong()),
        };
        // In some year there is a 29th of February.
        let of = if year == 0 { 2024 } else { year as i16 };
        jiff::civil::Date::new(of, month, day).map_err(|_| wrong())?;
        Ok(Self { year, month: month as u8, day: day as u8 })
    }

    /// Whether it is this date.
    pub(super) fn is(self, date: jiff::civil::Date) -> bool {
        let year = i16::try_from(self.year).unwrap_or(i16::MAX);
        (self.year == 0 || year == date.year())
            && i16::from(self.month) == i16::from(date.month())
            && i16::from(self.day) == i16::from(date.day())
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.year > 0 {
            write!(f, "{:04}-", self.year)?;
        }
        write!(f, "{:02}-{:02}", self.month, self.day)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString as _;

    #[test]
    fn a_day_reads_as_it_is_written() {
        for text in ["2026-12-25", "12-25", "02-29", "2028-02-29", "0001-01-01"] {
            assert_eq!(Day::parse("except", text).expect(text).to_string(), text);
        }
        for text in ["", "25-12", "2026-02-29", "2026-1-1", "1", "-12-25", "0000-01-01", "1-2-3-4"]
        {
            let error = Day::parse("except", text).expect_err(text);
            assert_eq!(error.hint, "use 2026-12-25, or 12-25 for every year");
        }
    }
}
