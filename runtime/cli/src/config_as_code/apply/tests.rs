//! Tests of `dtask apply`.

use dtask_server::convert::spec::new_task;
use dtask_server::convert::views;

use super::*;

fn spec(text: &str) -> v1::TaskSpec {
    serde_json::from_str(text).expect("a task")
}

fn stored_task(text: &str) -> v1::Task {
    views::from_spec(new_task(spec(text), String::new).expect("it is legal"))
}

const NIGHTLY: &str = r#"{"id":"a","type":"x","cron_expr":"0 2 * * *"}"#;
const LATER: &str = r#"{"id":"a","type":"x","cron_expr":"0 3 * * *"}"#;
const ONCE: &str = r#"{"id":"a","type":"x"}"#;
const OTHER: &str = r#"{"id":"a","type":"x","priority":7}"#;

#[track_caller]
fn planned(held: v1::Task, wanted: &str) -> (ApplyResult, String) {
    let row = plan(Some(held), &spec(wanted), None, &Calendars::new()).expect("it is legal");
    (row.result, row.lines())
}

#[test]
fn task_is_created_updated_or_unchanged() {
    let new = plan(None, &spec(NIGHTLY), None, &Calendars::new()).expect("it is legal");
    assert_eq!((new.result, &*new.lines()), (ApplyResult::Created, "+ a"));
    assert_eq!(planned(stored_task(NIGHTLY), NIGHTLY), (ApplyResult::Unchanged, String::new()));
    let line = r#"~ a: cron_expr "0 2 * * *" -> "0 3 * * *""#.to_owned();
    assert_eq!(planned(stored_task(NIGHTLY), LATER), (ApplyResult::Updated, line));
    assert_eq!(planned(stored_task(ONCE), OTHER).0, ApplyResult::Updated, "it waits");
}

#[test]
fn partial_prune_is_reported_when_cluster_becomes_unreachable() {
    let (file, owner, prune) = (Vec::new(), None, true);
    let args = ApplyArgs { file, owner, prune, yes: false, dry_run: false, exit_code: false };
    let rows = ["a", "b"].map(|id| ApplyRow::new(id.to_owned(), ApplyResult::Removed));
    let away = Failure::new(code::UNREACHABLE, "a node did not answer");
    let reported = args.outcome(&rows, 1, Some(away)).expect_err("others may be there");
    let why = "some schedules may not have been pruned: a node did not answer";
    assert_eq!((reported.code, &*reported.message), (code::TASK_FAILED, why));
}

#[test]
fn started_one_off_task_is_not_updated() {
    let run = v1::Run { attempts: 1, ..v1::Run::default() };
    let begun = v1::Task { last_run: Some(run), ..stored_task(ONCE) };
    assert_eq!(planned(begun.clone(), ONCE).0, ApplyResult::Unchanged);
    let (act, lines) = planned(begun.clone(), OTHER);
    assert_eq!(act, ApplyResult::Left);
    assert_eq!(lines, "! a: not updated: the task has already started\n    priority 5 -> 7");
    let status = v1::TaskStatus::Succeeded.into();
    let ended = v1::Task { finished_at: Some(1), status, ..begun };
    assert_eq!(planned(ended.clone(), ONCE).0, ApplyResult::Unchanged);
    let (act, lines) = planned(ended, OTHER);
    assert!(act == ApplyResult::Left && lines.contains("has finished (succeeded)"), "{lines}");
}

#[test]
fn cancelled_schedule_is_a_failure() {
    let status = v1::TaskStatus::Cancelled.into();
    let ended = v1::Task { finished_at: Some(1), status, ..stored_task(NIGHTLY) };
    for wanted in [NIGHTLY, LATER] {
        let (act, lines) = planned(ended.clone(), wanted);
        assert!(act == ApplyResult::Failed && lines.contains("dtask task delete a"), "{lines}");
        assert!(lines.contains("dtask task resume a"), "{lines}");
    }
    assert_eq!(planned(stored_task(ONCE), NIGHTLY).0, ApplyResult::Failed, "of another kind");
}

#[test]
fn pause_differs_only_when_the_file_states_another_one() {
    let paused = v1::Task { paused: Some(v1::Pause::default()), ..stored_task(NIGHTLY) };
    let lines = |held: &v1::Task, wanted| {
        plan(Some(held.clone()), &spec(NIGHTLY), wanted, &Calendars::new())
            .expect("it is valid")
            .lines()
    };
    assert_eq!(lines(&paused, None), "");
    assert_eq!(lines(&paused, Some(true)), "");
    assert_eq!(lines(&paused, Some(false)), "~ a: paused true -> false");
    assert_eq!(lines(&stored_task(NIGHTLY), Some(false)), "");
    assert_eq!(lines(&stored_task(NIGHTLY), Some(true)), "~ a: paused false -> true");
}

#[test]
fn schedule_that_ended_after_its_last_business_day_is_not_taken_for_cancelled() {
    // The expression matches until the 20th, but the month's last business day comes after that.
    let text = r#"{"id":"a","type":"x","cron_expr":"0 2 * * *","calendars":["bank"],
        "business_day":-1,"starts_at":"2089-01-10T00:00:00Z","ends_at":"2089-01-20T00:00:00Z"}"#;
    let mut known = Calendars::new();
    crate::calendars::insert(&mut known, "bank", &v1::Calendar::default()).expect("valid");
    let result = |text: &str| {
        let status = v1::TaskStatus::Succeeded.into();
        let ended = v1::Task { finished_at: Some(1), status, ..stored_task(text) };
        plan(Some(ended), &spec(text), None, &known).expect("it is legal").result
    };
    assert_eq!(result(text), ApplyResult::Unchanged);
    assert_eq!(result(&text.replace("01-20", "02-20")), ApplyResult::Failed, "one is left");
}
