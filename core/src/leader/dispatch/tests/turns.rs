//! Tests of the turns that a worker's queues take at equal priority.

use super::*;

/// The queues of the next `count` starts, in plans that fill every slot.
fn queues_of(rig: &mut DispatchFixture, count: usize) -> Vec<Box<str>> {
    let starts = (0..count).flat_map(|_| rig.plan()).take(count);
    starts.map(|(id, _)| id.split('-').next().unwrap_or_default().into()).collect()
}

fn assert_each_has_one_turn(round: &[Box<str>], queues: &[&str]) {
    let mut round = Vec::from_iter(round.iter().map(|queue| &**queue));
    round.sort_unstable();
    assert_eq!(round, queues);
}

#[test]
fn backlogs_take_turns_and_each_queue_keeps_its_order() {
    for (slots, named) in [(1, &[][..]), (1, &["a", "b", "c"]), (12, &[]), (5, &["a", "b", "c"])] {
        let mut rig = DispatchFixture::new(&[(slots, named)]);
        ["a", "b", "c"].into_iter().for_each(|queue| rig.submit(queue, 5, 0..20));
        let order: Vec<_> = (0..12).flat_map(|_| rig.plan()).take(12).collect();
        for (number, round) in order.chunks(3).enumerate() {
            let mut ids = Vec::from_iter(round.iter().map(|(id, _)| &**id));
            ids.sort_unstable();
            assert_eq!(ids, ["a", "b", "c"].map(|queue| format!("{queue}-5-{number}")));
        }
    }
}

#[test]
fn queue_has_one_turn_however_many_types_it_has() {
    let mut rig = DispatchFixture::new(&[(1, &[])]);
    for (number, kind) in ["exec", "other"].into_iter().cycle().take(6).enumerate() {
        let (id, profile) =
            (format!("a-{number}"), Profile { kind: kind.into(), queue: "a".into(), ..profile() });
        rig.apply_with(&profile, &[Command::Create(crate::leader::tests::create(&id, None))]);
    }
    rig.submit("b", 5, 0..2);
    let order = Vec::from_iter((0..5).flat_map(|_| rig.plan()).map(|(id, _)| id.into_string()));
    assert_eq!(order, ["a-0", "b-5-0", "a-1", "b-5-1", "a-2"]);
}

#[test]
fn urgent_runs_go_first_and_do_not_reset_the_turns_of_others() {
    let mut rig = DispatchFixture::new(&[(1, &[])]);
    ["a", "b", "c"].into_iter().for_each(|queue| rig.submit(queue, 5, 0..5));
    let mut round = Vec::new();
    for number in 0..3 {
        rig.submit("a", 9, number..number + 1);
        assert_eq!(*rig.plan()[0].0, format!("a-9-{number}"));
        round.extend(queues_of(&mut rig, 1));
    }
    assert_each_has_one_turn(&round, &["a", "b", "c"]);
}

#[test]
fn workers_that_each_run_one_task_continue_the_turns() {
    let mut rig = DispatchFixture::new(&[]);
    ["a", "b", "c"].into_iter().for_each(|queue| rig.submit(queue, 5, 0..5));
    let mut round = Vec::new();
    for worker in 1..=3 {
        rig.join(worker, 1, &["a", "b", "c"]);
        round.extend(queues_of(&mut rig, 1));
        rig.sessions.disconnect(SessionId(worker));
    }
    assert_each_has_one_turn(&round, &["a", "b", "c"]);
}

#[test]
fn turn_is_found_among_many_queues_of_other_workers() {
    let mut rig = DispatchFixture::new(&[(1, &["a", "b", "c"])]);
    ["a", "b", "c"].into_iter().for_each(|queue| rig.submit(queue, 5, 0..5));
    rig.submit_classes(500, in_queue);
    for round in queues_of(&mut rig, 9).chunks(3) {
        assert_each_has_one_turn(round, &["a", "b", "c"]);
    }
}

#[test]
fn turn_does_not_take_a_run_from_the_worker_that_it_prefers() {
    let mut rig = DispatchFixture::new(&[(4, &[]), (4, &[])]);
    for (worker, number) in [1, 2].into_iter().flat_map(|worker| (0..3).map(move |it| (worker, it)))
    {
        let prefer = alloc::vec![format!("number={worker}").into()];
        let needs = WorkerRequirements { prefer, ..WorkerRequirements::default() };
        let conditions = Conditions { needs, ..Conditions::default() }.boxed();
        let profile = Profile { queue: format!("q{worker}").into(), conditions, ..profile() };
        let id = format!("{worker}-{number}");
        rig.apply_with(&profile, &[Command::Create(crate::leader::tests::create(&id, None))]);
    }
    let order = rig.plan();
    assert_eq!(order.len(), 6);
    assert!(order.iter().all(|(id, worker)| id.starts_with(&format!("{worker}-"))), "{order:?}");
}

#[test]
fn large_runs_alternate_with_one_round_of_the_other_queues() {
    let mut rig = DispatchFixture::new(&[(8, &[])]);
    for id in ["large-0", "large-1", "large-2"] {
        rig.submit_with_needs(
            id,
            5,
            WorkerRequirements { extra_slots: 7, ..WorkerRequirements::default() },
        );
    }
    ["a", "b", "c"].into_iter().for_each(|queue| rig.submit(queue, 5, 0..5));
    let plans = Vec::from_iter((0..5).map(|_| rig.plan()));
    assert_eq!(Vec::from_iter(plans.iter().map(Vec::len)), [1, 3, 1, 3, 1]);
    assert_eq!(&*plans[4][0].0, "large-2");
}
