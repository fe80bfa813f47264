//! Tests of the step that has started but not succeeded.

use super::*;
use crate::member::{LEVEL_4, LEVEL_5};
use crate::spec::durable::{Fingerprint, KeptKey, StartedStep};
use crate::state::{CopyError, RepeatedWork};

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
fn write_can_end_with_the_next_start_from_level_5() {
    for (level, left) in [(LEVEL_4, 3), (LEVEL_5, 2)] {
        let run = Run::new();
        let mut run = Run { rig: run.rig.at_level(level), ..run };
        run.add(started("pay"));
        assert_eq!(
            run.change(None, vec![result("pay", Step, "7"), started("ship")]),
            Applied::Done
        );
        assert!(run.journal().contains(&started("ship")));
        run.add(result("ship", Step, "8"));
        assert_eq!(run.journal().len(), left, "at level {level}");
    }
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

/// Registers an undo, makes these writes, fails and compensates.
fn compensate(run: &mut Run, entries: &[JournalEntry]) {
    run.spawn(vec![children::task_entry("u", EntryKind::Undo)]);
    entries.iter().for_each(|it| run.add(it.clone()));
    run.fail();
    run.complete(run.spawned("u"), AttemptOutcome::Succeeded, "");
}

fn kept_key(run: u32) -> JournalEntry {
    let input = started("pay").identity.fingerprint;
    KeptKey { step: "pay".into(), input, run: RunNumber(run) }.entry()
}

#[test]
fn step_that_may_have_lost_its_reply_keeps_its_key_unless_an_undo_covers_it() {
    for (earlier, class, is_in_doubt) in [
        (Some("reserve"), "TimeoutError", true),
        (Some("reserve"), "dtask.Fail", false),
        (None, "TimeoutError", false),
    ] {
        let mut run = at_level_4();
        let mut entries = Vec::from_iter(earlier.map(|name| result(name, Step, "")));
        entries.extend([started("pay"), failed("pay", class)]);
        compensate(&mut run, &entries);
        let doubt = is_in_doubt.then(|| RepeatedWork::KeyInDoubt("pay".into()));
        assert_eq!(run.rows().repeated_work(false), Vec::from_iter(doubt));
        run.retry(None).expect("no success is repeated");
        assert_eq!(run.journal(), Vec::from_iter(is_in_doubt.then(|| kept_key(1))));
    }
}

#[test]
fn no_key_is_kept_in_a_loop_or_for_the_first_work_after_an_undo() {
    for entries in [
        [result("uuid", Step, ""), started("pay")],
        [result("reserve", Step, ""), started("l/2/pay")],
    ] {
        let mut run = at_level_4();
        compensate(&mut run, &entries);
        assert_eq!(run.retry(None).as_deref(), Ok(""));
    }
}

#[test]
fn caught_failure_of_a_step_that_has_used_its_key_stays_in_doubt_until_it_is_undone() {
    let calls = [started("pay"), failed("pay", "TimeoutError"), result("now", Step, "")];
    for has_other_step in [true, false] {
        let mut run = at_level_4();
        let other = Vec::from_iter(has_other_step.then(|| result("reserve", Step, "")));
        compensate(&mut run, &[&other[..], &calls].concat());
        let doubt = has_other_step.then(|| RepeatedWork::InDoubt("pay".into()));
        assert_eq!(run.rows().repeated_work(false), Vec::from_iter(doubt));
    }
    let mut run = at_level_4();
    run.spawn(vec![children::task_entry("u", EntryKind::Undo)]);
    calls.into_iter().for_each(|it| run.add(it));
    assert_eq!(run.rows().repeated_work(false), [RepeatedWork::InDoubt("pay".into())]);
}

#[test]
fn kept_key_lasts_until_its_step_has_an_outcome_or_another_input() {
    let (reserve, input) = (result("reserve", Step, ""), Fingerprint::of_input(b"b"));
    let other = KeptKey { step: "pay".into(), input, run: RunNumber(2) };
    for (later, kept) in [
        (vec![], Some(kept_key(1))),
        (vec![started("pay")], Some(kept_key(1))),
        (vec![started("pay").with_fingerprint(input)], Some(other.entry())),
        (vec![started("pay"), failed("pay", "Fail")], None),
    ] {
        let mut run = at_level_4();
        for last in [vec![started("pay")], later] {
            compensate(&mut run, &[vec![reserve.clone()], last].concat());
            run.retry(None).expect("no success is repeated");
        }
        assert_eq!(run.journal(), Vec::from_iter(kept));
    }
}

#[test]
fn success_that_has_used_its_key_is_repeated_only_after_its_undo() {
    for (earlier, refusal) in [(Some("reserve"), Some("pay")), (None, None)] {
        let mut run = at_level_4();
        let mut entries = Vec::from_iter(earlier.map(|name| result(name, Step, "")));
        entries.extend([started("pay"), result("pay", Step, "")]);
        compensate(&mut run, &entries);
        assert_eq!(run.retry(None).err(), refusal.map(|it| CopyError::WithoutUndo(it.into())));
    }
}

#[test]
fn undo_in_an_inherited_loop_does_not_cover_the_next_step() {
    let mut run = at_level_4();
    run.spawn(vec![children::task_entry("l/1/u", EntryKind::Undo)]);
    run.add(result("l/1/reserve", Step, ""));
    assert_eq!(run.change(Some("l"), vec![result("l", Loop, "")]), Applied::Done);
    run.add(result("pay", Step, ""));
    run.rig.end(run.token, AttemptOutcome::Succeeded);
    assert_eq!(run.retry(Some("pay")).as_deref(), Ok("l:Succeeded"));
    [started("pay"), result("pay", Step, "")].into_iter().for_each(|it| run.add(it));
    run.fail();
    run.complete(run.spawned("l/1/u"), AttemptOutcome::Succeeded, "");
    assert_eq!(run.retry(None), Err(CopyError::WithoutUndo("pay".into())));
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

#[test]
fn started_step_alone_identifies_the_payload() {
    let mut run = at_level_4();
    run.add(started("pay"));
    run.fail();
    assert!(run.rows().knows_payload());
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
    assert_eq!(run.rows().repeated_work(false), [RepeatedWork::InDoubt("pay".into())]);
}

#[test]
fn compensation_of_an_ancestor_does_not_stand_in_for_a_failed_one() {
    let mut run = at_level_4();
    run.spawn(vec![children::task_entry("refund", EntryKind::Undo)]);
    run.add(result("charge", Step, ""));
    run.fail();
    run.complete(run.spawned("refund"), AttemptOutcome::Failed, "down");
    assert_eq!(run.rows().repeated_work(true), [RepeatedWork::Harmful("refund".into())]);
}

#[test]
fn retry_cannot_start_from_a_kept_key() {
    let mut run = at_level_4();
    compensate(&mut run, &[result("reserve", Step, ""), started("pay")]);
    run.retry(None).expect("no success is repeated");
    run.add(result("reserve", Step, ""));
    run.fail();
    assert_eq!(run.retry(Some("pay#key")), Err(CopyError::UnknownCall("pay#key".into())));
}
