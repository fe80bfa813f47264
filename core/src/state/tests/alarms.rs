//! Tests of queue timeouts, deadlines, requeues, dependencies and notifications.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::{StateFixture, close, create, created, profile, trigger};
use crate::id::{RecordRef, Token};
use crate::spec::AttemptOutcome::{Failed, Interrupted, Lost, Succeeded, TimedOut};
use crate::spec::{Conditions, NotifyEvent, Profile, UpstreamOutcome, UpstreamResult};
use crate::state::{Applied, Close, Command, Create, Refusal};

fn with(set: impl FnOnce(&mut Conditions)) -> Profile {
    let mut conditions = Conditions::default();
    set(&mut conditions);
    Profile { conditions: conditions.boxed(), ..profile(3) }
}

fn submit(rig: &mut StateFixture, id: &str, set: impl FnOnce(&mut Conditions)) -> RecordRef {
    created(rig.run_with(&with(set), &[Command::Create(create(id))])[0])
}

#[test]
fn queue_timeout_restarts_after_a_pause() {
    let mut rig = StateFixture::new();
    submit(&mut rig, "a", |it| it.queue_timeout_ms = Some(10_000));
    rig.one(Command::SetQueuePause { queue: "default", pause: Some("") });
    rig.advance(100);
    rig.advance(35);
    rig.one(Command::SetQueuePause { queue: "default", pause: None });
    rig.restart();
    rig.advance(9);
    assert_eq!(rig.status("a"), "ready");
    rig.advance(1);
    assert_eq!(rig.status("a"), "failed queue_timeout");
}

#[test]
fn deadline_stops_a_running_attempt_and_prevents_a_late_retry() {
    let mut rig = StateFixture::new();
    let [slow, bad] =
        ["slow", "bad"].map(|id| submit(&mut rig, id, |it| it.deadline_ms = Some(5_000)));
    let [slow, bad] = [slow, bad].map(|task| rig.start(task, 1));
    rig.end(bad, Failed);
    assert_eq!(rig.status("bad"), "failed deadline");
    rig.advance(5);
    assert_eq!((rig.changes.stops.len(), rig.state.next_wake()), (1, None));
    rig.end(slow, TimedOut);
    assert_eq!(rig.status("slow"), "failed deadline");
}

#[test]
fn at_most_once_run_is_not_retried_after_an_unknown_outcome() {
    for (outcome, started, again_after_ms, status) in [
        (Lost, false, None, "failed outcome_unknown"),
        (Interrupted, true, None, "failed outcome_unknown"),
        (Interrupted, false, None, "ready"),
        (Interrupted, true, Some(1_000), "waiting"),
        (Failed, true, None, "waiting"),
    ] {
        let mut rig = StateFixture::new();
        let task = submit(&mut rig, "a", |it| it.at_most_once = true);
        let (token, started_at) = (rig.start(task, 1), started.then_some(rig.at));
        rig.one(Command::Close(Close { started_at, again_after_ms, ..close(token, outcome) }));
        assert_eq!(rig.status("a"), status, "{outcome:?}");
    }
}

#[test]
fn interrupted_run_keeps_its_position_and_checkpoint_then_backs_off() {
    let mut rig = StateFixture::new();
    let [long, _] = ["long", "other"].map(|id| rig.submit(id));
    for attempt in 1..=4 {
        assert_eq!(rig.state.ready_classes().next().map(|line| line.head.target), Some(long));
        let token = rig.start(long, attempt);
        let given = rig.state.assignment(long, token).expect("it is open");
        assert_eq!(given.saved.len(), usize::from(attempt) - 1);
        rig.one(Command::Save { token, data: &vec![7; attempt.into()] });
        rig.one(Command::Close(Close { started_at: Some(rig.at), ..close(token, Interrupted) }));
        rig.restart();
    }
    assert_eq!(rig.state.next_wake(), Some(rig.at.plus_micros(1_000_000)));
}

