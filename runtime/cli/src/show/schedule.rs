//! Describes a new or changed schedule in words, with its next fire time, so that a mistake shows
//! when the task is submitted. All of it goes to standard error.

use dtask_core::spec::calendars::{CalendarFires, Calendars};
use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::spec::text::{format_duration_ms, format_time_in};
use dtask_core::spec::{Schedule, zone};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;

use super::calendars::{clause, closed_weekdays};
use super::{out, pitfalls, tables, times};
use crate::calendars::names_of;

/// A time that is further in the past than this, in microseconds, is probably a typing mistake
/// rather than a slow script or a skewed clock.
const FAR_PAST: i64 = 5 * 60 * 1_000_000;

/// The end of a search for an open fire time that only its own limit on closures stops.
pub(crate) const NO_LIMIT: Timestamp = Timestamp::from_micros(i64::MAX);

/// The state of a task once its new schedule is in effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The time of the change.
    pub now: Timestamp,
    /// The next fire time, in microseconds.
    pub next: Option<i64>,
    pub paused: bool,
}

impl Timing {
    /// The timing of a task that the cluster has just accepted.
    pub(crate) fn accepted(accepted: &v1::SubmitTaskResponse) -> Self {
        let now = Timestamp::from_micros(accepted.created_at);
        Self { now, next: accepted.next_run_at, paused: false }
    }

    /// The timing of a task that the cluster has just changed.
    pub(crate) fn changed(task: &v1::Task) -> Self {
        let now = Timestamp::from_micros(task.updated_at);
        Self { now, next: task.next_run_at, paused: task.paused.is_some() }
    }

    /// The timing that a valid spec would have if it took effect at `now`, for dry runs.
    pub(crate) fn predicted(
        spec: &v1::TaskSpec,
        now: Timestamp,
        paused: bool,
        calendars: &Calendars,
    ) -> Self {
        let first = || match new_task(spec.clone(), String::new).ok()?.schedule {
            Schedule::Now | Schedule::At(_) => None,
            Schedule::Recurring(_) if !spec.calendars.is_empty() => {
                calendar_fires(spec, calendars)?.starting(now).peek()
            }
            Schedule::Recurring(it) => {
                FireTimes::new(&ParsedRule::new(&it.rule).ok()?, &it.details).first(now)
            }
        };
        Self { now, next: first().map(Timestamp::as_micros), paused }
    }
}

/// The fire times of a valid schedule with calendars. `None` if `calendars` lacks one of them.
pub(crate) fn calendar_fires(spec: &v1::TaskSpec, calendars: &Calendars) -> Option<CalendarFires> {
    match new_task(spec.clone(), String::new).ok()?.schedule {
        Schedule::Now | Schedule::At(_) => None,
        Schedule::Recurring(it) => {
            CalendarFires::new(&it, &ParsedRule::new(&it.rule).ok()?, calendars)
        }
    }
}

/// Prints the schedule of a task, if it has one, and notes on likely mistakes.
pub(crate) fn announce(spec: &v1::TaskSpec, timing: Timing, calendars: &Calendars) {
    lines(spec, timing, calendars).iter().for_each(|line| out::note(line));
}

/// The lines that [`announce`] prints.
pub(crate) fn lines(spec: &v1::TaskSpec, timing: Timing, calendars: &Calendars) -> Vec<String> {
    let mut notes = Vec::new();
    if !spec.cron_expr.is_empty() {
        notes.extend(pitfalls::of_cron(&spec.cron_expr, &spec.timezone));
    } else if spec.every.is_some() || spec.at.is_some() {
        notes.extend(pitfalls::fixed_offset(&spec.timezone));
    }
    if let Some(at) = spec.at.filter(|at| timing.now.as_micros().saturating_sub(*at) > FAR_PAST) {
        let (time, ago) = (time(spec, at), times::relative(timing.now, at));
        notes.push(format!("{time} is in the past ({ago}), so the task is due immediately"));
    }
    for name in names_of(spec) {
        let stored = calendars.get(&*name);
        notes.extend(stored.and_then(|it| closed_weekdays(&name, &it.calendar)));
    }
    let sentence =
        sentence(spec, timing, calendars).map(|it| format!("schedule of {}: {it}", spec.id));
    sentence.into_iter().chain(notes.iter().map(|it| note(&spec.id, it))).collect()
}

pub(crate) fn note(id: &str, text: &str) -> String {
    format!("note: {id}: {text}")
}

