//! Draws schedules and the times in them. The checkers' own calendar knows only these rules.

use dtask_core::rng::Rng;
use dtask_core::spec::draft::keywords;
use dtask_core::spec::{
    DstFold, DstGap, ExcludedDate, Misfire, Recurrence, RecurrenceRule, Schedule, ScheduleDetails,
};
use dtask_core::time::Timestamp;

use super::config::log_uniform;
use super::names::pick;

/// Draws a time between `now + low` and `now + high`, in seconds. Half of the times are rounded
/// down to a multiple of 10 s, so that they coincide with fire times and with each other.
pub(super) fn draw_time(rng: &mut Rng, now: Timestamp, low: i64, high: i64) -> Timestamp {
    let offset = low * 1_000_000 + rng.below((high - low) as u64 * 1_000_000) as i64;
    let time = now.plus_micros(offset);
    if rng.chance(1, 2) { time.plus_micros(-(time.as_micros() % 10_000_000)) } else { time }
}

pub(super) fn draw_delayed(rng: &mut Rng, now: Timestamp) -> Schedule {
    Schedule::At(draw_time(rng, now, -3, 27))
}

pub(super) fn draw_recurring(rng: &mut Rng, now: Timestamp) -> Schedule {
    let rule = draw_rule(rng, now);
    Schedule::Recurring(Box::new(draw_recurrence(rng, rule, now)))
}

/// Changes one aspect of a schedule. Rarely it turns a one-off task into a recurring one or the
/// reverse, which an update must refuse.
pub(super) fn edit(rng: &mut Rng, schedule: &mut Schedule, now: Timestamp) {
    let switches = rng.chance(1, 16);
    match schedule {
        Schedule::Recurring(_) if switches => *schedule = Schedule::Now,
        Schedule::Now | Schedule::At(_) if switches => *schedule = draw_recurring(rng, now),
        Schedule::At(_) if rng.chance(1, 4) => *schedule = Schedule::Now,
        Schedule::Now | Schedule::At(_) => *schedule = draw_delayed(rng, now),
        Schedule::Recurring(own) => {
            let other = draw_recurrence(rng, own.rule.clone(), now);
            match rng.below(8) {
                0 | 1 => {
                    own.rule = draw_rule(rng, now);
                    own.details = draw_details(rng, &own.rule, now);
                }
                2 => own.details = other.details,
                3 => own.details.max_runs = rng.chance(3, 4).then(|| 1 + rng.below(9) as u32),
                4 => own.details.ends_at = other.details.ends_at,
                5 => (own.misfire, own.catch_up_ms) = (other.misfire, other.catch_up_ms),
                _ => own.overlap = other.overlap,
            }
        }
    }
}

fn draw_rule(rng: &mut Rng, now: Timestamp) -> RecurrenceRule {
    let expr = match rng.below(10) {
        0..=4 => {
            let any = 1 + rng.below(20);
            let period_ms = 1_000 * pick(rng, &[1, 2, 5, 10, any, any, any, any]);
            let start = rng.chance(2, 3).then(|| draw_time(rng, now, -5, 10));
            return RecurrenceRule::Every { period_ms, start };
        }
        5..=7 => {
            let other = if rng.chance(1, 3) { "; */20 * * * * *" } else { "" };
            format!("*/{} * * * * *{other}", pick(rng, &[2, 5, 10, 15]))
        }
        8 => format!("*/{} * * * *", pick(rng, &[1, 2, 5])),
        _ => format!("{} {} * * *", rng.below(60), rng.below(4)),
    };
    // The checkers' calendar models only the default DST policies. In UTC the others have no
    // effect, but must still survive logs, snapshots and history.
    let (zone, gap, fold) = match rng.chance(1, 2) {
        true => ("Europe/Paris", DstGap::Auto, DstFold::Auto),
        false => ("UTC", pick(rng, &keywords::DST_GAP).1, pick(rng, &keywords::DST_FOLD).1),
    };
    RecurrenceRule::Cron { expr: expr.into(), zone: zone.into(), gap, fold }
}

fn draw_recurrence(rng: &mut Rng, rule: RecurrenceRule, now: Timestamp) -> Recurrence {
    Recurrence {
        details: draw_details(rng, &rule, now),
        rule,
        misfire: pick(rng, &[Misfire::Skip, Misfire::FireOnce, Misfire::FireAll]),
        catch_up_ms: if rng.chance(1, 2) {
            log_uniform(rng, 1_000, 30_000)
        } else {
            log_uniform(rng, 1_000, 86_400_000)
        },
        overlap: pick(rng, &keywords::OVERLAP).1,
    }
}

fn draw_details(rng: &mut Rng, rule: &RecurrenceRule, now: Timestamp) -> ScheduleDetails {
    let mut details = ScheduleDetails::default();
    if rng.chance(1, 3) {
        return details;
    }
    details.ends_at = rng.chance(1, 4).then(|| draw_time(rng, now, 0, 60));
    details.max_runs = rng.chance(1, 4).then(|| 1 + rng.below(9) as u32);
    details.pause_after_failures = rng.chance(1, 4).then(|| 1 + rng.below(3) as u32);
    details.jitter_ms = if rng.chance(1, 4) { rng.below(5_000) } else { 0 };
    match rule {
        RecurrenceRule::Every { .. } => details.from_finish = rng.chance(1, 3),
        RecurrenceRule::Cron { .. } => {
            details.starts_at = rng.chance(1, 4).then(|| draw_time(rng, now, 0, 20));
            // Every seed starts on one of the two days of 2026.
            for date in ["03-29", "10-25", "2025-03-29", "2026-10-25"] {
                let date = ExcludedDate::parse("except", date).expect("the date is valid");
                details.except.extend(rng.chance(1, 6).then_some(date));
            }
        }
    }
    details
}
