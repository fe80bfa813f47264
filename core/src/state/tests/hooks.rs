//! Tests of hooks, and of the retries after lost attempts.

use alloc::string::String;
use alloc::vec::Vec;

use super::{StateFixture, close, create, created, profile, trigger};
use crate::id::RecordRef;
use crate::member::LEVEL_3;
use crate::spec::{AttemptOutcome, Conditions, Hooks, Profile};
use crate::state::{Applied, Close, Command, Create};

fn hooked(max_retries: u16, others: Conditions) -> Profile {
    let hooks =
        Hooks { on_finish: Some("record".into()), on_failure: Some("alert".into()), queue: None };
    Profile { conditions: Conditions { hooks, ..others }.boxed(), ..profile(max_retries) }
}

/// A state at level 3 with the task `a`.
fn with_task(profile: &Profile, payload: &[u8]) -> (StateFixture, RecordRef) {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    let task = rig.run_with(profile, &[Command::Create(Create { payload, ..create("a") })])[0];
    (rig, created(task))
}

/// The type and payload of each hook that the last entry created.
fn hooks(rig: &StateFixture) -> Vec<(String, String)> {
    let hook = |task: &RecordRef| {
        let view = rig.state.task_view(*task).expect("the hook is in memory");
        (view.profile.kind.as_ref().into(), String::from_utf8_lossy(&view.payload).into())
    };
    rig.changes.spawned.iter().map(hook).collect()
}

#[test]
fn hook_of_a_success_has_the_payload_and_the_result() {
    let (mut rig, task) = with_task(&hooked(0, Conditions::default()), br#"{"n":1}"#);
    let token = rig.start(task, 1);
    rig.one(Command::Close(Close { output: b"7", ..close(token, AttemptOutcome::Succeeded) }));
    let outcome = concat!(
        r#"{"task_id":"a","type":"exec","queue":"default","run":1,"status":"succeeded","#,
        r#""reason":"","error":"","attempts":1,"execution_id":1,"tags":{},"#,
        r#""payload":"{\"n\":1}","result":"7"}"#
    );
    assert_eq!(hooks(&rig), [("record".into(), outcome.into())]);
    let hook = rig.changes.spawned[0];
    let token = rig.start(hook, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(hooks(&rig), [], "a hook has no hook");
}

#[test]
fn every_failure_creates_both_hooks_after_its_last_retry() {
    use AttemptOutcome::{Failed, Lost, TimedOut};
    for (outcome, reason) in [(Failed, "error"), (TimedOut, "timeout"), (Lost, "lost")] {
        let (mut rig, task) = with_task(&hooked(1, Conditions::default()), b"");
        let token = rig.start(task, 1);
        rig.end(token, outcome);
        assert_eq!(hooks(&rig), []);
        rig.advance(10);
        let token = rig.start(task, 2);
        rig.one(Command::Close(Close { error: "a \"b\"", ..close(token, outcome) }));
        let (kinds, payloads): (Vec<_>, Vec<_>) = hooks(&rig).into_iter().unzip();
        assert_eq!(kinds, ["record", "alert"]);
        let expected = alloc::format!(r#""status":"failed","reason":"{reason}","error":"a \"b\"""#);
        assert!(payloads.iter().all(|it| it.contains(&expected)), "{payloads:?}");
    }
}

#[test]
fn run_that_never_started_gets_its_hook() {
    let expiring = hooked(0, Conditions { queue_timeout_ms: Some(5_000), ..Default::default() });
    let (mut rig, task) = with_task(&expiring, b"");
    rig.advance(5);
    assert!(hooks(&rig)[1].1.contains(r#""reason":"queue_timeout","error":"","attempts":0"#));
    assert!(matches!(rig.one(trigger(task, None)), Applied::Fired { .. }));
    rig.one(Command::Cancel { target: task, key: None });
    let [(_, outcome)] = &hooks(&rig)[..] else { panic!("{:?}", hooks(&rig)) };
    assert!(outcome.contains(r#""run":2,"status":"cancelled""#), "{outcome}");
}

#[test]
fn large_or_binary_payload_is_passed_by_reference() {
    for payload in [&[b'x'; (16 << 10) + 1][..], b"\xff", b"\0"] {
        let (mut rig, target) = with_task(&hooked(0, Conditions::default()), payload);
        rig.one(Command::Cancel { target, key: None });
        let now = rig.state.at().as_micros();
        let end = alloc::format!(r#""payload":null,"payload_as_of":{now},"result":""}}"#);
        assert!(hooks(&rig)[0].1.ends_with(&end));
    }
}

#[test]
fn lost_attempts_and_errors_have_separate_retries() {
    use AttemptOutcome::{Failed, Lost};
    let cases: [(u16, u32, &[AttemptOutcome]); 4] = [
        (0, 2, &[Lost, Lost, Lost]),
        (0, 2, &[Lost, Failed]),
        (1, 1, &[Failed, Lost, Failed]),
        (3, 0, &[Failed, Lost]),
    ];
    for (max_retries, lost_retries, outcomes) in cases {
        let conditions = Conditions { lost_retries: Some(lost_retries), ..Default::default() };
        let (mut rig, task) = with_task(&hooked(max_retries, conditions), b"");
        for (attempt, outcome) in (1..).zip(outcomes) {
            let token = rig.start(task, attempt);
            let Applied::Closed { retried, .. } = rig.end(token, *outcome) else { panic!() };
            assert_eq!(retried, usize::from(attempt) < outcomes.len(), "{outcomes:?} {attempt}");
            rig.restart();
            rig.advance(10);
        }
    }
}
