//! Tests of the entries that a manual retry reuses.

use alloc::string::String;

use super::children::task_entry;
use super::*;
use crate::member::{LEVEL_4, LEVEL_5};
use crate::spec::durable::EntryKind::{Change, Child, First, Map, Undo};
use crate::spec::durable::EntryState::Failed;
use crate::spec::durable::{Fingerprint, KeptKey, StartedStep, StepInput};
use crate::state::{
    CopyError, CopyTarget, JournalChange, JournalCopy, OriginalRun, Repeat, RepeatedWork, Rerun,
    RerunKind,
};

impl Run {
    /// The rows of all runs.
    pub(super) fn rows(&self) -> JournalCopy {
        let mut copy = JournalCopy::default();
        self.rig.state.journal_changes_after(0).for_each(|(_, row)| copy.add(row));
        copy
    }

    pub(super) fn queue_retry(&mut self, from: Option<&str>) -> Result<(), CopyError> {
        let target = self.rig.state.find("a").expect("it is in memory");
        let run = RunNumber(self.rig.state.task_brief(target).expect("it exists").runs_count);
        let mut copy = JournalCopy::new(from.map_or(Repeat::Failed, Repeat::From));
        let rows = self.rig.state.journal_changes_after(0).filter(|(_, row)| row.run == run);
        rows.for_each(|(_, row)| copy.add(row));
        let key_run = (self.rig.state.level() >= LEVEL_4).then_some(run);
        let latest = CopyTarget { is_latest: true, key_run, payload: None };
        let (journal, scheduled_for) = (&copy.finish(latest)?, self.rig.at);
        let original = Some(OriginalRun {
            run,
            scheduled_for,
            moved_from: None,
            payload: None,
            revision: 1,
            journal,
        });
        let rerun = Rerun { kind: RerunKind::RetryLatest, original, ..Rerun::default() };
        let Applied::Fired { run: Some(new), .. } =
            self.rig.one(Command::Trigger { target, rerun })
        else {
            panic!("the retry was refused");
        };
        self.task = new;
        Ok(())
    }

    /// Retries the latest run and starts it. Returns each entry of its journal as `NAME:STATE`.
    pub(super) fn retry(&mut self, from: Option<&str>) -> Result<String, CopyError> {
        self.queue_retry(from)?;
        self.resume();
        let entries = self.journal().into_iter().map(|it| format!("{}:{:?}", it.name, it.state));
        Ok(Vec::from_iter(entries).join(" "))
    }
}

fn failed_step(name: &str) -> JournalEntry {
    JournalEntry::new(name, Step, Failed, "no".into())
}

#[test]
fn only_the_last_failure_runs_again_also_in_a_second_retry() {
    let mut run = Run::new();
    for entry in [failed_step("caught"), result("charge", Step, "7"), failed_step("ship")] {
        run.add(entry);
    }
    for _ in 0..2 {
        run.fail();
        assert_eq!(run.retry(None).as_deref(), Ok("caught:Failed charge:Succeeded"));
        assert_eq!(run.state_of("charge").1, "7");
    }
}

#[test]
fn map_repeats_its_failures_even_if_they_came_before_its_last_write() {
    let mut run = Run::new();
    let early = run.spawn(vec![result("m", Map, "x"), task_entry("m/0", Child)])[0];
    run.complete(early, AttemptOutcome::Failed, "");
    let late = run.spawn(vec![task_entry("m/1", Child), task_entry("m/2", Child)])[0];
    run.complete(late, AttemptOutcome::Succeeded, "");
    run.fail();
    assert_eq!(run.retry(Some("m/1")), Err(CopyError::MapItem("m/1".into())));
    assert_eq!(run.retry(None).as_deref(), Ok("m:Succeeded m/1:Succeeded"));
}

#[test]
fn child_that_was_cancelled_at_the_end_is_reset_and_can_be_written_again() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("c", Child)]);
    run.add(result("later", Step, ""));
    run.fail();
    assert_eq!(run.retry(None).as_deref(), Ok("c:Reset later:Succeeded"));
    assert_eq!(run.spawn(vec![task_entry("c", Child)]).len(), 1);
}

