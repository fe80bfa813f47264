//! Converts calendars between the API and `dtask_core`.

pub mod position;

use dtask_client::api::ApiError;
use dtask_core::spec::calendars::{
    Calendar, CalendarDraft, CalendarRule, CalendarRuleDraft, ClosedWindow, DateDraft, FOREVER,
    StoredCalendar, WEEKDAYS,
};
use dtask_core::spec::{FieldError, RecurrenceRule};
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use super::scalars::choice;
use super::spec::invalid_fields;

/// Validates everything in a calendar but its name.
pub fn check(calendar: &v1::Calendar, now: Timestamp) -> Result<Calendar, ApiError> {
    let dates = calendar.dates.iter();
    let dates = dates.map(|it| DateDraft { date: &it.date, through: &it.through, name: &it.name });
    let windows = calendar.windows.iter().map(window).collect::<Result<_, _>>();
    let checked = windows.and_then(|windows| {
        let v1::Calendar { owner, weekdays, covers_until, .. } = calendar;
        CalendarDraft { owner, weekdays, dates: dates.collect(), windows, covers_until }.check(now)
    });
    checked.map_err(|error| invalid_fields(&[error]))
}

fn window(window: &v1::ClosedWindow) -> Result<ClosedWindow, FieldError> {
    let (from, until) = window.from.zip(window.until).ok_or_else(|| {
        FieldError::invalid("windows", "a window lacks `from` or `until`", "set both times")
    })?;
    let [from, until] = [from, until].map(Timestamp::from_micros);
    Ok(ClosedWindow { from, until, name: window.name.as_str().into() })
}

/// Validates the calendar fields of a preview, as for a task in the first calendar's namespace.
pub fn rule_of(
    request: &v1::ExplainCronRequest,
    rule: &RecurrenceRule,
) -> Result<Option<Box<CalendarRule>>, ApiError> {
    let (names, mut unknown) = (&request.calendars[..], Vec::new());
    let on_closed = choice("on_closed", request.on_closed, &mut unknown);
    if !unknown.is_empty() {
        return Err(invalid_fields(&unknown));
    }
    let draft = CalendarRuleDraft { names, on_closed, business_day: request.business_day };
    let checked = draft.check(names.first().map_or("", String::as_str), Some(rule), false);
    checked.map_err(|error| invalid_fields(&[error]))
}

/// A calendar without its dates and windows.
pub fn summary(name: &str, stored: &StoredCalendar) -> v1::Calendar {
    let calendar = &stored.calendar;
    let days = WEEKDAYS.iter().enumerate().filter(|(bit, _)| (calendar.weekdays >> bit) & 1 == 1);
    v1::Calendar {
        name: name.to_owned(),
        owner: calendar.owner.to_string(),
        weekdays: days.map(|(_, day)| day[..3].to_owned()).collect(),
        covers_until: match calendar.covers_until {
            None => String::new(),
            Some(FOREVER) => "forever".to_owned(),
            Some(day) => day.to_string(),
        },
        revision: stored.revision,
        updated_at: Some(stored.updated_at.as_micros()),
        runs_out_after: calendar.runs_out_after().map(|day| day.to_string()).unwrap_or_default(),
        end_is_ignored: stored.end_is_ignored,
        date_count: calendar.day_count() as u32,
        window_count: calendar.windows().len() as u32,
        ..v1::Calendar::default()
    }
}

/// A calendar with its dates and windows.
pub fn view(name: &str, stored: &StoredCalendar) -> v1::Calendar {
    let dates = stored.calendar.dates().iter().map(|it| v1::ClosedDate {
        date: it.date.to_string(),
        through: String::new(),
        name: it.name.to_string(),
    });
    let windows = stored.calendar.windows().iter().map(|it| v1::ClosedWindow {
        from: Some(it.from.as_micros()),
        until: Some(it.until.as_micros()),
        name: it.name.to_string(),
    });
    v1::Calendar { dates: dates.collect(), windows: windows.collect(), ..summary(name, stored) }
}
