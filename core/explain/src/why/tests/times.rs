//! Tests of finding the run for a time, and of explaining skipped and missing runs.

use alloc::string::String;
use core::sync::atomic::Ordering;

use dtask_core::id::RunNumber;
use dtask_core::spec::{DstGap, TaskDraft};
use dtask_core::state::AuditAction;
use dtask_core::state::view::{RunCause, TaskStatus};
use dtask_core::time::Timestamp;

use super::{DAY, History, at, cron, every, one_off, paris, spans};
use crate::why::{Finding, Question, Select, WhyError};

const NIGHTLY: &str = "30 2 * * *";

fn run_at(history: &History, second: i64) -> Option<u32> {
    history.ask(Select::At(at(second))).run.map(|run| run.run.0)
}

fn absence(history: &History, time: Timestamp) -> (Finding, String) {
    let answer = history.ask(Select::At(time));
    assert_eq!((&answer.run, answer.partial), (&None, answer.finding == Finding::Unknown));
    (answer.finding, answer.summary)
}

#[test]
fn search_among_many_runs_reads_few_rows() {
    let mut history = History::new(every(60));
    for minute in 0..100_000 {
        let run = history.run(minute * 60, Some(minute * 60 + 1), TaskStatus::Cancelled, "");
        // Manual runs have other times.
        if minute % 10 > 6 {
            (run.cause, run.scheduled_for) = (RunCause::Backfill, at(-DAY));
        }
    }
    for minute in [0, 1, 6, 10, 54_321, 99_996] {
        history.rows_read.store(0, Ordering::Relaxed);
        assert_eq!(run_at(&history, minute * 60 + 30), Some(minute as u32 + 1));
        assert!(history.rows_read.load(Ordering::Relaxed) < 400);
    }
}

#[test]
fn time_selects_the_closest_run_of_its_minute_or_else_an_unfinished_one() {
    let mut history = History::new(every(20));
    history.success(10, None, 10, 11);
    history.success(30, None, 30, 500);
    let found = [0, 29, 30, 59, 499].map(|second| run_at(&history, second));
    assert_eq!(found, [1, 1, 2, 2, 2].map(Some));
}

#[test]
fn time_selects_a_delayed_run_rather_than_an_older_one_that_was_skipped_later() {
    let mut history = History::new(every(3_600));
    history.run(0, Some(7_000), TaskStatus::Skipped, "misfire");
    history.success(3_600, None, 7_000, 7_001);
    assert_eq!([1_800, 5_000].map(|second| run_at(&history, second)), [Some(1), Some(2)]);
}

#[test]
fn future_time_and_unknown_run_number_are_refused() {
    let history = History::new(cron(NIGHTLY));
    let ask = |select| history.try_ask(&history.question(select));
    assert_eq!(ask(Select::At(at(201 * DAY))), Err(WhyError::Future));
    assert_eq!(ask(Select::Run(RunNumber(0))), Err(WhyError::NoSuchRun));
    assert_eq!(ask(Select::Run(RunNumber(1))), Err(WhyError::NoSuchRun));
}

#[test]
fn schedule_without_runs_names_its_first_fire_time() {
    let mut history = History::new(cron(NIGHTLY));
    history.task.next_run_at = Some(at(0));
    let summary = "no run yet: the first fire time is 2026-12-22 02:30:00 Europe/Paris";
    assert_eq!(history.ask(Select::Latest).summary, summary);
}

#[test]
fn time_outside_the_life_of_a_schedule_has_no_run() {
    let (starts_at, ends_at) = (Some(at(-5 * DAY)), Some(at(60)));
    let mut history = History::new(TaskDraft { starts_at, ends_at, ..cron(NIGHTLY) });
    let findings = [-11, -6, 1].map(|days| absence(&history, at(days * DAY)).0);
    assert_eq!(findings, [Finding::NotCreated, Finding::NotStarted, Finding::Ended]);
    assert!(absence(&history, at(-11 * DAY)).1.ends_with("deleted tasks with the same id"));
    (history.task.finished_at, history.task.status) = (Some(at(-DAY)), TaskStatus::Cancelled);
    let summary = "no run then: the task was cancelled at 2026-12-21 02:30:00 Europe/Paris";
    assert_eq!(absence(&history, at(0)), (Finding::Ended, summary.into()));
}

#[test]
fn schedule_that_was_cancelled_and_resumed_had_no_run_in_between() {
    let mut history = History::new(cron(NIGHTLY));
    history.act(-60, AuditAction::Cancel, "report", "");
    history.act(60, AuditAction::Resume, "report", "after a cancel");
    let summary = "no run then: the task was cancelled by ops at 2026-12-22 02:29:00 Europe/Paris";
    assert_eq!(absence(&history, at(0)), (Finding::Ended, summary.into()));
}

#[test]
fn cancel_does_not_explain_a_time_after_an_edit_reactivated_the_schedule() {
    let mut history = History::new(cron("0 4 * * *"));
    history.act(-90, AuditAction::Cancel, "report", "");
    history.act(-80, AuditAction::Trigger, "report", "");
    history.edit(-70, cron(NIGHTLY));
    history.act(-60, AuditAction::Pause, "report", "");
    assert_eq!(absence(&history, at(0)).0, Finding::Paused);
}