#[test]
fn race_is_repeated_as_a_whole_only_if_its_winner_failed() {
    let kept = "r:Succeeded r/c:Succeeded r/e:Cancelled";
    for (outcome, entries) in [(AttemptOutcome::Succeeded, kept), (AttemptOutcome::Failed, "")] {
        let mut run = Run::new();
        let race = vec![wait("r", First, None), task_entry("r/c", Child), wait("r/e", Event, None)];
        let task = run.spawn(race)[0];
        run.complete(task, outcome, "");
        run.fail();
        assert_eq!(run.retry(None).as_deref(), Ok(entries));
    }
}

#[test]
fn undo_covers_only_the_calls_with_the_name_of_the_next_one() {
    for (later, uncovered) in [
        (&["reserve", "reserve#2", "uuid"][..], None),
        (&["l/1/reserve", "l/2/reserve"], None),
        (&["reserve", "charge", "mail"], Some("charge")),
    ] {
        let mut run = Run::new();
        run.spawn(vec![task_entry("unreserve", Undo)]);
        later.iter().for_each(|name| run.add(result(name, Step, "")));
        // A child that has failed is the reason for the retry.
        let ship = run.spawn(vec![task_entry("ship", Child)])[0];
        run.complete(ship, AttemptOutcome::Failed, "");
        run.fail();
        run.complete(run.spawned("unreserve"), AttemptOutcome::Succeeded, "");
        let repeated = run.rows().repeated_work(false);
        assert_eq!(repeated, Vec::from_iter(uncovered.map(|it| RepeatedWork::Done(it.into()))));
        assert_eq!(run.retry(None).err(), uncovered.map(|it| CopyError::WithoutUndo(it.into())));
    }
}

#[test]
fn compensated_work_is_never_reused() {
    let compensated = || {
        let mut run = Run::new();
        run.add(result("quote", Step, ""));
        run.spawn(vec![task_entry("refund", Undo)]);
        run.add(result("charge", Step, ""));
        run.fail();
        run.complete(run.spawned("refund"), AttemptOutcome::Succeeded, "");
        run
    };
    let (call, undo) = ("quote".into(), "refund".into());
    assert_eq!(compensated().retry(None), Err(CopyError::MaybeNotUndone { call, undo }));
    assert_eq!(compensated().retry(Some("charge")), Err(CopyError::Compensated("refund".into())));
    assert_eq!(compensated().retry(Some("refund")).as_deref(), Ok("quote:Succeeded"));
    assert_eq!(compensated().retry(Some("ref")), Err(CopyError::UnknownCall("ref".into())));
}

#[test]
fn fork_inside_a_finished_loop_keeps_its_state_and_earlier_compensations() {
    for from in ["l/2", "l/2/pay"] {
        let mut run = Run::new();
        run.spawn(vec![task_entry("l/1/refund", Undo)]);
        assert_eq!(run.change(Some("l"), vec![result("l/2", Loop, "9")]), Applied::Done);
        run.add(result("l/2/pay", Step, ""));
        assert_eq!(run.change(Some("l"), vec![result("l", Loop, "18")]), Applied::Done);
        run.rig.end(run.token, AttemptOutcome::Succeeded);
        assert_eq!(run.retry(Some(from)).as_deref(), Ok("l/2:Succeeded"));
        run.fail();
        run.spawned("l/1/refund");
    }
}

