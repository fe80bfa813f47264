//! Tests of the answers about schedules with calendars. Day 3 is Friday, 25 December.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use dtask_core::spec::TaskDraft;
use dtask_core::spec::calendars::{
    CalendarDraft, CalendarFires, CalendarRuleDraft, DateDraft, Move, OnClosed, StoredCalendar,
};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::state::AuditAction;
use dtask_core::state::view::TaskStatus;

use super::{DAY, History, at, cron};
use crate::why::{Finding, Question, Select, WhyError};

fn schedule(expr: &'static str, on_closed: OnClosed, business_day: Option<i32>) -> History {
    let names = ["bank".into()];
    let calendar = CalendarRuleDraft { names: &names, on_closed: Some(on_closed), business_day };
    let mut history = History::new(TaskDraft { calendar, ..cron(expr) });
    set_holiday(&mut history, -30, "12-25");
    history
}

fn set_holiday(history: &mut History, day: i64, date: &str) {
    let dates = vec![DateDraft { date, through: "", name: "Christmas Day" }];
    let calendar = CalendarDraft { dates, ..CalendarDraft::default() }.check(at(0));
    let (calendar, updated_at) = (calendar.expect("it is valid"), at(day * DAY));
    let stored = StoredCalendar { calendar, revision: 1, updated_at, end_is_ignored: false };
    history.calendars.insert("bank".into(), Arc::new(stored));
}

/// Adds a run on the day `to`, to which `count` fire times moved.
fn moved_run(history: &mut History, to: i64, [first, last]: [i64; 2], count: u32) {
    let (first, last, to) = (at(first * DAY), at(last * DAY), to * DAY);
    let moved = Move { first, last, count, cause: "calendar bank: Christmas Day".into() };
    history.act(to, AuditAction::MoveFire, "report", &moved.detail(at(to)));
    history.success(to, None, to, to + 1);
}

fn on_day(history: &History, day: i64) -> String {
    history.ask(Select::At(at(day * DAY))).summary
}

#[test]
fn closed_run_names_the_holiday_for_each_fire_time_that_it_stands_for() {
    let mut history = schedule("30 2,3,4 * * *", OnClosed::Skip, None);
    let reason = "closed by calendar bank: Christmas Day; 2 further fire times were missed";
    history.run(3 * DAY, Some(3 * DAY + 9_000), TaskStatus::Skipped, reason);
    set_holiday(&mut history, 10, "12-24");
    let run = "run 1, due 2026-12-25 02:30:00 Europe/Paris, was skipped (closed): calendar bank: \
               Christmas Day; 2 further fire times were closed";
    assert_eq!(on_day(&history, 3), run);
    let later = history.ask(Select::At(at(3 * DAY + 3_600))).summary;
    assert!(later.contains("was skipped with earlier ones") && later.ends_with(run), "{later}");
}

#[test]
fn each_original_time_leads_to_the_shared_run_whatever_the_calendar_says_now() {
    let mut history = schedule("30 2 * * *", OnClosed::Next, None);
    moved_run(&mut history, 6, [3, 5], 3);
    set_holiday(&mut history, 10, "12-24");
    let run = "run 1, due 2026-12-28 02:30:00 Europe/Paris, started on time and succeeded; it was \
               moved from 2026-12-25 02:30:00 (calendar bank: Christmas Day) and 2 more up to \
               2026-12-27 02:30:00; 4 fire times share this run";
    assert_eq!(on_day(&history, 6), run);
    for day in 3..=5 {
        assert_eq!(on_day(&history, day), ["the fire time moved: ", run].concat());
    }
    assert_eq!(history.ask(Select::At(at(4 * DAY + 60))).finding, Finding::NoFireTime);
}

#[test]
fn day_between_moved_fire_times_did_not_move_unless_the_rule_names_it() {
    let mut history = schedule("30 2 * * FRI,SUN", OnClosed::Next, None);
    moved_run(&mut history, 6, [3, 5], 2);
    assert_eq!(history.ask(Select::At(at(4 * DAY))).finding, Finding::NoFireTime);
    assert!(on_day(&history, 6).ends_with("; 2 fire times share this run"));
}

#[test]
fn run_that_moved_to_an_earlier_day_is_found_even_before_its_original_time() {
    let mut history = schedule("30 2,3 25 * *", OnClosed::Previous, None);
    moved_run(&mut history, 2, [3, 3], 1);
    // The second time of day has the later audit entry.
    let (from, to) = (at(3 * DAY + 3_600), 2 * DAY + 3_600);
    let second = Move { first: from, last: from, count: 1, cause: String::new() };
    history.act(to, AuditAction::MoveFire, "report", &second.detail(at(to)));
    let ask = |day: i64, now: i64| {
        let question = history.question(Select::At(at(day * DAY)));
        history.try_ask(&Question { now: at(now), ..question }).map(|answer| answer.summary)
    };
    let run = "the fire time moved: run 1, due 2026-12-24 02:30:00 Europe/Paris, started on time \
               and succeeded; it was moved from 2026-12-25 02:30:00 (calendar bank: Christmas Day)";
    assert_eq!([ask(3, 9 * DAY), ask(3, to + 1)], [Ok(run.into()), Ok(run.into())]);
    assert_eq!(ask(4, to + 1), Err(WhyError::Future));
    let lacking = history.ask(Select::At(from)).summary;
    assert!(lacking.contains("03:30:00 Europe/Paris, but history lacks that run"), "{lacking}");
}