#[test]
fn archived_upstream_is_resolved_from_the_command() {
    let mut rig = StateFixture::new();
    let after = with(|it| it.after = vec!["old".into()]);
    let unknown = rig.run_with(&after, &[Command::Create(create("a"))]);
    assert_eq!(unknown, [Applied::Refused(Refusal::UpstreamUnknown)]);
    let archived_upstreams = vec![(
        "old".into(),
        UpstreamResult::new(UpstreamOutcome::Succeeded, Some(Token(7)), Some(b"\"x\"\n")),
    )];
    let task = created(
        rig.run_with(&after, &[Command::Create(Create { archived_upstreams, ..create("a") })])[0],
    );
    let token = rig.start(task, 1);
    let given = rig.state.assignment(task, token).expect("it is open").upstreams;
    assert_eq!(given, r#"{"old":{"status":"succeeded","execution":7,"output":"\"x\"\n"}}"#);
}

#[test]
fn class_of_an_archived_failure_needs_level_4() {
    let after =
        with(|it| (it.after, it.on_failure) = (vec!["old".into()], crate::spec::OnFailure::Run));
    let failure = |reason| {
        let bare = UpstreamResult::bare(UpstreamOutcome::Failed);
        let failed = bare.with_archived_error(reason, Some(("no", "Declined")));
        [Command::Create(Create {
            archived_upstreams: vec![("old".into(), failed)],
            ..create("a")
        })]
    };
    let refused = StateFixture::new().at_level(3).run_with(&after, &failure("no"));
    assert_eq!(refused, [Applied::Refused(Refusal::Malformed)]);
    for (reason, error) in [
        ("no", r#""no","error_class":"Declined""#),
        ("deadline", r#""deadline""#),
        ("compensation failed: refund; no", r#""no","error_class":"Declined""#),
        ("compensation failed: refund; deadline", r#""deadline""#),
    ] {
        let mut rig = StateFixture::new().at_level(4);
        let task = created(rig.run_with(&after, &failure(reason))[0]);
        let token = rig.start(task, 1);
        let given = rig.state.assignment(task, token).expect("it is open").upstreams;
        assert_eq!(given, format!(r#"{{"old":{{"status":"failed","error":{error}}}}}"#));
    }
}

#[test]
fn archived_failure_without_an_error_passes_on_its_own_reason() {
    for attempt in [None, Some(("", ""))] {
        let failed = UpstreamResult::bare(UpstreamOutcome::Failed)
            .with_archived_error("compensation failed: refund; failed", attempt);
        assert_eq!(failed.output.as_deref(), Some("failed"));
    }
}

#[test]
fn long_chain_is_skipped_over_several_entries() {
    let mut rig = StateFixture::new();
    let first = rig.submit("0");
    for id in 1..=600 {
        submit(&mut rig, &format!("{id}"), |it| it.after = vec![format!("{}", id - 1).into()]);
    }
    rig.one(Command::Cancel { target: first, key: None });
    assert_eq!((&*rig.status("600"), rig.state.next_wake()), ("waiting", Some(rig.at)));
    rig.restart();
    rig.advance(0);
    assert_eq!(rig.status("600"), "skipped upstream");
}

#[test]
fn first_failure_recovery_and_lateness_each_notify_once() {
    let mut rig = StateFixture::new();
    let events = [NotifyEvent::Failure, NotifyEvent::Recovered, NotifyEvent::Late];
    let task =
        submit(&mut rig, "a", |it| it.notify = events.map(|it| (it, "http://x".into())).into());
    let (mut run, mut notifications) = (task, Vec::new());
    for outcome in [Failed, Failed, Succeeded, Succeeded] {
        let token = rig.start(run, 1);
        rig.one(Command::Close(Close { retryable: false, ..close(token, outcome) }));
        notifications.push(rig.changes.spawned.len());
        let Applied::Fired { run: Some(next), .. } = rig.one(trigger(task, None)) else {
            panic!("no run")
        };
        run = next;
    }
    for seconds in [599, 1, 600] {
        rig.advance(seconds);
        notifications.push(rig.changes.spawned.len());
    }
    assert_eq!(notifications, [1, 0, 1, 0, 0, 1, 0]);
}
