//! What people read of tasks.

use super::*;

const HOUR: i64 = 3_600_000_000;

#[test]
fn a_list_tells_the_schedule_the_last_run_and_the_next() {
    let run = v1::Run {
        status: TaskStatus::Failed.into(),
        attempts: 4,
        finished_at: Some(2 * HOUR),
        ..v1::Run::default()
    };
    let nightly = v1::Task {
        cron_expr: Some("0 2 * * *".into()),
        timezone: "UTC".into(),
        last_run: Some(run),
        consecutive_failures: 3,
        next_run_at: Some(26 * HOUR),
        ..v1::Task::default()
    };
    let shown = tasks(&[nightly], Timestamp::from_micros(8 * HOUR));
    for words in ["at 02:00", "failed 6h ago, 3 failed in a row", "in 18h, 1970-01-02 02:00:00"] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
}

#[test]
fn a_task_says_why_it_waits_and_behind_how_many() {
    let wait = v1::Wait {
        code: v1::WaitCode::NoFreeSlot.into(),
        message: "all are busy".into(),
        position: Some(7),
        ..v1::Wait::default()
    };
    let ready = v1::Task { wait: Some(wait), ..v1::Task::default() };
    assert!(task(&ready).contains("all are busy; it is number 7 in line (no_free_slot)"));
    assert!(tasks(&[ready], Timestamp::default()).contains("waits: all are busy"));
}