fn sentence(spec: &v1::TaskSpec, timing: Timing, calendars: &Calendars) -> Option<String> {
    let with_distance = |at| format!("{} ({})", time(spec, at), times::relative(timing.now, at));
    let paused = if timing.paused { "; paused until it is resumed" } else { "" };
    let mut text = match (spec.every, spec.at) {
        _ if !spec.cron_expr.is_empty() => {
            let zone = if spec.timezone.is_empty() { zone::UTC } else { &spec.timezone };
            format!("{} ({zone})", tables::describe_cron(&spec.cron_expr))
        }
        (Some(every), _) => {
            let every = format_duration_ms(every.unsigned_abs());
            match spec.every_from() {
                v1::EveryFrom::Finish => format!("every {every}, counted from the end of a run"),
                v1::EveryFrom::Unspecified | v1::EveryFrom::Start => format!("every {every}"),
            }
        }
        (None, Some(at)) => return Some(format!("once, at {}{paused}", with_distance(at))),
        (None, None) => return None,
    };
    text.push_str(&clause(&spec.calendars, spec.on_closed(), spec.business_day));
    text.extend(spec.starts_at.map(|at| format!(", from {}", time(spec, at))));
    text.extend(spec.ends_at.map(|at| format!(", until {}", time(spec, at))));
    if !spec.except.is_empty() {
        text.push_str(&format!(", except on {}", spec.except.join(", ")));
    }
    text.extend(spec.max_runs.map(|runs| format!(", ending after run {runs}")));
    let next = match timing.next {
        // The cluster reports no next fire time for a paused task.
        _ if timing.paused => String::new(),
        Some(next) if spec.calendars.is_empty() => {
            format!("; next fire time {}", with_distance(next))
        }
        Some(next) => match calendar_fires(spec, calendars) {
            None => format!("; next fire time {}, if it is open", with_distance(next)),
            Some(fires) => {
                match (fires.dates_end(), first_open(fires, Timestamp::from_micros(next))) {
                    (Some(end), Some(open)) if open >= end.from => {
                        format!("; its next run is held, because {}", end.reason())
                    }
                    (_, Some(open)) => {
                        format!("; next open fire time {}", with_distance(open.as_micros()))
                    }
                    (_, None) => "; the calendars close all of its upcoming fire times".to_owned(),
                }
            }
        },
        None => "; no next fire time".to_owned(),
    };
    Some(format!("{text}{next}{paused}"))
}

/// The first open fire time of a schedule whose next fire time is `next`.
fn first_open(fires: CalendarFires, next: Timestamp) -> Option<Timestamp> {
    match fires.closure(next) {
        None => Some(next),
        Some(_) => fires.after(next).next_open(NO_LIMIT).map(|fire| fire.at),
    }
}

/// Formats a time to the second, in the task's zone if it has one.
pub(crate) fn time(spec: &v1::TaskSpec, micros: i64) -> String {
    let seconds = Timestamp::from_seconds(micros.div_euclid(1_000_000));
    let name = Some(&spec.timezone).filter(|name| !name.is_empty());
    match name.and_then(|name| zone::find("timezone", name).ok()) {
        Some(zone) => format_time_in(seconds, &zone),
        None => tables::format_time(Some(micros)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines for a task that is submitted on Monday, 2026-01-05T09:00:00Z.
    fn announced(fields: &str) -> Vec<String> {
        let spec = serde_json::from_str(&format!(r#"{{"id":"a","type":"x",{fields}}}"#));
        let spec = spec.expect(fields);
        let (now, mut calendars) = (Timestamp::from_seconds(1_767_603_600), Calendars::new());
        let bank = r#"{"name":"bank","dates":[{"date":"01-06"}]}"#;
        let bank = serde_json::from_str(bank).expect("a calendar");
        crate::calendars::insert(&mut calendars, "bank", &bank).expect("it is valid");
        lines(&spec, Timing::predicted(&spec, now, false, &calendars), &calendars)
    }

    #[test]
    fn schedule_with_calendars_is_described_with_its_next_open_fire_time() {
        let with =
            |fields: &str| announced(&format!(r#""calendars":["bank"],{fields}"#)).join("\n");
        assert_eq!(
            with(r#""cron_expr":"0 7 * * *""#),
            "schedule of a: at 07:00 (UTC), skipped if calendar bank is closed; \
             next open fire time 2026-01-07T07:00:00Z (in 46h)\n\
             note: a: calendar bank closes the weekdays sat, sun"
        );
        for (fields, expected) in [
            (r#""cron_expr":"0 7 * * *","business_day":-1"#, "time 2026-01-30T07"),
            (r#""cron_expr":"0 12 6 * *","on_closed":"previous""#, "time 2026-01-05T12"),
            (r#""cron_expr":"0 7 * * sun""#, "close all of its upcoming fire times"),
        ] {
            assert!(with(fields).contains(expected), "{}", with(fields));
        }
    }

    #[test]
    fn schedule_is_described_with_its_next_fire_time() {
        assert_eq!(
            announced(r#""cron_expr":"30 2 * * 1-5","timezone":"Europe/Paris","except":["01-06"]"#),
            ["schedule of a: at 02:30, on Monday through Friday (Europe/Paris), except on 01-06; \
              next fire time 2026-01-07T02:30:00+01:00 (in 40h)"]
        );
        assert_eq!(
            announced(r#""every":"5m","ends_at":"2026-01-01T00:00:00Z""#),
            ["schedule of a: every 5m, until 2026-01-01T00:00:00Z; no next fire time"]
        );
        assert_eq!(announced(r#""priority":1"#), [""; 0]);
    }

    #[test]
    fn time_far_in_the_past_gets_a_note() {
        let late = announced(r#""at":"2025-01-05T09:00:00Z""#);
        assert!(late[1].contains("is in the past (365d ago)"), "{late:?}");
        assert_eq!(announced(r#""at":"2026-01-05T08:59:00Z""#).len(), 1);
    }
}
