//! Tests of authorization at apply time and of the audit log.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Rig, create, created, edit, profile, recurring};
use crate::pass::{Pass, Role};
use crate::spec::{Overlap, Profile};
use crate::state::snapshot::Loader;
use crate::state::{Applied, By, Command, Create, Refusal, RequestId, Verb};
use crate::time::Timestamp;

const FORBIDDEN: Applied = Applied::Refused(Refusal::Forbidden);

fn let_in(rig: &mut Rig, name: &str, role: Role, queues: &[&str]) {
    let pass = Pass {
        hash: [name.len() as u8; 32],
        role,
        kinds: Vec::new(),
        queues: queues.iter().map(|&queue| queue.into()).collect(),
        inside: queues.iter().any(|queue| queue.ends_with('*')),
        made_at: rig.at,
        until: Some(rig.at.plus_micros(60_000_000)),
    };
    assert_eq!(rig.one(Command::Pass { name, pass: Some(Box::new(pass)) }), Applied::Done);
}

const fn by(name: &str) -> Command<'_> {
    Command::By(Some(By { name, hash: Some([name.len() as u8; 32]) }))
}

fn mail() -> Profile {
    Profile { kind: "letter".into(), queue: "mail".into(), ..profile(3) }
}

/// Creates a schedule in the queue `mail`, without a principal.
fn letter(rig: &mut Rig) -> crate::id::RecordRef {
    let start = recurring(Overlap::Skip, Some(Timestamp::from_seconds(5_000)));
    let create = Command::Create(Create { start, ..create("letter") });
    created(rig.run_with(&mail(), &[create])[0])
}

#[test]
fn grant_must_cover_the_task_before_and_after_an_edit() {
    let mut rig = Rig::new();
    let_in(&mut rig, "mailer", Role::Submit, &["mail"]);
    let task = letter(&mut rig);
    let pause = Command::Pause { target: task, note: "" };
    assert_eq!(rig.run(&[by("mailer"), pause.clone()]), [Applied::Done, Applied::Done]);
    // The token cannot move the task to a queue outside its scope.
    let start = recurring(Overlap::Skip, Some(Timestamp::from_seconds(5_000)));
    let moved = Create { start, ..create("letter") };
    let away = Command::Update(Box::new(edit(&rig, task, moved)));
    let other = Profile { queue: "billing".into(), ..mail() };
    assert_eq!(rig.run_with(&other, &[by("mailer"), away.clone()])[1], FORBIDDEN);
    // After an unrestricted client moves it, the task is out of the token's scope.
    assert_eq!(rig.run_with(&other, &[away])[0], Applied::Done);
    assert_eq!(rig.run(&[by("mailer"), pause.clone()])[1], FORBIDDEN);
    // `OnBehalfOf(None)` switches back to the leader, which needs no grant.
    assert_eq!(rig.run(&[by("mailer"), Command::By(None), pause])[2], Applied::Done);
}

#[test]
fn token_cannot_use_names_outside_its_namespace() {
    let mut rig = Rig::new();
    let_in(&mut rig, "shop", Role::Operate, &["shop/*"]);
    let of = |queue: &str| Profile { queue: queue.into(), ..mail() };
    let mut ask = |queue, command| rig.run_with(&of(queue), &[by("shop"), command])[1];
    let target = created(ask("shop/mail", Command::Create(create("shop/a"))));
    for name in ["b", "shop2/b", "shop/b"] {
        let key = Some(RequestId { request: name, content: 1, retry: false });
        for (queue, command) in [
            (name, Command::Create(create("shop/c"))),
            ("shop/mail", Command::Create(create(name))),
            ("shop/mail", Command::Claim { request: name, content: 1 }),
            ("shop/mail", Command::Cancel { target, key }),
            ("shop/mail", Command::Valve { queue: name, pause: None }),
        ] {
            let forbidden = ask(queue, command.clone()) == FORBIDDEN;
            assert_eq!(forbidden, name != "shop/b", "{command:?} in {queue}");
        }
    }
}

#[test]
fn grant_from_before_namespaces_still_allows_any_id() {
    let mut rig = Rig::new();
    let_in(&mut rig, "eu", Role::Submit, &["eu/mail"]);
    let profile = Profile { queue: "eu/mail".into(), ..mail() };
    created(rig.run_with(&profile, &[by("eu"), Command::Create(create("a"))])[1]);
}

#[test]
fn grant_is_checked_when_the_command_is_applied() {
    let mut rig = Rig::new();
    let_in(&mut rig, "ci", Role::Submit, &[]);
    let task = letter(&mut rig);
    let cancel = || Command::Cancel { target: task, key: None };
    let gone = Command::Pass { name: "ci", pass: None };
    let valve = Command::Valve { queue: "mail", pause: Some("") };
    assert_eq!(rig.run(&[by("ci"), valve])[1], FORBIDDEN);
    assert_eq!(rig.run(&[gone, by("ci"), cancel()])[2], FORBIDDEN);
    // A different token with the same name is refused.
    let_in(&mut rig, "ci", Role::Submit, &[]);
    let other = Command::By(Some(By { name: "ci", hash: Some([9; 32]) }));
    assert_eq!(rig.run(&[other, cancel()])[1], FORBIDDEN);
    rig.pass(60);
    assert_eq!(rig.run(&[by("ci"), cancel()])[1], FORBIDDEN);
    // The type `exec` requires an explicit grant.
    let_in(&mut rig, "shop", Role::Submit, &[]);
    assert_eq!(rig.run(&[by("shop"), Command::Create(create("shell"))])[1], FORBIDDEN);
}

#[test]
fn audit_entries_wait_for_history_and_survive_a_snapshot() {
    let mut rig = Rig::new();
    let_in(&mut rig, "mailer", Role::Submit, &["mail"]);
    let task = letter(&mut rig);
    let pause = Command::Pause { target: task, note: "the relay is down" };
    let holder = Command::By(Some(By { name: "", hash: None }));
    rig.run(&[by("mailer"), pause, holder, Command::Resume { target: task, onward: None }]);
    let told = |state: &crate::state::State| -> Vec<_> {
        let batch = state.history_batch(state.stored(), 100).expect("there are changes");
        let acts = batch.acts.into_iter();
        acts.map(|row| (row.act.by, row.act.verb, row.act.target, row.act.detail)).collect()
    };
    let expected = [
        ("mailer".into(), Verb::Pause, "letter".into(), "the relay is down".into()),
        ("".into(), Verb::Resume, "letter".into(), "".into()),
    ];
    assert_eq!(told(&rig.state), expected);
    rig.state.begin_snapshot();
    let step = rig.state.step_snapshot(usize::MAX).expect("digest matches");
    let mut loader = Loader::new();
    loader.push(&step.data).expect("valid snapshot");
    let loaded = loader.finish().expect("valid snapshot");
    assert_eq!((told(&loaded), loaded.digest()), (expected.into(), rig.state.digest()));
    // The entries leave memory before a running snapshot reaches them.
    rig.state.begin_snapshot();
    rig.store_all();
    assert_eq!(rig.state.acts_after(0).count(), 0);
    let step = rig.state.step_snapshot(usize::MAX).expect("digest matches");
    let mut loader = Loader::new();
    loader.push(&step.data).expect("valid snapshot");
    assert_eq!(loader.finish().expect("valid snapshot").acts_after(0).count(), 2);
}
