//! Reads and writes a calendar in a file. A file has the fields of the HTTP API, with the name as
//! `calendar`. It also allows a bare string as a date, and window times local to `timezone`.

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, json};
use dtask_core::limits;
use dtask_core::spec::calendars::{Calendar, WEEKDAYS};
use dtask_core::spec::qualify::check_qualified_id;
use dtask_core::spec::text::parse_time;
use dtask_core::spec::{FieldError, zone};
use dtask_core::time::Timestamp;
use dtask_proto::json::moment;
use dtask_proto::v1;
use dtask_server::convert;
use jiff::civil::Date;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::write;

/// The fields of a calendar in a file. A field without a value is an error, because an unset
/// template variable must not reopen every holiday.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Written {
    calendar: String,
    owner: String,
    weekdays: Vec<String>,
    dates: Vec<Box<RawValue>>,
    timezone: String,
    windows: Vec<WrittenWindow>,
    covers_until: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenWindow {
    from: String,
    until: String,
    #[serde(default)]
    name: String,
}

/// Reads and validates a document if it is a calendar. Returns `None` for any other document.
pub(super) fn read(document: &RawValue) -> Option<Result<v1::Calendar, ApiError>> {
    let keys: BTreeMap<String, IgnoredAny> = serde_json::from_str(document.get()).ok()?;
    let has = |key: &str| keys.contains_key(key);
    // In a task, `calendar` is a misspelling of `calendars`.
    if ["id", "type", "steps", "cron_expr"].into_iter().any(has) {
        return None;
    }
    let calendar = match (has("calendar"), has("date_count")) {
        (true, _) => read_written(document, has("weekdays")),
        (false, true) => read_shown(document),
        (false, false) => return None,
    };
    Some(calendar.and_then(validate))
}

fn read_written(document: &RawValue, has_weekdays: bool) -> Result<v1::Calendar, ApiError> {
    let Written { calendar: name, owner, weekdays, dates, timezone, windows, covers_until } =
        json::read(document.get().as_bytes())?;
    if has_weekdays && weekdays.is_empty() {
        let hint = "list the working days, such as [mon-fri]";
        return Err(ApiError::invalid("weekdays", "must not be empty", hint));
    }
    let zone = Some(&*timezone).filter(|zone| !zone.is_empty());
    zone.map(|name| zone::find("timezone", name)).transpose().map_err(invalid)?;
    if zone.is_some() && windows.is_empty() {
        let hint = "remove it; each schedule reads the dates in its own time zone";
        return Err(ApiError::invalid("timezone", "has no effect without `windows`", hint));
    }
    let date = |(index, item): (usize, &RawValue)| match serde_json::from_str(item.get()) {
        Ok(date) => Ok(v1::ClosedDate { date, ..v1::ClosedDate::default() }),
        Err(_) => json::read(item.get().as_bytes()).map_err(|it| in_item("dates", index, it)),
    };
    let window = |(index, WrittenWindow { from, until, name }): (usize, WrittenWindow)| {
        let time = |field, text: &str| match parse_time(field, text, zone) {
            Ok(time) => Ok(Some(time.as_micros())),
            Err(error) => Err(in_item("windows", index, invalid(error))),
        };
        let (from, until) = (time("from", &from)?, time("until", &until)?);
        Ok::<_, ApiError>(v1::ClosedWindow { from, until, name })
    };
    Ok(v1::Calendar {
        name,
        owner,
        weekdays,
        dates: dates.iter().map(|it| &**it).enumerate().map(date).collect::<Result<_, _>>()?,
        windows: windows.into_iter().enumerate().map(window).collect::<Result<_, _>>()?,
        covers_until,
        ..v1::Calendar::default()
    })
}

/// Reads the output of `dtask calendar get`.
fn read_shown(document: &RawValue) -> Result<v1::Calendar, ApiError> {
    let shown: v1::Calendar = json::read(document.get().as_bytes())?;
    // An item of `dtask calendar list` has only the counts, and applying it would remove every entry.
    if shown.dates.is_empty()
        && shown.windows.is_empty()
        && shown.date_count | shown.window_count > 0
    {
        let detail = "the calendar counts dates or windows, but lists none";
        let hint = "use the output of `dtask calendar get` or `dtask export`";
        return Err(ApiError::invalid("date_count", detail, hint));
    }
    Ok(v1::Calendar { updated_at: None, ..shown })
}

fn invalid(error: FieldError) -> ApiError {
    convert::spec::invalid_fields(&[error])
}

/// Gives an error the path of the list item that caused it.
fn in_item(list: &str, index: usize, mut error: ApiError) -> ApiError {
    for it in &mut error.0.errors {
        it.field = match &*it.field {
            field if field == "body" || field == list => format!("{list}[{index}]"),
            field => format!("{list}[{index}].{field}"),
        };
    }
    error
}

