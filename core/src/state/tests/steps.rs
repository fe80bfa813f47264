//! Tests of workflows: the order of steps, their results, cancels and restores.

use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Rig, close, create, created, profile, trigger};
use crate::id::{RecordRef, Token};
use crate::limits::{HANDED_BYTES_MAX, STEPS_MAX};
use crate::pass::{Pass, Role};
use crate::spec::AttemptOutcome::{Cancelled, Succeeded};
use crate::spec::steps::{self, Step, Work};
use crate::spec::{Conditions, OnFailure, Profile};
use crate::state::{Applied, By, Close, Command, Create, Recall, Refusal, Survivor};

fn step(name: &str, after: &[&str]) -> Step {
    let work = Work { priority: 5, profile: profile(0), payload: "".into(), taken_over: None };
    let after = after.iter().map(|&name| name.into()).collect();
    Step { name: name.into(), after, on_failure: OnFailure::Skip, work }
}

fn submit(rig: &mut Rig, by: Option<By<'_>>, steps: &[Step]) -> Applied {
    let payload = &steps::table(steps).expect("they have an order");
    let create = Command::Create(Create { payload, ..create("t") });
    rig.run_with(&Profile { kind: steps::KIND.into(), ..profile(3) }, &[Command::By(by), create])[1]
}

fn begun(steps: &[Step]) -> (Rig, RecordRef) {
    let mut rig = Rig::new();
    let target = created(submit(&mut rig, None, steps));
    rig.one(Command::Begin { target, workers: Vec::new() });
    (rig, target)
}

fn start(rig: &mut Rig, name: &str) -> (RecordRef, Token) {
    let step = rig.state.find(&format!("t~1~{name}")).expect("step exists");
    (step, rig.start(step, 1))
}

#[test]
fn step_with_two_predecessors_starts_once_with_archived_results() {
    let (mut rig, _) = begun(&[step("sum", &["a", "b"]), step("a", &[]), step("b", &[])]);
    let [a, b] = ["a", "b"].map(|name| start(&mut rig, name).1);
    let end = |token, output| Command::Close(Close { output, ..close(token, Succeeded) });
    let large = vec![b'x'; HANDED_BYTES_MAX + 1];
    rig.run(&[end(a, b"1"), end(a, b"again"), end(b, &large)]);
    assert_eq!(rig.changes.made.len(), 1);
    rig.store_all();
    rig.restart();
    let (sum, token) = start(&mut rig, "sum");
    assert_eq!(
        rig.state.assignment(sum, token).expect("it is open").upstreams,
        r#"{"a":{"status":"succeeded","execution":2,"output":"1"},"b":{"status":"succeeded","execution":3}}"#
    );
    rig.end(token, Succeeded);
    assert_eq!(rig.status("t"), "succeeded");
    assert_eq!(rig.one(trigger(sum, None)), Applied::Refused(Refusal::Step));
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
}

#[test]
fn cancel_waits_for_running_steps_and_skips_cleanup() {
    let clean = Step { on_failure: OnFailure::Only, ..step("clean", &["0"]) };
    let steps: Vec<Step> =
        (0..STEPS_MAX - 1).map(|it| step(&format!("{it}"), &[])).chain([clean]).collect();
    let (mut rig, target) = begun(&steps);
    let (_, token) = start(&mut rig, "0");
    rig.one(Command::Cancel { target, key: None });
    assert_eq!((&*rig.status("t"), rig.in_line(), rig.changes.stops.len()), ("running", 0, 1));
    rig.end(token, Cancelled);
    assert_eq!((&*rig.status("t"), rig.state.live_tasks()), ("cancelled", 0));
}

#[test]
fn grant_must_cover_every_step() {
    let mut rig = Rig::new();
    let (kinds, queues) = Default::default();
    let pass = Pass {
        hash: [1; 32],
        role: Role::Submit,
        kinds,
        queues,
        inside: false,
        made_at: rig.at,
        until: None,
    };
    rig.one(Command::Pass { name: "ci", pass: Some(Box::new(pass)) });
    let (by, mut step) = (Some(By { name: "ci", hash: Some([1; 32]) }), [step("a", &[])]);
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
    assert_eq!(steps::to_take_over(&steps, |name| name != "failed"), ["a".into()].into());
}

#[test]
fn restored_workflow_continues_after_the_steps_in_history() {
    let chain = [step("a", &[]), step("b", &["a"]), step("c", &["b"])];
    // The backup either predates the task or has its first step queued.
    for backup in [Rig::new(), begun(&chain).0] {
        let (mut lost, _) = begun(&chain);
        let conditions = Conditions { after: vec!["t".into()], ..Conditions::default() }.boxed();
        lost.run_with(&Profile { conditions, ..profile(0) }, &[Command::Create(create("later"))]);
        let (_, token) = start(&mut lost, "a");
        lost.end(token, Succeeded);
        let rows = lost.state.history_batch(0, 100).expect("there are changes");
        let found = Survivor { epoch: 5, through: rows.through, token: token.0 };
        let mut recall = Recall::begin(backup.state, found, lost.at).expect("valid position");
        for task in rows.tasks {
            let own: Vec<_> =
                rows.attempts.iter().filter(|it| it.task_id == task.view.id).cloned().collect();
            recall.task(task, &[], &own).expect("valid row");
        }
        let state = recall.finish("").expect("valid state").0;
        let mut rig = Rig { index: state.applied_index(), state, ..lost };
        rig.restart();
        rig.one(Command::Valve { queue: "", pause: None });
        for name in ["b", "c"] {
            assert_eq!((rig.in_line(), &*rig.status("later")), (1, "waiting"));
            let (_, token) = start(&mut rig, name);
            rig.end(token, Succeeded);
        }
        assert_eq!([rig.status("t"), rig.status("later")], ["succeeded", "ready"]);
    }
}
