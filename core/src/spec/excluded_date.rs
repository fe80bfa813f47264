//! The dates that a schedule's `except` or a calendar names.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use super::error::FieldError;
use crate::cursor::{Cursor, DecodeError, Put};

/// A date that a schedule excludes, in one year or in every year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExcludedDate {
    /// Zero means every year.
    pub year: u16,
    pub month: u8,
    pub day: u8,
}

impl ExcludedDate {
    /// Parses `2026-12-25`, or `12-25` for every year.
    pub fn parse(field: &str, text: &str) -> Result<Self, FieldError> {
        let invalid = || {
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
            _ => return Err(invalid()),
        };
        let (year, month, day) = match (year, number(month, 2), number(day, 2)) {
            (Some(year), Some(month), Some(day)) => (year, month as i8, day as i8),
            _ => return Err(invalid()),
        };
        // Use a leap year, so that `02-29` is valid.
        let of = if year == 0 { 2024 } else { year as i16 };
        jiff::civil::Date::new(of, month, day).map_err(|_| invalid())?;
        Ok(Self { year, month: month as u8, day: day as u8 })
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.put_u16(self.year);
        out.put_u8(self.month);
        out.put_u8(self.day);
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self { year: from.u16()?, month: from.u8()?, day: from.u8()? })
    }

    pub(super) fn matches(self, date: jiff::civil::Date) -> bool {
        let year = i16::try_from(self.year).unwrap_or(i16::MAX);
        (self.year == 0 || year == date.year())
            && i16::from(self.month) == i16::from(date.month())
            && i16::from(self.day) == i16::from(date.day())
    }
}

impl fmt::Display for ExcludedDate {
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
    fn excluded_date_round_trips() {
        for text in ["2026-12-25", "12-25", "02-29", "2028-02-29", "0001-01-01"] {
            assert_eq!(ExcludedDate::parse("except", text).expect(text).to_string(), text);
        }
        for text in ["", "25-12", "2026-02-29", "2026-1-1", "1", "-12-25", "0000-01-01", "1-2-3-4"]
        {
            let error = ExcludedDate::parse("except", text).expect_err(text);
            assert_eq!(error.hint, "use 2026-12-25, or 12-25 for every year");
        }
    }
}