/// If a calendar is invalid, its entries are checked one by one, so that the error has a line.
fn validate(calendar: v1::Calendar) -> Result<v1::Calendar, ApiError> {
    check_qualified_id("calendar", &calendar.name).map_err(invalid)?;
    let Err(error) = checked(&calendar) else { return Ok(calendar) };
    let (list, count) = match error.0.errors.first().map(|it| &*it.field) {
        Some("dates") => ("dates", calendar.dates.len()),
        Some("windows") => ("windows", calendar.windows.len()),
        _ => return Err(error),
    };
    let fails_alike = |index: &usize| {
        let mut alone = v1::Calendar { name: calendar.name.clone(), ..v1::Calendar::default() };
        match list {
            "dates" => alone.dates.push(calendar.dates[*index].clone()),
            _ => alone.windows.push(calendar.windows[*index].clone()),
        }
        checked(&alone).is_err_and(|it| it.0 == error.0)
    };
    Err(match (0..count.min(limits::CALENDAR_DATES_MAX)).find(fails_alike) {
        Some(index) => in_item(list, index, error),
        None => error,
    })
}

/// Validates a calendar as a node does. One from the cluster is checked as of its last change.
pub(crate) fn checked(calendar: &v1::Calendar) -> Result<Calendar, ApiError> {
    let now = calendar.updated_at.map_or_else(crate::now, Timestamp::from_micros);
    convert::calendars::check(calendar, now)
}

/// Formats a calendar as a YAML document for `dtask apply`, without a `---` separator.
pub(crate) fn document(calendar: &v1::Calendar) -> Result<String, ApiError> {
    write::document_of(fields(calendar))
}

/// The fields of a calendar in a file, without those that have their default value.
pub(crate) fn fields(calendar: &v1::Calendar) -> Map<String, Value> {
    let dates = ranges(&calendar.dates).into_iter().map(|it| {
        match it.through.is_empty() && it.name.is_empty() {
            true => it.date.into(),
            false => Value::from(date_fields(it)),
        }
    });
    let weekdays = weekday_ranges(&calendar.weekdays);
    without_empty([
        ("calendar", calendar.name.clone().into()),
        ("owner", calendar.owner.clone().into()),
        ("weekdays", if weekdays == ["mon-fri"] { "".into() } else { weekdays.into() }),
        ("covers_until", calendar.covers_until.clone().into()),
        ("dates", dates.collect()),
        ("windows", calendar.windows.iter().map(window_fields).collect()),
    ])
}

pub(crate) fn date_fields(date: v1::ClosedDate) -> Map<String, Value> {
    let v1::ClosedDate { date, through, name } = date;
    without_empty([("date", date.into()), ("through", through.into()), ("name", name.into())])
}

pub(crate) fn window_fields(window: &v1::ClosedWindow) -> Map<String, Value> {
    let [from, until] = [window.from, window.until].map(|at| at.map(moment::format).into());
    without_empty([("from", from), ("until", until), ("name", window.name.clone().into())])
}

fn without_empty<const N: usize>(fields: [(&str, Value); N]) -> Map<String, Value> {
    let is_empty = |value: &Value| *value == "" || value.as_array().is_some_and(Vec::is_empty);
    let given = fields.into_iter().filter(|(_, value)| !is_empty(value));
    given.map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Joins consecutive days with the same name into ranges. Days without a name stay separate.
pub(crate) fn ranges(dates: &[v1::ClosedDate]) -> Vec<v1::ClosedDate> {
    let day_after = |text: &str| {
        // A yearly range is counted in a leap year, so it includes 02-29.
        let year = if text.len() == "12-25".len() { "2024-" } else { "" };
        let next = format!("{year}{text}").parse::<Date>().ok()?.tomorrow().ok()?;
        next.to_string().strip_prefix(year).map(str::to_owned)
    };
    let mut ranges: Vec<v1::ClosedDate> = Vec::new();
    // The index of each range, by its name and the day that would extend it.
    let mut open: BTreeMap<(&str, String), usize> = BTreeMap::new();
    for it in dates {
        let last = if it.through.is_empty() { &it.date } else { &it.through };
        let index = match open.remove(&(&*it.name, it.date.clone())) {
            Some(index) => {
                ranges[index].through.clone_from(last);
                index
            }
            None => {
                ranges.push(it.clone());
                ranges.len() - 1
            }
        };
        let next = day_after(last).filter(|_| !it.name.is_empty());
        open.extend(next.map(|next| ((&*it.name, next), index)));
    }
    ranges
}

/// Joins consecutive weekdays, as the cluster lists them, into ranges such as `mon-fri`.
pub(crate) fn weekday_ranges(days: &[String]) -> Vec<String> {
    let index = |day: &str| WEEKDAYS.iter().position(|it| it[..3] == *day);
    let follows = |a: &String, b: &String| index(a).is_some_and(|a| Some(a + 1) == index(b));
    let range = |days: &[String]| match days {
        [first, .., last] => format!("{first}-{last}"),
        days => days.concat(),
    };
    days.chunk_by(follows).map(range).collect()
}

#[cfg(test)]
mod tests;
