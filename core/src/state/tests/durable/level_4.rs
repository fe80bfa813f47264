//! Tests of fingerprints, releases, and what a retry takes over besides entries.

use super::children::task_entry;
use super::*;
use crate::member::LEVEL_4;
use crate::spec::durable::EntryKind::{Change, Child, Undo};
use crate::spec::durable::{Fingerprint, Identity};
use crate::state::{CopyError, CopyTarget, JournalCopy, OriginalRun, Repeat, Rerun, RerunKind};

fn run() -> Run {
    let mut run = Run::new();
    run.rig = run.rig.at_level(LEVEL_4);
    run
}

impl Run {
    fn key_run(&self) -> Option<RunNumber> {
        self.rig.state.assignment(self.task, self.token).expect("it is open").key_run
    }

    fn copy(&self, payload: &[u8]) -> Result<Bytes, CopyError> {
        let mut copy = JournalCopy::new(Repeat::Failed);
        self.rig.state.journal_changes_after(0).for_each(|(_, row)| copy.add(row));
        copy.finish(CopyTarget {
            is_latest: true,
            key_run: Some(RunNumber(1)),
            payload: Some(payload),
        })
    }
}

#[test]
fn identity_of_a_child_survives_snapshots_its_outcome_and_retries() {
    let (mut run, fingerprint) = (run(), Fingerprint::of_task("pay", Some(b"a")));
    let entry = task_entry("pay", Child).with_fingerprint(fingerprint);
    assert_eq!(write(Token(1), 1, vec![entry.clone()]).level(), LEVEL_4);
    let child = run.spawn(vec![entry])[0];
    let identity = Identity { fingerprint, child_number: child.serial.0 };
    run.rig.restart();
    assert_eq!(run.journal()[0].identity, identity);
    run.complete(child, AttemptOutcome::Succeeded, "paid");
    for _ in 0..2 {
        run.fail();
        run.rig.restart();
        run.retry(None).expect("it can be retried");
        assert_eq!(run.journal(), [result("pay", Child, "paid").with_identity(identity)]);
    }
}

#[test]
fn retries_keep_the_first_keys_unless_they_repeat_a_success() {
    let mut run = run();
    for _ in 0..2 {
        run.fail();
        assert_eq!(run.retry(None).as_deref(), Ok(""));
        run.rig.restart();
        assert_eq!(run.key_run(), Some(RunNumber(1)));
    }
    run.add(result("charge", Step, ""));
    run.fail();
    assert_eq!((run.retry(Some("charge")).as_deref(), run.key_run()), (Ok(""), None));
    run.spawn(vec![task_entry("refund", Undo)]);
    run.add(result("charge", Step, ""));
    run.fail();
    run.complete(run.spawned("refund"), AttemptOutcome::Succeeded, "");
    assert_eq!((run.retry(None).as_deref(), run.key_run()), (Ok(""), None));
}

#[test]
fn retries_keep_the_events_that_no_wait_took() {
    let mut run = run();
    assert_eq!([run.send("go", "1"), run.send("go", "2")], [BUFFERED; 2]);
    run.add(wait("go", Event, None));
    for _ in 0..2 {
        run.fail();
        assert_eq!(run.retry(None).as_deref(), Ok("go:Succeeded"));
    }
    run.add(wait("go#2", Event, None));
    run.add(wait("go#3", Event, None));
    assert_eq!((run.state_of("go#2"), run.state_of("go#3").0), ((Succeeded, "2".into()), Pending));
}

#[test]
fn results_are_not_joined_to_another_payload() {
    let mut run = run();
    run.add(result("render", Step, "north"));
    assert!(run.copy(create("a").payload).is_ok());
    assert_eq!(run.copy(b"south"), Err(CopyError::OtherPayload));
}

#[test]
fn step_that_runs_again_gets_all_its_retries_again() {
    let mut run = run();
    for (name, state) in [("a", Succeeded), ("b", EntryState::Failed)] {
        run.add(wait(&format!("{name}/retry-1"), Timer, Some(0)));
        run.add(JournalEntry::new(name, Step, state, Bytes::new()));
    }
    run.fail();
    assert_eq!(run.retry(None).as_deref(), Ok("a:Succeeded a/retry-1:Succeeded"));
}

#[test]
fn released_compensation_runs_neither_in_its_run_nor_in_a_retry() {
    let mut run = run();
    run.spawn(vec![task_entry("l/1/refund", Undo)]);
    assert_eq!(run.change(Some("l"), vec![result("l", Loop, "")]), Applied::Done);
    run.spawn(vec![task_entry("free", Undo)]);
    run.add(result("refund#released", Change, ""));
    assert_eq!(run.state_of("refund#released").1, "l/1/refund");
    let again = vec![result("refund#released#2", Change, "")];
    assert_eq!(run.change(None, again), Applied::Refused(Refusal::UnknownUndo));
    run.add(result("free#released", Change, ""));
    for _ in 0..2 {
        run.fail();
        assert_eq!(run.rig.changes.spawned, []);
        run.retry(None).expect("it can be retried");
    }
}

#[test]
fn retry_from_before_a_release_has_the_compensation_again() {
    let mut run = run();
    run.spawn(vec![task_entry("refund", Undo)]);
    run.add(result("ship", Step, ""));
    run.add(result("refund#released", Change, ""));
    run.fail();
    run.retry(None).expect("it can be retried");
    run.fail();
    assert_eq!(run.retry(Some("ship")).as_deref(), Ok("refund:Succeeded"));
    run.fail();
    run.spawned("refund");
}

#[test]
fn half_of_the_compensations_are_a_trouble() {
    let mut run = run();
    run.spawn((2..=limits::UNDOS_MAX / 2).map(|it| task_entry(&format!("u#{it}"), Undo)).collect());
    assert_eq!(run.rig.state.troubled_journals().count(), 0);
    run.spawn(vec![task_entry("u", Undo)]);
    assert!(run.rig.state.troubled_journals().any(|it| it.has_many_undos));
}

#[test]
fn retry_that_was_planned_for_another_revision_is_refused() {
    let mut run = run();
    run.add(result("render", Step, "north"));
    let journal = &run.copy(create("a").payload).expect("it has that payload");
    run.fail();
    run.retry(None).expect("it can be retried");
    run.fail();
    let (target, scheduled_for) = (run.rig.state.find("a").expect("it is in memory"), run.rig.at);
    for journal in [journal, &[][..]] {
        let original = Some(OriginalRun {
            run: RunNumber(2),
            scheduled_for,
            moved_from: None,
            payload: None,
            revision: 0,
            journal,
        });
        let rerun = Rerun { kind: RerunKind::RetryLatest, original, ..Rerun::default() };
        let answer = run.rig.one(Command::Trigger { target, rerun });
        assert_eq!(answer, Applied::Refused(Refusal::Stale));
    }
}
