//! An independent calendar for S15. It covers only the rules that the workload generates: fixed
//! periods, and one time a day in UTC or in Paris, where a simulation starts just before a daylight
//! saving change of 2026.

use dtask_core::spec::RecurrenceRule;
use dtask_core::time::Timestamp;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;
/// 2026-03-29T01:00:00Z: Paris goes from 02:00 to 03:00.
pub const SPRING: i64 = 1_774_746_000 * SECOND;
/// 2026-10-25T01:00:00Z: Paris goes from 03:00 back to 02:00.
pub const AUTUMN: i64 = 1_792_890_000 * SECOND;

/// One rule that yields fire times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReferenceCalendar {
    /// `start + k * period`, in microseconds.
    Every { start: i64, period: i64 },
    /// The same time every day.
    Daily {
        hour: i64,
        minute: i64,
        /// Whether the time is in Paris, with cron's rules for fixed times, instead of UTC.
        paris: bool,
    },
}

impl ReferenceCalendar {
    /// Returns `None` for a rule that the workload does not generate. A period without an origin
    /// counts from `first`, its first fire time.
    pub fn of(rule: &RecurrenceRule, first: Timestamp) -> Option<Self> {
        match rule {
            RecurrenceRule::Every { period_ms, start } => Some(Self::Every {
                start: start.unwrap_or(first).as_micros(),
                period: *period_ms as i64 * 1_000,
            }),
            RecurrenceRule::Cron { expr, zone, .. } => {
                Self::of_cron(expr, &**zone == "Europe/Paris")
            }
        }
    }

    fn of_cron(expr: &str, paris: bool) -> Option<Self> {
        let fields: Vec<&str> = expr.split(' ').collect();
        match fields.as_slice() {
            [every, "*", "*", "*", "*", "*"] => {
                Some(Self::Every { start: 0, period: step(every)? * SECOND })
            }
            [every, "*", "*", "*", "*"] if every.starts_with('*') => {
                Some(Self::Every { start: 0, period: step(every)? * 60 * SECOND })
            }
            [minute, hour, "*", "*", "*"] => {
                Some(Self::Daily { hour: hour.parse().ok()?, minute: minute.parse().ok()?, paris })
            }
            _ => None,
        }
    }

    pub fn next_after(self, moment: Timestamp) -> Timestamp {
        let moment = moment.as_micros();
        let next = match self {
            Self::Every { start, period } => {
                let steps = (moment - start).div_euclid(period) + 1;
                start + steps * period
            }
            Self::Daily { hour, minute, paris } => {
                let day = moment.div_euclid(DAY);
                let of_day = (hour * 60 + minute) * 60 * SECOND;
                (day - 1..=day + 2)
                    .map(|day| utc(day * DAY + of_day, paris))
                    .filter(|&at| at > moment)
                    .min()
                    .unwrap_or(i64::MAX)
            }
        };
        Timestamp::from_micros(next)
    }

    /// Whether `moment` is a fire time.
    pub fn is_fire_time(self, moment: Timestamp) -> bool {
        self.next_after(moment.plus_micros(-1)) == moment
    }

    /// The number of fire times strictly between `low` and `high`.
    pub fn between(self, low: Timestamp, high: Timestamp) -> u64 {
        if let Self::Every { start, period } = self {
            let below = |moment: i64| (moment - 1 - start).div_euclid(period);
            let count = below(high.as_micros()) - below(low.as_micros() + 1);
            return count.max(0) as u64;
        }
        let (mut count, mut at) = (0, self.next_after(low));
        while at < high {
            count += 1;
            at = self.next_after(at);
        }
        count
    }

    /// The last fire time strictly between `low` and `high`.
    pub fn last_between(self, low: Timestamp, high: Timestamp) -> Option<Timestamp> {
        if let Self::Every { start, period } = self {
            let steps = (high.as_micros() - 1 - start).div_euclid(period);
            let last = Timestamp::from_micros(start + steps * period);
            return (last > low).then_some(last);
        }
        let mut last = None;
        let mut at = self.next_after(low);
        while at < high {
            last = Some(at);
            at = self.next_after(at);
        }
        last
    }
}

fn step(field: &str) -> Option<i64> {
    if field == "*" { Some(1) } else { field.strip_prefix("*/")?.parse().ok() }
}

/// Converts a local time to UTC. A time in the gap becomes the gap's end, and a time in the fold
/// its first occurrence.
fn utc(civil: i64, paris: bool) -> i64 {
    if !paris {
        return civil;
    }
    let (winter, summer) = (civil - 3_600 * SECOND, civil - 7_200 * SECOND);
    if (SPRING..AUTUMN).contains(&summer) {
        summer
    } else if !(SPRING..AUTUMN).contains(&winter) {
        winter
    } else {
        SPRING
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_the_gap_fires_at_its_end() {
        let daily = ReferenceCalendar::Daily { hour: 2, minute: 30, paris: true };
        let before = Timestamp::from_micros(SPRING - DAY / 2);
        assert_eq!(daily.next_after(before), Timestamp::from_micros(SPRING));
        let next = SPRING + DAY - 1_800 * SECOND;
        assert_eq!(daily.next_after(Timestamp::from_micros(SPRING)).as_micros(), next);
    }

    #[test]
    fn a_time_in_the_fold_fires_on_the_first_pass_only() {
        let daily = ReferenceCalendar::Daily { hour: 2, minute: 30, paris: true };
        let first = AUTUMN - 1_800 * SECOND;
        assert_eq!(daily.next_after(Timestamp::from_micros(AUTUMN - DAY / 2)).as_micros(), first);
        let next = daily.next_after(Timestamp::from_micros(first)).as_micros();
        assert_eq!(next, first + DAY + 3_600 * SECOND);
    }

    #[test]
    fn steps_are_counted_strictly_between() {
        let every = ReferenceCalendar::Every { start: 0, period: 10 };
        let count =
            |low, high| every.between(Timestamp::from_micros(low), Timestamp::from_micros(high));
        assert_eq!([count(0, 10), count(0, 11), count(0, 30), count(5, 31)], [0, 1, 2, 3]);
        let last = |low, high| {
            every.last_between(Timestamp::from_micros(low), Timestamp::from_micros(high))
        };
        assert_eq!([last(0, 10), last(0, 30)], [None, Some(Timestamp::from_micros(20))]);
    }
}
