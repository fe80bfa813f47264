//! Tests of the step that has started but not succeeded.

use super::*;
use crate::journal::{Fingerprint, StartedStep};
use crate::member::LEVEL_4;
use crate::state::{CopyError, JournalCopy};

fn started(name: &str) -> JournalEntry {
    StartedStep { name: name.into(), input: Fingerprint::of_input(b"a"), reads_key: true }.entry()
}

fn failed(name: &str, class: &str) -> JournalEntry {
    JournalEntry::new(name, Step, EntryState::Failed, "no".into()).with_error_class(class)
}

fn at_level_4() -> Run {
    let run = Run::new();
    Run { rig: run.rig.at_level(LEVEL_4), ..run }
}

#[test]
fn start_of_a_step_that_succeeds_leaves_no_trace() {
    let mut run = at_level_4();
    run.add(started("pay"));
    assert_eq!(run.journal(), [started("pay")]);
    run.add(result("pay", Step, "7"));
    assert_eq!(run.journal(), [result("pay", Step, "7")]);
    run.fail();
    assert_eq!(run.rig.state.journal_changes_after(0).count(), 1);
}

#[test]
fn started_step_survives_its_failure_and_plain_retries() {
    let mut run = at_level_4();
    run.add(started("pay"));
    run.add(wait("pay/retry-1", Timer, Some(0)));
    run.add(failed("pay", "TimeoutError"));
    for _ in 0..2 {
        run.fail();
        run.retry(None).expect("nothing was compensated");
        assert_eq!(run.journal(), [started("pay")]);
    }
}

#[test]
fn failure_is_reused_if_a_step_has_used_its_key_since() {
    let mut run = at_level_4();
    run.add(failed("ship", ""));
    run.add(started("refund"));
    run.fail();
    assert_eq!(run.retry(None).as_deref(), Ok("ship:Failed #started:Succeeded"));
}

#[test]
fn compensated_run_needs_a_choice_if_a_step_without_an_undo_may_have_lost_its_reply() {
    let doubt = CopyError::WithoutUndo("pay".into());
    for (has_other_step, class, refusal) in [
        (true, "TimeoutError", Some(doubt)),
        (true, "dtask.Fail", None),
        (false, "TimeoutError", None),
    ] {
        let mut run = at_level_4();
        run.spawn(vec![children::task_entry("u", EntryKind::Undo)]);
        if has_other_step {
            run.add(result("reserve", Step, ""));
        }
        run.add(started("pay"));
        run.add(failed("pay", class));
        run.fail();
        run.complete(run.spawned("u"), AttemptOutcome::Succeeded, "");
        assert_eq!(run.retry(None).err(), refusal);
    }
}

#[test]
fn input_of_a_started_step_outlasts_other_writes_while_the_keys_do() {
    for next in [started("list"), result("other", Step, "")] {
        let mut run = at_level_4();
        [started("pay"), next, result("list", Step, "")].into_iter().for_each(|it| run.add(it));
        let tried =
            result("pay#tried", EntryKind::Change, "").with_identity(started("pay").identity);
        for from in [None, Some("list")] {
            run.fail();
            run.retry(from).expect("nothing was compensated");
            assert_eq!(run.journal().contains(&tried), from.is_none());
        }
    }
}

fn copy_of(run: &Run) -> JournalCopy {
    let mut copy = JournalCopy::default();
    run.rig.state.journal_changes_after(0).for_each(|(_, row)| copy.add(row));
    copy
}

#[test]
fn started_step_alone_identifies_the_payload() {
    let mut run = at_level_4();
    run.add(started("pay"));
    run.fail();
    assert!(copy_of(&run).knows_payload());
}

#[test]
fn step_that_changed_code_has_displaced_stays_in_doubt() {
    let mut run = at_level_4();
    run.spawn(vec![children::task_entry("u", EntryKind::Undo)]);
    for entry in [result("reserve", Step, ""), started("pay"), failed("check", "Fail")] {
        run.add(entry);
    }
    run.fail();
    run.complete(run.spawned("u"), AttemptOutcome::Succeeded, "");
    let doubt = CopyError::WithoutUndo("pay".into());
    assert_eq!(run.retry(None), Err(doubt));
}

#[test]
fn compensation_of_an_ancestor_does_not_stand_in_for_a_failed_one() {
    let mut run = at_level_4();
    run.spawn(vec![children::task_entry("refund", EntryKind::Undo)]);
    run.add(result("charge", Step, ""));
    run.fail();
    run.complete(run.spawned("refund"), AttemptOutcome::Failed, "down");
    assert_eq!(copy_of(&run).lasting_work(true).as_deref(), Some("refund"));
}