#[test]
fn journal_is_refused_if_it_is_cut_short_restored_or_shares_compensations() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("refund", Undo)]);
    run.add(result("charge", Step, ""));
    let rows = Vec::from_iter(run.rig.state.journal_changes_after(0).map(|(_, row)| row.clone()));
    let finish = |rows: &[&JournalChange], is_latest| {
        let mut copy = JournalCopy::new(Repeat::Failed);
        rows.iter().for_each(|row| copy.add(row));
        copy.finish(CopyTarget { is_latest, key_run: None, payload: None }).map(drop)
    };
    let (undo, step) = (&rows[0], &rows[1]);
    let marker = |action| JournalChange { action, kind: None, token: None, ..step.clone() };
    assert_eq!(finish(&[step], false), Ok(()));
    assert_eq!(finish(&[undo, step], false), Err(CopyError::Superseded("refund".into())));
    let (restored, copied) = (&marker(JournalAction::Restored), &marker(JournalAction::Copied));
    assert_eq!(finish(&[undo, step, restored], true), Ok(()));
    assert_eq!(finish(&[undo, restored, step], true), Err(CopyError::Restored));
    let inherited = &JournalChange { token: None, ..undo.clone() };
    assert_eq!(finish(&[inherited, copied, step], true), Ok(()));
    assert_eq!(finish(&[inherited], true), Err(CopyError::Invalid));
}

#[test]
fn work_whose_compensation_failed_is_not_repeated_by_default() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("refund", Undo)]);
    run.fail();
    run.complete(run.spawned("refund"), AttemptOutcome::Failed, "");
    assert_eq!(run.retry(None), Err(CopyError::NotUndone("refund".into())));
}

#[test]
fn queued_retry_with_reused_entries_is_deleted_only_with_cancel() {
    let mut run = Run::new();
    run.add(result("charge", Step, ""));
    run.fail();
    run.queue_retry(None).expect("it has a journal");
    let target = run.rig.state.find("a").expect("it is in memory");
    let delete = Command::Delete { target, cancel: false };
    assert_eq!(run.rig.one(delete), Applied::Refused(Refusal::Running));
}

#[test]
fn retry_from_a_candidate_repeats_a_race_that_the_run_has_reused() {
    let mut run = Run::new();
    let race = JournalEntry::new("r", First, Pending, Bytes::new());
    let winner = run.spawn(vec![race, task_entry("r/a", Child), task_entry("r/b", Child)])[0];
    run.complete(winner, AttemptOutcome::Succeeded, "");
    run.fail();
    assert_eq!(run.retry(None).as_deref(), Ok("r:Succeeded r/a:Succeeded r/b:Cancelled"));
    run.fail();
    assert_eq!(run.retry(Some("r/b")).as_deref(), Ok(""));
}

#[test]
fn retry_from_a_later_call_keeps_the_success_of_a_child_that_was_reset() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("c", Child)]);
    run.add(result("later", Step, ""));
    run.fail();
    assert_eq!(run.retry(None).as_deref(), Ok("c:Reset later:Succeeded"));
    let child = run.spawn(vec![task_entry("c", Child)])[0];
    run.complete(child, AttemptOutcome::Succeeded, "");
    run.fail();
    assert_eq!(run.retry(Some("later")).as_deref(), Ok("c:Succeeded"));
}

#[test]
fn retry_cannot_start_in_an_iteration_that_an_earlier_run_has_finished() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("l/1/refund", Undo)]);
    assert_eq!(run.change(Some("l"), vec![result("l", Loop, "")]), Applied::Done);
    run.rig.end(run.token, AttemptOutcome::Succeeded);
    assert_eq!(run.retry(None).as_deref(), Ok("l:Succeeded"));
    run.rig.end(run.token, AttemptOutcome::Succeeded);
    assert_eq!(run.retry(Some("l/1/refund")), Err(CopyError::InheritedIteration));
    assert_eq!(run.retry(Some("l/1")).as_deref(), Ok(""));
}

