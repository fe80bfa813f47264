//! Computes all fire times of a schedule, independently of `core`: several calendars, a start, an
//! end and excluded dates.

use dtask_core::spec::{ExcludedDate, Recurrence, RecurrenceRule};
use dtask_core::time::Timestamp;

use super::calendar::{AUTUMN, ReferenceCalendar, SPRING};

const DAY: i64 = 86_400_000_000;
const HOUR: i64 = 3_600_000_000;

/// The fire times of one schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timetable {
    calendars: Vec<ReferenceCalendar>,
    since: Timestamp,
    until: Timestamp,
    except: Vec<ExcludedDate>,
    paris: bool,
}

impl Timetable {
    /// Returns `None` for a rule that the workload does not generate. A period without an origin
    /// counts from `first`, its first fire time.
    pub fn of(recurrence: &Recurrence, first: Timestamp) -> Option<Self> {
        let details = &recurrence.details;
        let (calendars, paris) = match &recurrence.rule {
            RecurrenceRule::Every { .. } => {
                (vec![ReferenceCalendar::of(&recurrence.rule, first)?], false)
            }
            RecurrenceRule::Cron { expr, zone, gap, fold } => {
                let one = |expr: &str| {
                    let (expr, zone) = (expr.trim().into(), zone.clone());
                    ReferenceCalendar::of(
                        &RecurrenceRule::Cron { expr, zone, gap: *gap, fold: *fold },
                        first,
                    )
                };
                let all: Option<Vec<ReferenceCalendar>> = expr.split(';').map(one).collect();
                (all?, &**zone == "Europe/Paris")
            }
        };
        Some(Self {
            calendars,
            since: details.starts_at.unwrap_or(Timestamp::from_micros(i64::MIN)),
            until: details.ends_at.unwrap_or(Timestamp::MAX),
            except: details.except.clone(),
            paris,
        })
    }

    pub fn next_after(&self, moment: Timestamp) -> Option<Timestamp> {
        let mut at = moment;
        loop {
            at = self.calendars.iter().map(|calendar| calendar.next_after(at)).min()?;
            if at > self.until {
                return None;
            }
            if at >= self.since && !self.is_excluded(at) {
                return Some(at);
            }
        }
    }

    /// Whether `moment` is a fire time.
    pub fn is_fire_time(&self, moment: Timestamp) -> bool {
        self.next_after(moment.plus_micros(-1)) == Some(moment)
    }

    /// The number of fire times strictly between `low` and `high`.
    pub fn between(&self, low: Timestamp, high: Timestamp) -> u64 {
        if let Some(plain) = self.plain() {
            return plain.between(low, high.min(self.until.plus_micros(1)));
        }
        self.all(low, high).count() as u64
    }

    /// The last fire time strictly between `low` and `high`.
    pub fn last_between(&self, low: Timestamp, high: Timestamp) -> Option<Timestamp> {
        if let Some(plain) = self.plain() {
            return plain.last_between(low, high.min(self.until.plus_micros(1)));
        }
        self.all(low, high).last()
    }

    fn all(&self, low: Timestamp, high: Timestamp) -> impl Iterator<Item = Timestamp> {
        let next = |at: &Timestamp| self.next_after(*at);
        std::iter::successors(self.next_after(low), next).take_while(move |at| *at < high)
    }

    /// The only calendar, if nothing restricts it. Its fire times can be counted by division, which
    /// matters after a long outage.
    fn plain(&self) -> Option<ReferenceCalendar> {
        let plain = self.except.is_empty() && self.since < Timestamp::default();
        match self.calendars.as_slice() {
            [calendar] if plain => Some(*calendar),
            _ => None,
        }
    }

    /// Whether `at` falls on an excluded date in the schedule's time zone.
    fn is_excluded(&self, at: Timestamp) -> bool {
        if self.except.is_empty() {
            return false;
        }
        let at = at.as_micros();
        let ahead = match self.paris {
            true if (SPRING..AUTUMN).contains(&at) => 2 * HOUR,
            true => HOUR,
            false => 0,
        };
        let (year, month, day) = date((at + ahead).div_euclid(DAY));
        self.except.iter().any(|except| {
            let date = (i64::from(except.month), i64::from(except.day));
            date == (month, day) && (except.year == 0 || i64::from(except.year) == year)
        })
    }
}

/// The year, month and day that is `days` days after 1970-01-01.
fn date(mut days: i64) -> (i64, i64, i64) {
    // The calendar repeats every 4 years between 1901 and 2099.
    let (mut year, mut month) = (1970 + days / 1_461 * 4, 1);
    days %= 1_461;
    loop {
        let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let long = match month {
            2 => 28 + i64::from(leap),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if days < long {
            return (year, month, days + 1);
        }
        days -= long;
        (year, month) = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn day_numbers_convert_to_dates() {
        let days = [0, 31, 59, 365, 789, 20_541].map(date);
        let dates = [(1970, 1, 1), (1970, 2, 1), (1970, 3, 1), (1971, 1, 1), (1972, 2, 29)];
        assert_eq!(days[..5], dates);
        assert_eq!(days[5], (2026, 3, 29), "Paris changes its clocks");
    }
}
