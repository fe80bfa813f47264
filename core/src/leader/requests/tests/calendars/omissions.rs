//! An edit omits no run on a day on which the old rule has had no occurrence.

use super::*;
use crate::spec::calendars::Position;
use crate::state::command::entry::EntryBuilder;
use crate::state::{Command, Reschedule};

fn bounded(mut task: NewTask, start: Option<Now>, end: Option<Now>) -> NewTask {
    let Schedule::Recurring(recurrence) = &mut task.schedule else { panic!("{task:?}") };
    recurrence.details.starts_at = start.map(|it| it.wall);
    recurrence.details.ends_at = end.map(|it| it.wall);
    task
}

#[test]
fn edit_of_a_paused_schedule_runs_on_its_own_day() {
    for (cron, end) in [("0 9 * * *", Some(jan(2, 12))), ("0 9 * * fri", None)] {
        let task = bounded(schedule(cron, OnClosed::Next, None), None, end);
        let mut rig = MutationFixture::with_calendar(closing(&[]), task);
        rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
        rig.change(update(schedule("0 17 * * tue", OnClosed::Next, None)), jan(6, 12));
        let resume = Mutation::Resume { id: "r".into(), missed: MissedFires::Run, past: None };
        rig.change(resume, jan(6, 12));
        rig.run_until(jan(7, 0));
        assert_eq!(rig.runs()[1..], ["6/17"], "{cron}");
    }
}

#[test]
fn edit_waits_for_a_resume_that_skips_occurrences() {
    let task = schedule("0 9 * * *", OnClosed::Next, None);
    let mut rig = MutationFixture::with_calendar(always_open(), task);
    rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
    rig.mutate(Mutation::Resume { id: "r".into(), missed: MissedFires::Skip, past: None });
    let resume = rig.plan(jan(5, 1));
    rig.mutate(update(schedule("0 2 * * *", OnClosed::Next, None)));
    assert!(rig.plan(jan(5, 1)).is_empty());
    rig.apply(jan(5, 1), resume);
    rig.turn(jan(5, 1));
    assert_eq!(rig.view("r").next_run_at, Some(jan(5, 2).wall));
}

#[test]
fn resume_waits_for_the_plan_even_if_a_restore_left_no_position() {
    let task = schedule("0 9 * * *", OnClosed::Next, None);
    let mut rig = MutationFixture::with_calendar(always_open(), task);
    let (target, next) = (rig.state.find("r").expect("it exists"), jan(1, 9).wall);
    let position = Position::default();
    let forget = Reschedule { target, revision: 1, from: next, to: next, position, hold: None };
    let mut entry = EntryBuilder::new(rig.state.level(), jan(1, 2).wall);
    entry.push(&Command::Reschedule(forget));
    rig.index += 1;
    rig.state.apply(rig.index, &entry.finish(), &mut Changes::default()).expect("a known level");
    rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
    assert!(rig.state.position(target).is_some_and(Position::is_empty));

    // The first leader after the restore plans the position, and the edit waits for that.
    rig.leader = leading(&rig.state);
    rig.mutate(update(schedule("0 2 * * *", OnClosed::Next, None)));
    let replanned = rig.plan(jan(5, 1));
    assert_eq!(replanned.len(), 1);
    rig.mutate(Mutation::Resume { id: "r".into(), missed: MissedFires::Skip, past: None });
    assert!(rig.plan(jan(5, 1)).is_empty());
    rig.apply(jan(5, 1), replanned);
    rig.turn(jan(5, 1));
    assert_eq!((rig.view("r").paused, rig.view("r").next_run_at), (None, Some(jan(5, 2).wall)));
}

#[test]
fn edit_before_the_start_keeps_the_first_run() {
    use OnClosed::{Next, Previous};
    let (nine, five) = ("0 9 * * *", "0 17 * * *");
    for (on_closed, old, new, (edit, start), first) in [
        (Next, (nine, None), (five, None), (jan(1, 2), 6), "6/17"),
        (Next, (nine, None), (five, None), (jan(6, 10), 6), "6/17"),
        (Next, (nine, Some(2)), (nine, Some(5)), (jan(35, 2), 36), "37/9"),
        (Previous, (nine, None), (five, None), (jan(2, 10), 4), "2/17"),
    ] {
        let [old, new] = [old, new].map(|(cron, business_day)| {
            bounded(schedule(cron, on_closed, business_day), Some(jan(start, 12)), None)
        });
        let mut rig = MutationFixture::with_calendar(closing(&[]), old);
        rig.change(update(new), edit);
        rig.run_until(jan(start + 1, 12));
        assert_eq!(rig.runs()[0], first);
    }
}

#[test]
fn holiday_that_moves_a_business_day_past_the_start_gives_it_a_run() {
    let task = bounded(schedule("0 9 * * *", OnClosed::Next, Some(4)), Some(jan(36, 12)), None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.change(closing(&["1970-02-04"]), jan(2, 0));
    rig.turn(jan(2, 0));
    rig.run_until(jan(50, 0));
    assert_eq!(rig.runs(), ["37/9"]);
}

#[test]
fn shared_run_does_not_repeat_with_a_later_start() {
    let task = schedule("0 9 * * *", OnClosed::Previous, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.run_until(jan(2, 10));
    let later = bounded(schedule("0 17 * * *", OnClosed::Previous, None), Some(jan(3, 0)), None);
    rig.change(update(later), jan(2, 10));
    rig.run_until(jan(6, 0));
    assert_eq!(rig.runs(), ["1/9", "2/9", "5/17"]);
}

#[test]
fn month_that_has_run_does_not_return_with_a_later_start() {
    let monthly =
        |day, start| bounded(schedule("0 9 * * *", OnClosed::Next, Some(day)), start, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), monthly(2, None));
    rig.run_until(jan(5, 0));
    rig.change(update(monthly(10, Some(jan(20, 0)))), jan(5, 0));
    rig.change(update(monthly(15, Some(jan(20, 0)))), jan(6, 0));
    rig.run_until(jan(31, 0));
    assert_eq!(rig.runs(), ["2/9"]);
}