#[test]
fn retry_starts_at_an_inherited_inner_loop_only_if_the_outer_iteration_is_open() {
    let refused = Err(CopyError::InheritedIteration);
    for (outer, expected) in
        [(None, Ok("l/2:Succeeded".into())), (Some("l/3"), refused.clone()), (Some("l"), refused)]
    {
        let mut run = Run::new();
        assert_eq!(run.change(Some("l"), vec![result("l/2", Loop, "")]), Applied::Done);
        run.spawn(vec![task_entry("l/2/m/1/refund", Undo)]);
        assert_eq!(run.change(Some("l/2/m"), vec![result("l/2/m", Loop, "")]), Applied::Done);
        if let Some(outer) = outer {
            assert_eq!(run.change(Some("l"), vec![result(outer, Loop, "")]), Applied::Done);
        }
        run.rig.end(run.token, AttemptOutcome::Succeeded);
        run.retry(None).expect("a plain retry is accepted");
        run.rig.end(run.token, AttemptOutcome::Succeeded);
        assert_eq!(run.retry(Some("l/2/m")), expected, "{outer:?}");
    }
}

fn at_level_5() -> Run {
    let run = Run::new();
    Run { rig: run.rig.at_level(LEVEL_5), ..run }
}

fn input(text: &str) -> Fingerprint {
    StepInput::new(Fingerprint::of_input(text.as_bytes()), Fingerprint::NONE).fingerprint()
}

fn started(name: &str) -> JournalEntry {
    StartedStep { name: name.into(), input: input("a"), reads_key: true }.entry()
}

fn done(name: &str) -> JournalEntry {
    result(name, Step, "").with_fingerprint(input("a"))
}

fn gave_up(name: &str) -> JournalEntry {
    failed_step(name).with_error_class("Fail")
}

/// A run that registers `undo`, starts `reserve`, makes these writes, and is then compensated.
fn compensated(writes: Vec<Vec<JournalEntry>>) -> Run {
    let mut run = at_level_5();
    run.spawn(vec![task_entry("undo", Undo)]);
    run.add(started("reserve"));
    for write in writes {
        assert_eq!(run.change(None, write), Applied::Done);
    }
    run.fail();
    run.complete(run.spawned("undo"), AttemptOutcome::Succeeded, "");
    run
}

#[test]
fn saga_whose_last_step_gave_up_starts_over_also_with_held_results() {
    let mut run = compensated(vec![vec![done("reserve"), started("ship")], vec![gave_up("ship")]]);
    assert_eq!(run.rows().repeated_work(false), []);
    assert_eq!(run.retry(None).as_deref(), Ok(""));
}

#[test]
fn step_of_a_user_is_work_even_with_the_name_uuid() {
    for (step, refusal) in [(done("uuid"), Some("uuid")), (result("uuid", Step, ""), None)] {
        let mut run = compensated(vec![vec![done("reserve")], vec![step]]);
        assert_eq!(run.retry(None).err(), refusal.map(|it| CopyError::WithoutUndo(it.into())));
    }
}

#[test]
fn step_in_doubt_can_keep_its_key_although_a_success_is_repeated() {
    let mut run = compensated(vec![
        vec![done("reserve"), started("look")],
        vec![done("look"), started("pay")],
    ]);
    let repeated = [RepeatedWork::Done("look".into()), RepeatedWork::KeyInDoubt("pay".into())];
    assert_eq!(run.rows().repeated_work(false), repeated);
    assert_eq!(run.retry(None).as_deref(), Ok("pay#key:Succeeded"));
}

#[test]
fn step_that_gives_up_after_a_lost_attempt_is_in_doubt() {
    let mut run = at_level_5();
    run.add(started("pay"));
    run.rig.end(run.token, AttemptOutcome::Interrupted);
    run.resume();
    run.add(started("pay"));
    run.add(gave_up("pay"));
    run.fail();
    assert_eq!(run.rows().repeated_work(false), [RepeatedWork::KeyInDoubt("pay".into())]);
}

#[test]
fn child_in_doubt_is_remembered_after_its_iteration() {
    let mut run = at_level_5();
    run.spawn(vec![task_entry("undo", Undo)]);
    run.add(done("reserve"));
    let child = run.spawn(vec![task_entry("l/1/pay", Child)])[0];
    run.complete(child, AttemptOutcome::Failed, "");
    assert_eq!(run.change(Some("l"), vec![result("l", Loop, "")]), Applied::Done);
    run.fail();
    run.complete(run.spawned("undo"), AttemptOutcome::Succeeded, "");
    assert_eq!(run.rows().repeated_work(false), [RepeatedWork::InDoubt("l/1/pay".into())]);
}