#[test]
fn excluded_date_is_named_only_at_the_fire_time() {
    let except = ["12-22".into()];
    let history = History::new(TaskDraft { except: &except, ..cron(NIGHTLY) });
    assert_eq!(absence(&history, at(0)).0, Finding::ExcludedDate);
    let summary = "no fire time then: the rule was cron \"30 2 * * *\"";
    assert_eq!(absence(&history, at(60)), (Finding::NoFireTime, summary.into()));
}

#[test]
fn local_time_in_the_spring_gap_was_moved_or_skipped() {
    let start = "no fire time then: 2027-03-28 02:30:00 did not exist in Europe/Paris because \
                 clocks moved forward; ";
    for (gap, end) in
        [(DstGap::Next, "it moved to 2027-03-28 03:00:00"), (DstGap::Skip, "`dst_gap` skips it")]
    {
        let history = History::new(TaskDraft { dst_gap: Some(gap), ..cron(NIGHTLY) });
        let found = absence(&history, paris("2027-03-28T02:30"));
        assert_eq!(found, (Finding::DstGap, [start, end].concat()));
    }
}

#[test]
fn edit_that_removed_a_fire_time_is_named_with_its_actor() {
    let mut history = History::new(cron(NIGHTLY));
    history.edit(-3_600, cron("0 4 * * *"));
    history.edit(-1_800, TaskDraft { priority: Some(9), ..cron("0 4 * * *") });
    history.edit(DAY, cron("0 5 * * *"));
    let change = "changed cron \"30 2 * * *\" to cron \"0 4 * * *\" at 2026-12-22 01:30:00 \
                  Europe/Paris";
    let summary = ["no fire time then: ops ", change].concat();
    assert_eq!(absence(&history, at(0)), (Finding::Edited, summary));
    let confined = Question { confined: true, ..history.question(Select::At(at(0))) };
    let summary = history.try_ask(&confined).map(|answer| answer.summary);
    assert_eq!(summary, Ok(["no fire time then: an edit ", change].concat()));
}

#[test]
fn edit_of_the_time_zone_is_named() {
    let mut history = History::new(cron(NIGHTLY));
    history.edit(-60, TaskDraft { timezone: Some("Asia/Tokyo"), ..cron(NIGHTLY) });
    let summary = "no fire time then: ops changed the time zone Europe/Paris to Asia/Tokyo at \
                   2026-12-22 10:29:00 Asia/Tokyo";
    assert_eq!(absence(&history, at(0)), (Finding::Edited, summary.into()));
}

#[test]
fn rule_in_force_then_counts_and_not_the_current_one() {
    let mut history = History::new(cron("0 4 * * *"));
    history.edit(DAY, cron(NIGHTLY));
    let summary = "no fire time then: the rule was cron \"0 4 * * *\"";
    assert_eq!(absence(&history, at(0)), (Finding::NoFireTime, summary.into()));
}

#[test]
fn rule_is_unknown_if_an_edit_is_missing() {
    // An edit at feature level 1 has no time and no previous fields.
    let mut history = History::at_level_1(cron("0 4 * * *"));
    history.task.revision = 2;
    assert_eq!(absence(&history, at(0)).0, Finding::Unknown);
    // After the raise, an edit would have left a row.
    history.leader(-60, None, -60);
    assert_eq!(absence(&history, at(0)).0, Finding::NoFireTime);
    history.edit(DAY, cron("0 5 * * *"));
    history.audit.clear();
    history.gap();
    history.edit(2 * DAY, cron("0 6 * * *"));
    assert_eq!(absence(&history, at(0)).0, Finding::Unknown);
}

#[test]
fn fire_time_without_a_run_is_unknown_unless_a_pause_explains_it() {
    let mut history = History::new(cron(NIGHTLY));
    assert_eq!(absence(&history, at(0)).0, Finding::Unknown);
    history.act(-60, AuditAction::Pause, "report", "audit");
    let summary = "no run then: since 2026-12-22 02:29:00 Europe/Paris, the task was paused by \
                   ops: \"audit\"";
    assert_eq!(absence(&history, at(0)), (Finding::Paused, summary.into()));
    // The pause belongs to an earlier task with the same id.
    history.task.created_at = at(-30);
    assert_eq!(absence(&history, at(0)).0, Finding::Unknown);
}

#[test]
fn pause_does_not_explain_a_fire_time_after_the_end_of_the_task() {
    let mut history = History::new(cron("20 30 2 * * *"));
    history.act(10, AuditAction::PauseCluster, "", "");
    assert_eq!(absence(&history, at(0)).0, Finding::Paused);
    history.task.finished_at = Some(at(5));
    assert_eq!(absence(&history, at(0)).0, Finding::Ended);
}

