//! Checks and expands the recurrence rules (RRULE) of iCalendar events.

use std::num::NonZeroU16;

use calcard::common::PartialDateTime;
use calcard::icalendar::{
    ICalendar, ICalendarComponent as Component, ICalendarComponentType,
    ICalendarFrequency as Frequency, ICalendarProperty as Property,
    ICalendarRecurrenceRule as Rule, ICalendarValue as Value,
};
use jiff::civil::date;

use super::day_of;

/// Limits the time for each day of a rule. Published rules have fewer than 20 values.
const RULE_VALUES_MAX: usize = 64;
const RULE_PARTS: &str = "FREQ UNTIL BYSECOND BYMINUTE BYHOUR BYDAY BYMONTHDAY BYYEARDAY BYWEEKNO \
     BYMONTH BYSETPOS WKST";

/// The text that replaces a rule that the parser would misread. For a yearly rule with
/// dateutil's `BYEASTER`, it is the number of days after Easter.
pub(super) fn replacement(rule: &str) -> Option<String> {
    if rule.split_terminator(';').all(is_rule_part) {
        return None;
    }
    let mut parts: Vec<_> = rule.split_terminator(';').filter(|it| *it != "INTERVAL=1").collect();
    parts.sort_unstable();
    let days = match parts[..] {
        [easter, "FREQ=YEARLY"] => easter.strip_prefix("BYEASTER="),
        _ => None,
    };
    let days = days.and_then(|it| it.parse::<i8>().ok());
    Some(days.map_or("unsupported".to_owned(), |days| days.to_string()))
}

/// The parser would drop a part such as `RSCALE=CHINESE`, and read `COUNT=-1` as 1.
fn is_rule_part(part: &str) -> bool {
    match part.trim().split_once('=').unwrap_or((part, "")) {
        ("COUNT" | "INTERVAL", value) => value.parse::<NonZeroU16>().is_ok(),
        (name, _) => name.starts_with("X-") || RULE_PARTS.split(' ').any(|it| it == name),
    }
}

pub(super) fn day_values(rule: &Rule) -> usize {
    let Rule { byday, bymonthday, byyearday, byweekno, bymonth, bysetpos, .. } = rule;
    byday.len()
        + bymonthday.len()
        + byyearday.len()
        + byweekno.len()
        + bymonth.len()
        + bysetpos.len()
}

/// A rule may occur once a day. `calcard` finds no day for a mix such as `BYDAY=MO,1FR`.
pub(super) fn is_supported(rule: &Rule) -> bool {
    rule.freq <= Frequency::Daily
        && [&rule.byhour, &rule.byminute, &rule.bysecond].iter().all(|list| list.len() <= 1)
        && rule.byday.iter().all(|day| day.ordwk.is_some() == rule.byday[0].ordwk.is_some())
        && day_values(rule) <= RULE_VALUES_MAX
}

/// The local times of a rule from `start` to `end`, or `None` if the rule is invalid.
pub(super) fn expand(rule: &Rule, start: i64, end: i64) -> Option<Vec<i64>> {
    if end <= start {
        return Some(Vec::new());
    }
    let rule = Rule { until: Some(PartialDateTime::from_naive_timestamp(end)), ..rule.clone() };
    let mut event = Component::new(ICalendarComponentType::VEvent);
    event.add_property(Property::Dtstart, PartialDateTime::from_naive_timestamp(start));
    event.add_property(Property::Rrule, Value::RecurrenceRule(Box::new(rule)));
    let floating = calcard::common::timezone::Tz::Floating;
    let expanded = ICalendar { components: vec![event] }.expand_dates(floating, usize::MAX);
    let starts = expanded.events.iter().map(|event| event.start.timestamp());
    expanded.errors.is_empty().then(|| starts.collect())
}

/// The day of Western Easter Sunday, by the anonymous Gregorian algorithm.
pub(super) fn easter(year: i16) -> i64 {
    let (cycle, century, rest) = (year % 19, year / 100, year % 100);
    let moon = (19 * cycle + century - century / 4 - (8 * century + 13) / 25 + 15) % 30;
    let sunday = (32 + 2 * (century % 4) + 2 * (rest / 4) - moon - rest % 4) % 7;
    let weeks_earlier = (cycle + 11 * moon + 22 * sunday) / 451;
    day_of(date(year, 3, 22)) + i64::from(moon + sunday - 7 * weeks_earlier)
}
