//! Time types. State machines cannot read a clock, so hosts pass [`Now`] into every step.
//!
//! [`Instant`] is monotonic and measures intervals such as Raft ticks, leases and resends.
//! [`Timestamp`] is wall-clock time. The two are never mixed.

use core::{fmt, ops::Add, ops::RangeInclusive, ops::Sub, time::Duration};

/// A reading of the host's monotonic clock (CLOCK_BOOTTIME), in microseconds since an unspecified
/// start. It is comparable only with readings of the same process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// The time since `earlier`, or zero if that is in the future.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// A wall-clock time: microseconds since 1970-01-01T00:00:00Z, ignoring leap seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(i64);

impl Timestamp {
    pub const MAX: Self = Self(i64::MAX);

    /// The range from 0001-01-01 to 9998-12-31, which RFC 3339 and every database can represent in
    /// any zone. Times from clients and workers must lie in it. A node adds only limited durations
    /// to them, so its results can still be displayed.
    pub const VALID_RANGE: RangeInclusive<Self> =
        Self(-62_135_596_800_000_000)..=Self(253_370_764_799_999_999);

    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    #[must_use]
    pub fn clamped(self) -> Self {
        self.clamp(*Self::VALID_RANGE.start(), *Self::VALID_RANGE.end())
    }

    pub const fn from_seconds(seconds: i64) -> Self {
        Self(seconds.saturating_mul(1_000_000))
    }

    pub const fn as_micros(self) -> i64 {
        self.0
    }

    /// The time since `earlier`, or zero if that is in the future.
    pub const fn since(self, earlier: Self) -> Duration {
        let micros = self.0.saturating_sub(earlier.0);
        Duration::from_micros(if micros < 0 { 0 } else { micros as u64 })
    }

    /// Adds `micros`, saturating on overflow.
    pub const fn plus_micros(self, micros: i64) -> Self {
        Self(self.0.saturating_add(micros))
    }

    /// The time that many milliseconds earlier, such as the start of a retention period.
    #[must_use]
    pub fn minus_ms(self, ms: u64) -> Self {
        self.plus_micros(i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(-1_000))
    }
}

impl Add<Duration> for Timestamp {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(span.as_micros()).unwrap_or(i64::MAX)))
    }
}

impl fmt::Display for Timestamp {
    /// RFC 3339 in UTC, with microseconds only where they are not zero.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match jiff::Timestamp::from_microsecond(self.0) {
            Ok(time) => write!(f, "{time}"),
            Err(_) => write!(f, "{}us", self.0),
        }
    }
}

/// Both clocks as the host read them just before a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    pub mono: Instant,
    /// The wall clock, which can jump in either direction.
    pub wall: Timestamp,
}
