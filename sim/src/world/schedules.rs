//! Draws schedules and the times in them. The checkers' own calendar knows only these rules.

use dtask_core::rng::Rng;
use dtask_core::spec::draft::keywords;
use dtask_core::spec::{
    DstFold, DstGap, ExcludedDate, Misfire, Recurrence, RecurrenceRule, Schedule, ScheduleDetails,
};
use dtask_core::time::Timestamp;

use super::config::log_uniform;
use super::names::pick;
use crate::check::calendar::WEEKDAYS;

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
    let expr = match rng.below(12) {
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
        8 if rng.chance(1, 2) => format!("*/{} * * * *", pick(rng, &[1, 2, 5])),
        8 => format!("{} {} * * *", rng.below(60), rng.below(4)),
        _ => draw_expression(rng),
    };
    let zone = pick(rng, &["Europe/Paris", "UTC"]);
    let (gap, fold) = match rng.chance(1, 2) {
        true => (DstGap::Auto, DstFold::Auto),
        false => (pick(rng, &keywords::DST_GAP).1, pick(rng, &keywords::DST_FOLD).1),
    };
    RecurrenceRule::Cron { expr: expr.into(), zone: zone.into(), gap, fold }
}

/// Draws lists, ranges, steps and names, most of which match around the daylight saving change.
fn draw_expression(rng: &mut Rng) -> String {
    let (low, high, step) = (rng.below(30), rng.range(30, 59), rng.range(5, 25));
    let seconds = [format!("{low}-{high}/{step}"), format!("{low},{high}"), format!("*/{step}")];
    let second = &seconds[rng.below(3) as usize];
    let minute = pick(rng, &["*", "*", "*/2", "0-59", "0,1,59", "58-59,0-2", "30"]);
    let hour = pick(rng, &["*", "*", "0-3", "2", "1,3", "*/2", "0-23"]);
    let other = pick(rng, &WEEKDAYS);
    let days = ["* * *", "* * ?", "? * 0", "* * 5-7", "* * sun-tue", &format!("* * {other},7")];
    format!("{second} {minute} {hour} {}", pick(rng, &days))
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
    details.except.sort_unstable();
    details
}