#[test]
fn guard_is_reused_only_with_a_later_call() {
    let with_step = "a:Succeeded v2#changed:Succeeded #started:Succeeded";
    for (end, from, expected) in [
        (None, None, with_step),
        (Some(gave_up("pay")), None, "a:Succeeded"),
        (Some(done("pay")), Some("pay"), "a:Succeeded"),
    ] {
        let mut run = at_level_5();
        run.add(done("a"));
        let guard = result("v2#changed", Change, "");
        assert_eq!(run.change(None, vec![guard, started("pay")]), Applied::Done);
        end.into_iter().for_each(|it| run.add(it));
        run.fail();
        assert_eq!(run.retry(from).as_deref(), Ok(expected));
    }
}

#[test]
fn started_step_survives_a_retry_that_never_writes_its_reset_child() {
    let mut run = at_level_5();
    run.spawn(vec![task_entry("c", Child)]);
    run.add(started("pay"));
    for _ in 0..2 {
        run.fail();
        assert_eq!(run.retry(None).as_deref(), Ok("c:Reset #started:Succeeded"));
    }
}

#[test]
fn step_that_starts_again_after_a_restore_is_dropped_if_history_has_passed_it() {
    for (step, is_passed) in [("a", true), ("l/1/pay", true), ("l/2/pay", false)] {
        let mut run = at_level_5();
        run.add(done("a"));
        run.add(done("l/1/pay"));
        assert_eq!(run.change(Some("l"), vec![result("l/2", Loop, "")]), Applied::Done);
        let (_, last) = run.rig.state.journal_changes_after(0).last().expect("it has rows");
        let row = JournalChange { name: step.into(), kind: Some(Step), ..last.clone() };
        let mut copy = run.rows();
        copy.add(&JournalChange { action: JournalAction::Restored, kind: None, ..row.clone() });
        copy.add(&JournalChange { action: JournalAction::Started, value: "key".into(), ..row });
        assert_eq!(copy.has_open_key(), !is_passed, "{step}");
    }
}

#[test]
fn kept_key_of_the_last_release_is_passed_on_only_if_it_is_known_to_match() {
    let old = |text: &str| Fingerprint::of_input(text.as_bytes());
    for (kept, started, expected) in [
        (input("a"), input("a"), Some(true)),
        (input("a"), input("b"), Some(false)),
        (input("a"), Fingerprint::NONE, Some(true)),
        (old("a"), old("a"), Some(true)),
        (old("a"), old("b"), Some(false)),
        (old("a"), input("a"), Some(true)),
        (old("a"), input("b"), None),
    ] {
        let key = KeptKey { step: "pay".into(), input: kept, run: RunNumber(1) };
        assert_eq!(key.was_for(started), expected, "{kept:?} {started:?}");
    }
}

#[test]
fn child_has_given_up_only_if_its_handler_declared_that_in_its_only_attempt() {
    for (class, attempts, max_retries, has_given_up) in [
        ("dtask.Fail", 1, 0, true),
        ("Fail", 2, 3, false),
        ("Error", 1, 3, false),
        ("dtask::Failure", 1, 3, true),
        ("dtask::Failure", 1, 0, false),
    ] {
        let mut run = at_level_5();
        run.spawn(vec![task_entry("ship", Child)]);
        let (_, row) = run.rig.state.journal_changes_after(0).last().expect("it has a row");
        let (action, error_class) = (JournalAction::Failed, class.into());
        let mut copy = run.rows();
        copy.add(&JournalChange { action, error_class, token: None, ..row.clone() });
        let child = copy.repeated_children("a", false).next().expect("it starts again");
        assert_eq!(child.has_given_up(attempts, max_retries), has_given_up, "{class}");
    }
}
