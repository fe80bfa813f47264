//! Tests of tracing and recomputing the decisions about a schedule with calendars.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec;
use alloc::vec::Vec;

use dtask_core::leader::firing::ScheduleEvaluator;
use dtask_core::log::LogMetadata;
use dtask_core::spec::ExcludedDate;
use dtask_core::spec::calendars::{Calendar, CalendarRule, ClosedDate, OnClosed};
use dtask_core::state::{Command, Fire, SetCalendar, Start};
use dtask_core::time::Timestamp;

use super::{EPOCH, Recorder, schedule};
use crate::replay::{Replay, ReplayOptions};

/// Records a schedule whose fire time on 1 January is closed, and the leader's first decision as
/// `change` leaves it. Returns the trace and the findings.
fn replayed(on_closed: OnClosed, change: fn(&mut Fire<'_>)) -> (String, Vec<String>) {
    let (mut node, mut firing) = (Recorder::at_floor(), ScheduleEvaluator::default());
    let date =
        ClosedDate { date: ExcludedDate { year: 0, month: 1, day: 1 }, name: "MARKER".into() };
    let calendar = Some(Calendar::new(0x1f, vec![date], Vec::new()));
    let set = SetCalendar { name: "bank".into(), calendar, revision: None };
    node.run(&[Command::SetCalendar(Box::new(set))]);

    let now = Timestamp::from_seconds(EPOCH);
    let mut create = schedule("pay", "30 2 1 * *", now);
    let Start::Recurring { recurrence, next, position } = &mut create.start else { unreachable!() };
    let rule = CalendarRule { names: vec!["bank".into()], on_closed, business_day: None };
    recurrence.details.calendar = Some(Box::new(rule));
    let start = firing.start_with_calendars(recurrence, &node.state, |it| it.starting(now));
    (*next, *position) = start.expect("the calendar exists");
    let due = next.expect("it has a fire time");
    node.run(&[Command::Create(create)]);

    node.second = due.as_micros() / 1_000_000 - 1;
    let schedules = node.state.due_schedules(due, 1, |_| true);
    let mut fire = firing.fire(&schedules[0], &node.state, due).expect("it can fire");
    change(&mut fire);
    node.run(&[Command::Fire(fire)]);
    node.snapshot(LogMetadata::Compacted);

    let mut replay = Replay::new(&node.files, ReplayOptions::default()).expect("it is intact");
    let mut trace = String::new();
    while let Some(step) = replay.step().expect("it is intact") {
        for event in step.trace() {
            trace += &format!("\n{}", event.name);
            trace.extend(event.fields.iter().map(|(name, value)| format!(" {name}={value}")));
        }
    }
    assert_eq!(replay.report().fires_compared, 1);
    (trace, replay.report().findings.iter().map(|it| it.to_string()).collect())
}

#[test]
fn trace_shows_skips_and_moves_without_the_holiday() {
    for (on_closed, expected) in [
        (OnClosed::Skip, " skip=closed "),
        (OnClosed::Next, " moved_from=2026-01-01T01:30:00Z moved=1 "),
    ] {
        let (trace, findings) = replayed(on_closed, |_| ());
        assert!(trace.contains("set_calendar calendar=bank dates=1 windows=0"), "{trace}");
        assert!(trace.contains(expected) && !trace.contains("MARKER"), "{trace}");
        assert_eq!(findings, [""; 0]);
    }
}

#[test]
fn different_position_is_reported_although_the_next_fire_time_matches() {
    let (_, findings) = replayed(OnClosed::Next, |fire| {
        fire.calendar.as_mut().expect("it has calendars").position.0[0].done -= 9;
    });
    assert!(matches!(&findings[..], [one] if one.contains("done through day")), "{findings:?}");
}
