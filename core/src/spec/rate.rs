//! The rate limit of a queue, written like `100/1m`.

use alloc::format;
use core::fmt;

use super::error::FieldError;
use super::text::{format_duration_ms, parse_duration_ms};
use crate::limits::{RATE_GAP_MICROS_MIN, RATE_PERIOD_MS_MAX};

/// A number of starts per period, spread evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rate {
    pub starts: u32,
    pub period_ms: u64,
}

impl Rate {
    /// Parses a rate such as `100/1m`. The period's number defaults to 1, as in `5/s`.
    pub fn parse(field: &str, text: &str) -> Result<Self, FieldError> {
        let hint = "use COUNT/PERIOD, such as 100/1m for 100 starts per minute";
        let shown: alloc::string::String = text.chars().take(32).collect();
        let invalid =
            |detail: &str| FieldError::invalid(field, format!("{shown:?} {detail}"), hint);
        let Some((starts, period)) = text.split_once('/') else {
            return Err(invalid("is not a valid rate"));
        };
        let starts: u32 =
            starts.trim().parse().map_err(|_| invalid("does not start with a whole number"))?;
        if starts == 0 {
            let remedy = "to stop a queue, use `dtask queue pause`";
            return Err(FieldError::invalid(
                field,
                format!("{shown:?} would never start a run"),
                remedy,
            ));
        }
        let period = period.trim();
        let period_ms = if period.starts_with(|c: char| c.is_ascii_digit()) {
            parse_duration_ms(field, period)?
        } else {
            parse_duration_ms(field, &format!("1{period}"))?
        };
        let rate = Self { starts, period_ms };
        if period_ms == 0 || period_ms > RATE_PERIOD_MS_MAX {
            let max = format_duration_ms(RATE_PERIOD_MS_MAX);
            return Err(invalid(&format!("has a period outside the range of 1ms to {max}")));
        }
        if !rate.is_valid() {
            let max = 1_000_000 / RATE_GAP_MICROS_MIN;
            let detail = format!("{shown:?} is more than the maximum of {max} starts per second");
            return Err(FieldError::invalid(
                field,
                detail,
                "use a lower rate, or remove the limit",
            ));
        }
        Ok(rate)
    }

    /// The interval between two starts, rounded up so that the rate is never exceeded (S21).
    pub const fn gap_micros(self) -> i64 {
        let starts = if self.starts == 0 { 1 } else { self.starts };
        self.period_ms.saturating_mul(1_000).div_ceil(starts as u64) as i64
    }

    /// Whether the rate is within the limits that [`Rate::parse`] enforces.
    pub const fn is_valid(self) -> bool {
        self.starts > 0
            && self.period_ms > 0
            && self.period_ms <= RATE_PERIOD_MS_MAX
            && self.gap_micros() >= RATE_GAP_MICROS_MIN
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.starts, format_duration_ms(self.period_ms))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn rates_parse_and_format() {
        for (text, starts, period_ms, shown) in [
            ("100/1m", 100, 60_000, "100/1m"),
            ("5/s", 5, 1_000, "5/1s"),
            ("1 / 90m", 1, 5_400_000, "1/1h30m"),
        ] {
            let rate = Rate::parse("rate", text).expect(text);
            assert_eq!(rate, Rate { starts, period_ms });
            assert_eq!(rate.to_string(), shown);
        }
    }

    #[test]
    fn invalid_rate_is_refused_with_a_hint() {
        for text in ["", "100", "0/1m", "x/1m", "5/0s", "5/1y", "5/400d", "1000000/1s", "-1/1s"] {
            let error = Rate::parse("rate", text).expect_err(text);
            assert_eq!(error.field, "rate");
            assert!(!error.hint.is_empty(), "{error}");
        }
    }

    #[test]
    fn gap_between_starts_is_rounded_up() {
        let rate = Rate { starts: 3, period_ms: 1_000 };
        assert_eq!(rate.gap_micros(), 333_334);
    }
}
