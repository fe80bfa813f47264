//! Describes in words how a schedule uses calendars, and which weekdays a calendar closes.

use dtask_core::spec::calendars::{Calendar, WEEKDAYS};
use dtask_proto::v1;

const MONDAY_TO_FRIDAY: u8 = 0b1_1111;

/// Describes how a schedule uses calendars, as a clause that follows its cron expression.
pub(crate) fn clause(names: &[String], on_closed: v1::OnClosed, day: Option<i32>) -> String {
    if names.is_empty() {
        return String::new();
    }
    let action = match on_closed {
        v1::OnClosed::Unspecified | v1::OnClosed::Skip => "skipped",
        v1::OnClosed::Next => "moved to the next open day",
        v1::OnClosed::Previous => "moved to the previous open day",
    };
    let day = match day {
        None => return format!(", {action} if calendar {} is closed", names.join(" or ")),
        Some(-1) => "the last business day".to_owned(),
        Some(day @ ..0) => format!("business day {} from the end", day.unsigned_abs()),
        Some(day) => format!("business day {day}"),
    };
    // Only a window can close a business day.
    let names = names.join(" and ");
    format!(", on {day} of the month by calendar {names}, {action} in a closed window")
}

/// Names the weekdays that a calendar closes, if there are any.
pub(crate) fn closed_weekdays(name: &str, calendar: &Calendar) -> Option<String> {
    let closed = (0_u8..).zip(WEEKDAYS).filter(|(bit, _)| calendar.weekdays >> bit & 1 == 0);
    let closed = Vec::from_iter(closed.map(|(_, day)| &day[..3]));
    let is_only_freeze = calendar.dates().is_empty() && !calendar.windows().is_empty();
    let advice = match is_only_freeze && calendar.weekdays == MONDAY_TO_FRIDAY {
        true => ", which is the default; if it is only for freezes, give it `weekdays: [mon-sun]`",
        false => "",
    };
    (!closed.is_empty())
        .then(|| format!("calendar {name} closes the weekdays {}{advice}", closed.join(", ")))
}
