//! Computes the minute of a time, and the fire times that a rule has in a period.

use core::ops::Range;

use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::spec::{Recurrence, ScheduleDetails};
use dtask_core::time::Timestamp;

const MINUTE_MICROS: i64 = 60_000_000;
pub(super) const DAY_MICROS: i64 = 86_400_000_000;

pub(super) fn minute_of(at: Timestamp) -> Range<Timestamp> {
    let start = at.plus_micros(-at.as_micros().rem_euclid(MINUTE_MICROS));
    start..start.plus_micros(MINUTE_MICROS)
}

/// The first fire time in a period, or why it cannot be computed.
pub(super) fn fire_in(
    recurrence: &Recurrence,
    details: &ScheduleDetails,
    anchor: Option<Timestamp>,
    period: &Range<Timestamp>,
) -> Result<Option<Timestamp>, &'static str> {
    let rule = ParsedRule::new(&recurrence.rule).or(Err("this version lacks the rule's zone"))?;
    let times = FireTimes::new(&rule, details);
    let before = period.start.plus_micros(-1);
    let fire = match rule {
        ParsedRule::Every { start: Some(_), .. } => times.first(period.start),
        ParsedRule::Every { start: None, .. } => {
            let anchor = anchor.ok_or("history has no run that shows when the interval fired")?;
            times.next_after(anchor, before)
        }
        ParsedRule::Cron(_) => times.first(before),
    };
    Ok(fire.filter(|fire| period.contains(fire)))
}
