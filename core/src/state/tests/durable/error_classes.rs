//! Tests of the classes of errors in attempts and journals.

use super::children::task_entry;
use super::*;
use crate::member::LEVEL_4;

fn declined() -> JournalEntry {
    JournalEntry::new("step", Step, EntryState::Failed, "no".into()).with_error_class("Déclined")
}

#[test]
fn classes_of_steps_and_children_survive_a_snapshot_and_a_retry() {
    let mut run = Run::new();
    run.rig = run.rig.at_level(LEVEL_4);
    run.add(declined());
    let child = run.spawn(vec![task_entry("child", EntryKind::Child)])[0];
    let failed = close(run.rig.start(child, 1), AttemptOutcome::Failed);
    run.rig.one(Command::Close(Close { error_class: "socket.gaierror\0rest", ..failed }));
    run.add(result("then", Step, "7"));
    run.rig.restart();
    assert_eq!(&*run.rig.state.attempt_views(child)[0].error_class, "socket.gaierror");
    let journal = run.journal();
    assert_eq!((&*journal[0].error_class, &journal[1]), ("socket.gaierror", &declined()));
    run.fail();
    run.retry(None).expect("it can be retried");
    assert!(run.journal().contains(&declined()));
}

#[test]
fn command_with_a_class_needs_level_4() {
    let failed = Close { error_class: "E", ..close(Token(1), AttemptOutcome::Failed) };
    assert_eq!(Command::Close(failed).level(), LEVEL_4);
    assert_eq!(write(Token(1), 1, vec![declined()]).level(), LEVEL_4);
    assert_eq!(write(Token(1), 1, vec![declined().with_error_class("")]).level(), LEVEL_3);
}
