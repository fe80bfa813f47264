//! Tests of the last progress of an attempt, and of the delay before its retry.

use super::*;
use crate::limits;
use crate::member::{LEVEL_2, LEVEL_3, LEVEL_4};
use crate::state::{ProgressRef, Refusal};

fn progress(data: &str) -> ProgressRef<'_> {
    ProgressRef { percent: 40, note: "größer", data, at: Timestamp::from_seconds(999) }
}

fn running(level: u32) -> (StateFixture, RecordRef, Token) {
    let mut rig = StateFixture::new().at_level(level);
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    (rig, task, token)
}

fn exactly(token: Token, millis: u64) -> Close<'static> {
    let failed = close(token, AttemptOutcome::Failed);
    Close { again_after_ms: Some(millis), retry_exactly: true, ..failed }
}

#[test]
fn last_progress_survives_a_snapshot_beside_the_result() {
    for outcome in [AttemptOutcome::Succeeded, AttemptOutcome::Failed, AttemptOutcome::Lost] {
        let (mut rig, task, token) = running(LEVEL_3);
        let end = Close { output: b"result", tail: b"log", ..close(token, outcome) };
        rig.one(Command::Close(Close { progress: Some(progress("[1]")), ..end }));
        rig.restart();
        let view = rig.state.attempt_views(task).remove(0);
        assert_eq!(view.progress.as_deref(), Some(&progress("[1]").to_view()));
        assert_eq!((&*view.output, &*view.tail), (end.output, end.tail));
    }
}

#[test]
fn oversized_progress_data_is_dropped_and_the_result_is_kept() {
    for (extra, is_kept) in [(0, true), (1, false)] {
        let (mut rig, task, token) = running(LEVEL_3);
        let data = "1".repeat(limits::PROGRESS_DATA_BYTES_MAX + extra);
        let end = close(token, AttemptOutcome::Succeeded);
        rig.one(Command::Close(Close { progress: Some(progress(&data)), ..end }));
        let kept = progress(if is_kept { &data } else { "" }).to_view();
        assert_eq!(rig.state.attempt_views(task)[0].progress.as_deref(), Some(&kept));
        assert_eq!(rig.status("a"), "succeeded");
    }
}

#[test]
fn exact_delay_replaces_the_backoff_in_both_directions() {
    // The task's backoff is 10 s, and its maximum is 60 s.
    for millis in [1_000, 3_600_000] {
        let (mut rig, task, token) = running(LEVEL_3);
        rig.one(Command::Close(exactly(token, millis)));
        rig.restart();
        assert_eq!(rig.state.next_wake(), Some(rig.at.plus_micros(millis as i64 * 1_000)));
        assert_eq!(rig.state.attempt_views(task)[0].retry_delay_ms, Some(millis));
    }
}

#[test]
fn attempt_records_its_backoff_from_level_4() {
    for level in [LEVEL_3, LEVEL_4] {
        let (mut rig, task, token) = running(level);
        let failed = Close { output: b"result", ..close(token, AttemptOutcome::Failed) };
        let end = Close { progress: Some(progress("[1]")), again_after_ms: Some(45_000), ..failed };
        rig.one(Command::Close(end));
        rig.restart();
        let view = rig.state.attempt_views(task).remove(0);
        let due = rig.at.plus_micros(45_000_000);
        assert_eq!(rig.state.next_wake(), Some(due));
        let backoff = view.backoff.map(|it| (it.from, it.until));
        assert_eq!(backoff, (level == LEVEL_4).then_some((rig.at, due)));
        assert_eq!(view.progress.as_deref(), Some(&progress("[1]").to_view()));
        assert_eq!((&*view.output, view.retry_delay_ms), (end.output, None));
    }
}

#[test]
fn exact_delay_of_zero_still_uses_up_retries() {
    let (mut rig, task, mut token) = running(LEVEL_3);
    for attempt in 2..=4 {
        rig.one(Command::Close(exactly(token, 0)));
        token = rig.start(task, attempt);
    }
    let last = rig.one(Command::Close(exactly(token, 0)));
    assert!(matches!(last, Applied::Closed { retried: false, .. }), "{last:?}");
}

#[test]
fn details_are_refused_below_level_3() {
    let (mut rig, _, token) = running(LEVEL_2);
    let end = Close { progress: Some(progress("")), ..close(token, AttemptOutcome::Succeeded) };
    for close in [end, exactly(token, 1)] {
        assert_eq!(rig.one(Command::Close(close)), Applied::Refused(Refusal::Malformed));
    }
}
