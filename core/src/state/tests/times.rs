//! Tests of the level 2 timestamps for failure streaks and edits, and of the audit log's details.

use alloc::string::String;
use alloc::vec::Vec;

use super::levels::{announce, raise};
use super::{StateFixture, close, create, created, edit, profile, recurring, trigger};
use crate::id::RecordRef;
use crate::member::FeatureLevels;
use crate::spec::{AttemptOutcome, Conditions, NotifyEvent, Overlap, Profile, Rate};
use crate::state::view::TaskView;
use crate::state::{Applied, Close, Command, Create, LimitsPatch, Patch, PrincipalRef};
use crate::time::Timestamp;

const WITH_KEY: Command<'_> =
    Command::OnBehalfOf(Some(PrincipalRef { name: "", hash: None, bulk: None }));

fn raise_level(rig: &mut StateFixture) {
    rig.one(announce(1, FeatureLevels::SUPPORTED));
    assert_eq!(rig.one(raise(&[1])), Applied::Done);
}

fn spec(overlap: Overlap) -> Create<'static> {
    Create { start: recurring(overlap, Some(Timestamp::from_seconds(90_000))), ..create("r") }
}

/// Runs the task a minute from now, and returns that time.
fn run(rig: &mut StateFixture, task: RecordRef, outcome: AttemptOutcome) -> Timestamp {
    rig.advance(60);
    let Applied::Fired { run: Some(run), .. } = rig.one(trigger(task, None)) else {
        panic!("it runs")
    };
    let token = rig.start(run, 1);
    rig.one(Command::Close(Close { retryable: false, ..close(token, outcome) }));
    rig.at
}

fn view(rig: &StateFixture, task: RecordRef) -> TaskView {
    rig.state.task_view(task).expect("it is in memory")
}

fn details(rig: &StateFixture) -> Vec<String> {
    let with_key = rig.state.audit_entries_after(0).filter(|(_, act)| act.by.is_empty());
    with_key.map(|(_, act)| act.detail.clone().into()).collect()
}

#[test]
fn task_is_failing_since_the_first_failure_after_its_latest_success() {
    let mut rig = StateFixture::new();
    raise_level(&mut rig);
    let task = created(rig.one(Command::Create(spec(Overlap::Skip))));
    for _streak in 0..2 {
        let first = run(&mut rig, task, AttemptOutcome::Failed);
        for _ in 0..3 {
            assert_eq!(view(&rig, task).failing_since(), Some(first));
            assert_eq!(rig.state.failing().next().map(|it| it.since), Some(first));
            run(&mut rig, task, AttemptOutcome::Failed);
            rig.restart();
        }
        run(&mut rig, task, AttemptOutcome::Succeeded);
        assert_eq!(view(&rig, task).failing_since(), None);
    }
}

#[test]
fn spec_changes_with_an_edit_and_not_with_a_run() {
    let mut rig = StateFixture::new();
    raise_level(&mut rig);
    let (task, created_at) = (created(rig.one(Command::Create(spec(Overlap::Skip)))), rig.at);
    let edited_at = run(&mut rig, task, AttemptOutcome::Succeeded);
    assert_eq!(view(&rig, task).spec_changed_at(), Some(created_at));
    for _second_edit_changes_nothing in 0..2 {
        rig.one(Command::Update(edit(&rig, task, spec(Overlap::Allow)).into()));
        let ran_at = run(&mut rig, task, AttemptOutcome::Succeeded);
        rig.restart();
        let task = view(&rig, task);
        assert_eq!((task.spec_changed_at(), task.updated_at), (Some(edited_at), ran_at));
    }
}

#[test]
fn level_1_records_neither_times_nor_details() {
    let mut rig = StateFixture::new();
    let task = created(rig.one(Command::Create(spec(Overlap::Skip))));
    run(&mut rig, task, AttemptOutcome::Failed);
    run(&mut rig, task, AttemptOutcome::Failed);
    rig.run(&[WITH_KEY, Command::Update(edit(&rig, task, spec(Overlap::Allow)).into())]);
    raise_level(&mut rig);
    run(&mut rig, task, AttemptOutcome::Failed);
    let task = view(&rig, task);
    assert_eq!((task.revision, task.failing_since(), task.spec_changed_at()), (2, None, None));
    assert_eq!(details(&rig), [""]);
}

/// These texts are replicated state. Once level 2 is released, they must not change.
#[test]
fn audit_detail_lists_the_changes_and_hides_secrets() {
    let mut rig = StateFixture::new();
    raise_level(&mut rig);
    let task = created(rig.one(Command::Create(spec(Overlap::Skip))));
    let notify = [(NotifyEvent::Failure, "https://hooks.example/secret".into())].into();
    let conditions = Conditions { notify, ..Conditions::default() }.boxed();
    let edited = Profile { queue: "mail".into(), run_timeout_ms: 90_000, conditions, ..profile(3) };
    for _ in 0..2 {
        let new = Create { payload: b"secret", ..spec(Overlap::Allow) };
        rig.run_with(&edited, &[WITH_KEY, Command::Update(edit(&rig, task, new).into())]);
    }
    let rate = Patch::Set(Rate::parse("rate", "20/1m").expect("it is valid"));
    let new = LimitsPatch { rate, per_key: Patch::Clear, ..LimitsPatch::default() };
    rig.run(&[WITH_KEY, Command::Limit { queue: "mail", new }]);
    let update = "revision 2: queue \"default\" -> \"mail\"; overlap skip -> allow; payload changed; \
                  timeout 1m -> 1m30s; notify changed";
    assert_eq!(details(&rig), [update, "no change", "rate none -> 20/1m; per_key 1 -> none"]);
}