#[test]
fn interval_is_anchored_by_a_run() {
    let mut history = History::new(every(3_600));
    assert_eq!(absence(&history, at(0)).0, Finding::Unknown);
    history.success(-3_600, None, -3_600, -3_590);
    assert_eq!(absence(&history, at(60)).0, Finding::NoFireTime);
    assert_eq!(absence(&history, at(0)).0, Finding::Unknown, "its run is missing");
}

#[test]
fn expired_time_and_expired_run_say_so() {
    let mut history = History::new(cron(NIGHTLY));
    history.task.runs_count = 5;
    let question = history.question(Select::At(at(0)));
    let answer = history.try_ask(&Question { retained_since: Some(at(DAY)), ..question });
    assert_eq!(answer.map(|answer| answer.finding), Ok(Finding::Expired));
    let answer = history.ask(Select::Run(RunNumber(3)));
    assert_eq!((answer.finding, answer.partial), (Finding::Unknown, true));
}

#[test]
fn one_off_task_has_a_run_only_until_it_ends() {
    let mut history = History::new(one_off());
    history.success(0, None, 0, 300);
    history.task.finished_at = Some(at(300));
    assert_eq!([-120, 0, 299, 300].map(|at| run_at(&history, at)), [None, Some(1), Some(1), None]);
}

#[test]
fn skipped_run_stands_for_the_fire_times_that_it_counts() {
    let mut history = History::new(cron(NIGHTLY));
    history.act(-60, AuditAction::Pause, "report", "");
    history.act(3 * DAY - 60, AuditAction::Resume, "report", "");
    let reason = "paused; 2 further fire times were missed";
    history.run(0, Some(3 * DAY - 60), TaskStatus::Skipped, reason);
    let answer = history.ask(Select::At(at(2 * DAY)));
    assert_eq!(
        answer.summary,
        "the fire time 2026-12-24 02:30:00 Europe/Paris was skipped with earlier ones: run 1, due \
         2026-12-22 02:30:00 Europe/Paris, was skipped (paused): the task or the cluster was \
         paused; 2 further fire times were missed"
    );
    assert_eq!(spans(&answer), ["0..259140 paused_task: the task was paused by ops"]);
    assert_eq!(absence(&history, at(3 * DAY)).0, Finding::Unknown);
}

#[test]
fn overlap_names_the_run_that_was_unfinished_when_the_skip_was_decided() {
    let mut history = History::at_level_1(every(300));
    history.success(-600, None, -600, 10);
    history.success(-300, Some(10), 10, 430);
    history.run(0, Some(20), TaskStatus::Skipped, "overlap");
    assert_eq!(
        history.ask(Select::Latest).summary,
        "run 3, due 2026-12-22 01:30:00 UTC, was skipped (overlap): run 2 had not ended; it took \
         7m, and the period is 5m"
    );
}

#[test]
fn misfire_shows_the_outage_that_caused_it() {
    let mut history = History::new(cron(NIGHTLY));
    history.run(0, Some(600), TaskStatus::Skipped, "misfire");
    history.leader(600, Some(0), -100);
    let answer = history.ask(Select::Latest);
    assert!(answer.summary.ends_with("was skipped (misfire): the scheduler reached it 10m late"));
    assert_eq!(spans(&answer), ["0..600 no_leader: node 2 took over at 2026-12-22 02:40:00"]);
}

#[test]
fn rule_counts_from_its_creation_in_the_middle_of_a_minute() {
    let mut history = History::new(cron("*/15 * * * * *"));
    history.task.created_at = at(40);
    history.act(41, AuditAction::Pause, "report", "");
    assert_eq!(absence(&history, at(50)).0, Finding::Paused);
}

#[test]
fn fire_time_that_was_skipped_with_earlier_ones_precedes_a_later_run_of_its_minute() {
    let mut history = History::new(cron("*/10 * * * * *"));
    history.run(30, Some(72), TaskStatus::Skipped, "misfire; 3 further fire times were missed");
    history.success(70, None, 72, 73);
    let run = |second| history.ask(Select::At(at(second))).run.map(|it| it.run.0);
    assert_eq!([run(60), run(70)], [Some(1), Some(2)]);
}

#[test]
fn latest_run_of_a_cancelled_schedule_says_that_none_follows() {
    let mut history = History::new(every(300));
    history.success(0, None, 0, 1);
    (history.task.status, history.task.finished_at) = (TaskStatus::Cancelled, Some(at(60)));
    let summary = history.ask(Select::Latest).summary;
    assert!(summary.ends_with("; the task was cancelled at 2026-12-22 01:31:00 UTC"), "{summary}");
}

#[test]
fn edited_one_off_task_is_explained_from_its_edit_on() {
    let mut history = History::new(one_off());
    history.act(-5, AuditAction::PauseQueue, "reports", "");
    history.act(30, AuditAction::ResumeQueue, "reports", "");
    (history.task.revision, history.task.edited_at) = (2, Some(at(10)));
    history.success(0, Some(10), 30, 31);
    let spans = spans(&history.ask(Select::Latest));
    assert!(spans[0].starts_with("0..10 unknown"), "{spans:?}");
    assert!(spans[1].starts_with("10..30 paused_queue"), "{spans:?}");
}
