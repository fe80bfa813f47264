//! Notes on tasks that are valid but may not mean what their author intends: cron expressions from
//! other dialects, and time zones with a fixed offset. A secret that would not be resolved and a
//! time zone that would be ignored are refused.

use dtask_client::api::ApiError;
use dtask_client::api::exec::EXEC;
use dtask_client::api::http::HTTP;
use dtask_core::api::Rejection;
use dtask_core::spec::{Schedule, cron, secret, zone};
use dtask_proto::v1;
use dtask_server::convert::edit::spec_of;
use dtask_server::convert::rejected;
use dtask_server::convert::spec::new_task;
use serde_json::Value;

use crate::failure::Failure;

/// Notes on a valid cron expression that other schedulers read differently, and on its zone.
pub(crate) fn of_cron(expr: &str, timezone: &str) -> Vec<String> {
    let mut notes = Vec::new();
    for part in expr.split(';') {
        let fields: Vec<_> = part.split_whitespace().collect();
        // Any other sixth field is a weekday, and cannot be a year.
        if let [five @ .., "*"] = &fields[..]
            && five.len() == 5
            && !five.contains(&"?")
        {
            notes.push(format!(
                "the first of six fields is the second. Nomad and supercronic read it as the \
                 minute; if the expression comes from there, write \"{}\"",
                five.join(" ")
            ));
        }
    }
    notes.extend(fixed_offset(timezone));
    notes
}

/// Refuses `secret:NAME` in plain variables and headers, where it would be sent as it is.
pub(crate) fn refuse_literal_secrets(task: &v1::TaskSpec) -> Result<(), Failure> {
    let steps = task.steps.iter().map(|step| (&step.r#type, &step.payload));
    for (kind, payload) in steps.chain([(&task.r#type, &task.payload)]) {
        let (field, instead) = match kind.as_str() {
            EXEC => ("env", "--secret-env or secret_env"),
            HTTP => ("headers", "secret_headers"),
            _ => continue,
        };
        let payload: Value = serde_json::from_slice(payload).unwrap_or_default();
        for (name, value) in payload[field].as_object().into_iter().flatten() {
            let last_word = value.as_str().and_then(|text| text.rsplit(' ').next());
            if last_word.is_some_and(|word| word.starts_with(secret::URL_PREFIX)) {
                let why = format!(
                    "{field}.{name} of task {} would be sent as plain text, and not resolved as a \
                     secret",
                    task.id
                );
                return Err(Failure::usage(why).hint(format!("use {instead}")));
            }
        }
    }
    Ok(())
}

/// Refuses before any request what the leader would refuse in a new task or in an edit of `current`,
/// so that a dry run fails too.
pub(crate) fn refuse_new_rule(
    wanted: &v1::TaskSpec,
    current: Option<&v1::Task>,
) -> Result<(), Failure> {
    let rule = |spec| match new_task(spec, String::new).map(|task| task.schedule) {
        Ok(Schedule::Recurring(recurrence)) => Some(recurrence),
        Ok(Schedule::Now | Schedule::At(_)) | Err(_) => None,
    };
    if current.and_then(|it| it.cron_expr.as_ref()) != Some(&wanted.cron_expr) {
        cron::check_weekday_numbers(&wanted.cron_expr)?;
    }
    if let Some(current) = current.filter(|it| it.backfill.is_some())
        && let Some((old, new)) = rule(spec_of(current)?).zip(rule(wanted.clone()))
        && !old.same_fire_times(&new)
    {
        return Err(rejected(Rejection::Backfilling).into());
    }
    Ok(())
}

/// A note on a zone whose name suggests another offset than it has.
pub(crate) fn fixed_offset(timezone: &str) -> Option<String> {
    let zone = zone::find("timezone", Some(timezone).filter(|name| !name.is_empty())?).ok()?;
    let name = zone::canonical_name(&zone);
    let (offset, place) = match name {
        "EST" => ("-05:00", "America/New_York"),
        "MST" => ("-07:00", "America/Denver"),
        "GMT" => ("+00:00", "Europe/London"),
        _ => {
            let hours: i8 = name.strip_prefix("Etc/GMT")?.parse().ok().filter(|it| *it != 0)?;
            return Some(format!(
                "{name} is UTC{:+03}:00 all year, because Etc/GMT names have the opposite sign. \
                 For UTC{hours:+03}:00, use Etc/GMT{:+} or the zone of a city",
                -hours, -hours
            ));
        }
    };
    Some(format!(
        "{name} is UTC{offset} all year and has no daylight saving time. For local time, use a \
         zone such as {place}"
    ))
}

/// Refuses a `timezone` on a task that runs immediately, which has probably lost its schedule.
pub(crate) fn refuse_ignored_zone(spec: &v1::TaskSpec) -> Result<(), ApiError> {
    let has_schedule = !spec.cron_expr.is_empty() || spec.every.is_some() || spec.at.is_some();
    if !spec.timezone.is_empty() && !has_schedule {
        let hint = "add cron_expr (--cron) or at (--at), or remove the time zone";
        return Err(ApiError::invalid("timezone", "has no effect without a schedule", hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_fields_that_could_end_in_a_year_get_a_note() {
        let notes = of_cron("*/15 * * * * *", "UTC").concat();
        assert!(notes.contains("Nomad") && notes.contains("\"*/15 * * * *\""), "{notes}");
    }

    #[test]
    fn unambiguous_schedules_get_no_note() {
        for expr in ["0 9 * * 1-5", "0 0 9 ? * MON#2", "0 0 9 ? * 0-4", "0 0 9 ? * *", "@daily"] {
            assert_eq!(of_cron(expr, "Europe/Paris"), [""; 0], "{expr}");
        }
        for zone in ["", "UTC", "Etc/GMT", "Etc/GMT+0", "EST5EDT"] {
            assert_eq!(fixed_offset(zone), None, "{zone}");
        }
    }

    #[test]
    fn fixed_offset_zones_get_a_note() {
        for (zone, words) in [
            ("est", "America/New_York"),
            ("Etc/GMT+2", "Etc/GMT+2 is UTC-02:00"),
            ("Etc/GMT-10", "use Etc/GMT+10"),
        ] {
            assert!(fixed_offset(zone).is_some_and(|note| note.contains(words)), "{zone}");
        }
    }
}
