//! Tests of workflows: the order of steps, their results, cancels and restores.

use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{StateFixture, close, create, created, profile, trigger};
use crate::grant::{Role, TokenGrant};
use crate::id::{RecordRef, Token};
use crate::limits::{STEPS_MAX, UPSTREAM_RESULT_BYTES_MAX};
use crate::spec::AttemptOutcome::{Cancelled, Succeeded};
use crate::spec::workflows::steps::{self, StepTask, WorkflowStep};
use crate::spec::{Conditions, OnFailure, Profile};
use crate::state::{
    Applied, Close, Command, Create, HistoryPosition, PrincipalRef, Reconciler, Refusal,
};

fn step(name: &str, after: &[&str]) -> WorkflowStep {
    let work =
        StepTask { priority: 5, profile: profile(0), payload: "".into(), reused_result: None };
    let after = after.iter().map(|&name| name.into()).collect();
    WorkflowStep { name: name.into(), after, on_failure: OnFailure::Skip, work }
}

fn submit(rig: &mut StateFixture, by: Option<PrincipalRef<'_>>, steps: &[WorkflowStep]) -> Applied {
    let payload = &steps::table(steps).expect("they have an order");
    let create = Command::Create(Create { payload, ..create("t") });
    rig.run_with(
        &Profile { kind: steps::KIND.into(), ..profile(3) },
        &[Command::OnBehalfOf(by), create],
    )[1]
}

fn started_workflow(steps: &[WorkflowStep]) -> (StateFixture, RecordRef) {
    let mut rig = StateFixture::new();
    let target = created(submit(&mut rig, None, steps));
    rig.one(Command::Begin { target, workers: Vec::new() });
    (rig, target)
}

fn start(rig: &mut StateFixture, name: &str) -> (RecordRef, Token) {
    let step = rig.state.find(&format!("t~1~{name}")).expect("step exists");
    (step, rig.start(step, 1))
}

#[test]
fn step_with_two_predecessors_starts_once_with_archived_results() {
    let (mut rig, _) =
        started_workflow(&[step("sum", &["a", "b"]), step("a", &[]), step("b", &[])]);
    let [a, b] = ["a", "b"].map(|name| start(&mut rig, name).1);
    let end = |token, output| Command::Close(Close { output, ..close(token, Succeeded) });
    let large = vec![b'x'; UPSTREAM_RESULT_BYTES_MAX + 1];
    rig.run(&[end(a, b"1"), end(a, b"again"), end(b, &large)]);
    assert_eq!(rig.changes.spawned.len(), 1);
    rig.store_all();
    rig.restart();
    let (sum, token) = start(&mut rig, "sum");
    assert_eq!(
        rig.state.assignment(sum, token).expect("it is open").upstreams,
        r#"{"a":{"status":"succeeded","execution":2,"output":"1"},"b":{"status":"succeeded","execution":3}}"#
    );
    rig.end(token, Succeeded);
    assert_eq!(rig.status("t"), "succeeded");
    assert_eq!(rig.one(trigger(sum, None)), Applied::Refused(Refusal::IsStep));
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
}

#[test]
fn cancel_waits_for_running_steps_and_skips_cleanup() {
    let clean = WorkflowStep { on_failure: OnFailure::Only, ..step("clean", &["0"]) };
    let steps: Vec<WorkflowStep> =
        (0..STEPS_MAX - 1).map(|it| step(&format!("{it}"), &[])).chain([clean]).collect();
    let (mut rig, target) = started_workflow(&steps);
    let (_, token) = start(&mut rig, "0");
    rig.one(Command::Cancel { target, key: None });
    assert_eq!((&*rig.status("t"), rig.ready_len(), rig.changes.stops.len()), ("running", 0, 1));
    rig.end(token, Cancelled);
    assert_eq!((&*rig.status("t"), rig.state.live_tasks()), ("cancelled", 0));
}

#[test]
fn grant_must_cover_every_step() {
    let mut rig = StateFixture::new();
    let (kinds, queues) = Default::default();
    let pass = TokenGrant {
        hash: [1; 32],
        role: Role::Submit,
        kinds,
        queues,
        namespaced: false,
        created_at: rig.at,
        expires_at: None,
        former: Vec::new(),
        children: false,
        session: None,
    };
    rig.one(Command::SetGrant { name: "ci", grant: Some(Box::new(pass)) });
    let (by, mut step) =
        (Some(PrincipalRef { name: "ci", hash: Some([1; 32]), bulk: None }), [step("a", &[])]);
    assert_eq!(submit(&mut rig, by, &step), Applied::Refused(Refusal::Forbidden));
    step[0].work.profile.kind = "resize".into();
    created(submit(&mut rig, by, &step));
}

#[test]
fn cycle_error_names_its_steps() {
    let wrong = steps::table(&[step("a", &["b"]), step("b", &["c"]), step("c", &["b"])]);
    assert_eq!(
        wrong.map_err(|it| it.detail),
        Err("the dependencies form a cycle: b after c after b".into())
    );
}

#[test]
fn retry_reuses_no_step_after_one_that_runs_again() {
    let steps = [step("a", &[]), step("failed", &["a"]), step("clean", &["failed"])];
    assert_eq!(steps::reusable_steps(&steps, |name| name != "failed"), ["a".into()].into());
}

#[test]
fn restored_workflow_continues_after_the_steps_in_history() {
    let chain = [step("a", &[]), step("b", &["a"]), step("c", &["b"])];
    // The backup either predates the task or has its first step queued.
    for backup in [StateFixture::new(), started_workflow(&chain).0] {
        let (mut lost, _) = started_workflow(&chain);
        let conditions = Conditions { after: vec!["t".into()], ..Conditions::default() }.boxed();
        lost.run_with(&Profile { conditions, ..profile(0) }, &[Command::Create(create("later"))]);
        let (_, token) = start(&mut lost, "a");
        lost.end(token, Succeeded);
        let rows = lost.state.history_batch(0, 100).expect("there are changes");
        let found = HistoryPosition { epoch: 5, through: rows.through, token: token.0 };
        let mut recall = Reconciler::begin(backup.state, found, lost.at).expect("valid position");
        for task in rows.tasks {
            let own: Vec<_> =
                rows.attempts.iter().filter(|it| it.task_id == task.view.id).cloned().collect();
            recall.add_task(task, &[], &own).expect("valid row");
        }
        let state = recall.finish("").expect("valid state").0;
        let mut rig = StateFixture { index: state.applied_index(), state, ..lost };
        rig.restart();
        rig.one(Command::SetQueuePause { queue: "", pause: None });
        for name in ["b", "c"] {
            assert_eq!((rig.ready_len(), &*rig.status("later")), (1, "waiting"));
            let (_, token) = start(&mut rig, name);
            rig.end(token, Succeeded);
        }
        assert_eq!([rig.status("t"), rig.status("later")], ["succeeded", "ready"]);
    }
}