#[test]
fn fire_time_that_has_returned_does_not_lead_to_the_run_that_it_shared() {
    let mut history = schedule("30 2 * * *", OnClosed::Previous, None);
    moved_run(&mut history, 2, [3, 5], 3);
    set_holiday(&mut history, 2, "01-01");
    let recurrence = history.task.recurrence.clone().expect("it is a schedule");
    let rule = ParsedRule::new(&recurrence.rule).expect("it is valid");
    let fires = CalendarFires::new(&recurrence, &rule, &history.calendars).expect("it exists");
    let now = at(2 * DAY + 60);
    history.task.progress.position = fires.after(now).position().clone();
    let question = Question { now, ..history.question(Select::At(at(3 * DAY))) };
    assert_eq!(history.try_ask(&question).map(|answer| answer.summary), Err(WhyError::Future));
}

#[test]
fn move_that_has_not_happened_yet_is_read_from_the_position() {
    let mut history = schedule("30 2 * * *", OnClosed::Next, None);
    let recurrence = history.task.recurrence.clone().expect("it is a schedule");
    let rule = ParsedRule::new(&recurrence.rule).expect("it is valid");
    let fires = CalendarFires::new(&recurrence, &rule, &history.calendars).expect("it exists");
    history.task.progress.position = fires.after(at(2 * DAY)).position().clone();
    let question = Question { now: at(5 * DAY), ..history.question(Select::At(at(4 * DAY))) };
    let summary = "no run then: the fire time moves to 2026-12-28 02:30:00 Europe/Paris (calendar \
                   bank: Saturday)";
    assert_eq!(history.try_ask(&question).map(|answer| answer.summary), Ok(summary.into()));
}

#[test]
fn computed_answer_names_a_later_change_of_the_calendar() {
    let mut history = schedule("30 2 * * *", OnClosed::Skip, Some(-1));
    let fact = "no run then: by the current calendars, `business_day` is -1, which is another day \
                of that month";
    assert_eq!(on_day(&history, 0), fact);
    assert!(on_day(&history, 9).starts_with("unknown: the rule has the fire time 2026-12-31"));
    set_holiday(&mut history, 20, "12-24");
    history.act(20 * DAY, AuditAction::SetCalendar, "bank", "revision 2: added 12-24");
    let change = "; calendar bank was changed by ops at 2027-01-11 02:30:00 Europe/Paris (revision \
                  2: added 12-24), so its earlier dates may have applied";
    assert_eq!(on_day(&history, 0), [fact, change].concat());
    let confined = Question { confined: true, ..history.question(Select::At(at(0))) };
    let summary = history.try_ask(&confined).expect("a valid question").summary;
    assert!(summary.contains("was changed at") && !summary.contains("added"), "{summary}");
}

#[test]
fn move_without_a_record_is_not_stated_as_a_fact() {
    for (on_closed, day) in [(OnClosed::Next, "28"), (OnClosed::Previous, "24")] {
        let summary = on_day(&schedule("30 2 25 * *", on_closed, None), 3);
        let parts = ["no run then: by the current calendars, the fire time moves to 2026-12-", day];
        assert!(summary.starts_with(&parts.concat()), "{summary}");
        assert!(summary.ends_with("but history has no record of that move"), "{summary}");
    }
}

#[test]
fn move_without_a_record_names_the_run_that_skipped_it() {
    let several = "paused; 3 further fire times were missed";
    for (due, reason) in [(6, "paused"), (5, several), (1, several)] {
        let mut history = schedule("30 2 * * *", OnClosed::Next, None);
        history.run(due * DAY, Some(7 * DAY), TaskStatus::Skipped, reason);
        let summary = on_day(&history, 3);
        let end = ["but that time was skipped with run 1 (", reason, ")"].concat();
        assert!(summary.contains("moves to 2026-12-28") && summary.contains(&end), "{summary}");
    }
}

#[test]
fn move_without_a_record_names_the_edit_that_replaced_it() {
    let mut history = schedule("30 2 25 * *", OnClosed::Next, None);
    history.edit(4 * DAY, cron("30 2 27 * *"));
    history.success(5 * DAY, None, 5 * DAY, 5 * DAY + 1);
    let summary = on_day(&history, 3);
    let end = "but the schedule was edited by ops in between, at 2026-12-26 02:30:00 Europe/Paris; \
               the first scheduled run after it was run 1, due 2026-12-27 02:30:00 Europe/Paris";
    assert!(summary.ends_with(end), "{summary}");
}

#[test]
fn next_fire_time_is_qualified_if_it_is_closed_or_its_calendar_is_missing() {
    let mut history = schedule("30 2 * * *", OnClosed::Skip, None);
    history.task.next_run_at = Some(at(3 * DAY));
    let summary = history.ask(Select::Latest).summary;
    assert!(summary.ends_with("; it is closed by calendar bank: Christmas Day"), "{summary}");
    history.calendars.clear();
    let summaries = [history.ask(Select::Latest).summary, on_day(&history, 4), on_day(&history, 2)];
    let waits = summaries.iter().map(|it| it.contains("until you create calendar bank"));
    assert_eq!(Vec::from_iter(waits), [true, true, false], "{summaries:?}");
}
