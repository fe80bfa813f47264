//! Tests of namespace quotas, and of their isolation from other namespaces.

use alloc::format;
use alloc::vec::Vec;

use super::levels::{announce, raise};
use super::{StateFixture, create, created, edit, profile, recurring, trigger};
use crate::id::RecordRef;
use crate::limits;
use crate::member::FeatureLevels;
use crate::spec::{
    Conditions, DstFold, DstGap, Overlap, Profile, RecurrenceRule, WorkerRequirements,
};
use crate::state::{Applied, Command, Create, Fire, Refusal, Start};

const FULL: Applied = Applied::Refused(Refusal::NamespaceFull);

fn of(queue: &str) -> Profile {
    Profile { queue: queue.into(), ..profile(0) }
}

/// Submits tasks until one is refused. Each has its own queue, which costs the most per byte.
fn fill(rig: &mut StateFixture) -> Vec<RecordRef> {
    let mut tasks = Vec::new();
    loop {
        let name = format!("shop/{}", tasks.len());
        match rig.run_unchecked(&of(&name), Command::Create(create(&name))) {
            FULL => return tasks,
            answer => tasks.push(created(answer)),
        }
    }
}

#[test]
fn full_namespace_refuses_new_tasks_and_others_are_unaffected() {
    let mut rig = StateFixture::new();
    let tasks = fill(&mut rig);
    assert!((5_000..5_250).contains(&tasks.len()), "{} fit", tasks.len());
    rig.restart();
    let submit =
        |rig: &mut StateFixture, id: &str| rig.run_with(&of(id), &[Command::Create(create(id))])[0];
    assert_eq!(submit(&mut rig, "shop/more"), FULL);
    assert!(matches!(submit(&mut rig, "shop/0"), Applied::Repeated { .. }));
    created(submit(&mut rig, "bank/first"));
    created(submit(&mut rig, "outside"));
    rig.run(&[0, 1].map(|task| Command::Cancel { target: tasks[task], key: None }));
    rig.store_all();
    created(submit(&mut rig, "shop/more"));
}

#[test]
fn further_queue_of_a_type_costs_4_kib_from_level_2() {
    let mut rig = StateFixture::new();
    let submit = |rig: &mut StateFixture, profile: Profile| {
        let id = format!("shop/{}", rig.index);
        created(rig.run_with(&profile, &[Command::Create(create(&id))])[0])
    };
    let first = submit(&mut rig, of("shop/a"));
    let kept = submit(&mut rig, of("shop/b"));
    // Each task and its profile add more than 1 KiB and less than 1.5 KiB.
    let class_kib = |rig: &StateFixture, tasks: u64| {
        (rig.state.usage_of(kept.slot).bytes - tasks * (1 << 10)) >> 12 << 2
    };
    assert_eq!(class_kib(&rig, 2), 200);
    rig.one(announce(1, FeatureLevels::SUPPORTED));
    assert_eq!(rig.one(raise(&[1])), Applied::Done);
    assert_eq!(class_kib(&rig, 2), 104);

    submit(&mut rig, Profile { kind: "other".into(), ..of("shop/b") });
    assert_eq!(class_kib(&rig, 3), 204);
    for queue in ["shop/a", "shop/b"] {
        let needs = WorkerRequirements { require: ["gpu=1".into()].into(), ..Default::default() };
        let conditions = Some(Conditions { needs, ..Conditions::default() }.into());
        submit(&mut rig, Profile { conditions, ..of(queue) });
    }
    assert_eq!(class_kib(&rig, 5), 404);
    rig.restart();
    assert_eq!(class_kib(&rig, 5), 404);

    // The remaining queue of the type now bears the full charge.
    rig.one(Command::Cancel { target: first, key: None });
    rig.store_all();
    assert_eq!(class_kib(&rig, 4), 400);
}

#[test]
fn frequent_schedule_costs_more() {
    let cost = |rule: RecurrenceRule| {
        let (mut rig, mut start) = (StateFixture::new(), recurring(Overlap::Skip, None));
        if let Start::Recurring { recurrence, .. } = &mut start {
            recurrence.rule = rule;
        }
        let schedule = Command::Create(Create { start, ..create("shop/a") });
        let task = created(rig.run_with(&of("shop/default"), &[schedule])[0]);
        rig.state.usage_of(task.slot).bytes
    };
    let every = |period_ms| cost(RecurrenceRule::Every { period_ms, start: None });
    let cron = |expr: &str| {
        let (gap, fold) = (DstGap::Auto, DstFold::Auto);
        cost(RecurrenceRule::Cron { expr: expr.into(), zone: "UTC".into(), gap, fold })
    };
    assert_eq!([cron("* * * * *"), cron("30 * * * * *")], [every(60_000); 2]);
    assert_eq!([cron("*/5 * * * * *"), cron("* * * * *; 7 * * * * *")], [every(59_000); 2]);
    assert_eq!(every(59_000) - every(60_000), limits::FREQUENT_SCHEDULE_COST - limits::RECORD_COST);
}

#[test]
fn accepted_work_stops_growing_at_twice_the_quota() {
    let mut rig = StateFixture::new();
    let start = recurring(Overlap::Allow, Some(rig.at));
    let schedule = Command::Create(Create { start, ..create("shop/report") });
    let target = created(rig.run_with(&of("shop/default"), &[schedule])[0]);
    let tasks = fill(&mut rig);
    assert_eq!(rig.state.full_namespaces(), [("shop".into(), limits::NAMESPACE_QUOTA)]);
    let payload = alloc::vec![0; limits::PAYLOAD_BYTES_MAX];
    let last = Command::Create(Create { payload: &payload, ..create("shop/last") });
    created(rig.run_unchecked(&of("shop/default"), last));
    assert_eq!(rig.one(trigger(target, None)), FULL);
    let fire = |rig: &mut StateFixture| {
        let (fire_time, next) = (rig.at, Some(rig.at.plus_micros(60_000_000)));
        let (skip, also_missed, open, is_backfill) = Default::default();
        let fire = Fire {
            target,
            revision: 1,
            fire_time,
            next,
            skip,
            also_missed,
            open,
            is_backfill,
            moved_from: None,
            calendar: None,
        };
        rig.one(Command::Fire(fire));
        rig.advance(60);
        rig.status("shop/report")
    };
    assert_eq!(fire(&mut rig), "ready");
    let refused = tasks.iter().enumerate().position(|(place, task)| {
        let grown = edit(&rig, *task, Create { payload: &payload, ..create("") });
        rig.run_unchecked(&of(&format!("shop/{place}")), Command::Update(grown.into())) == FULL
    });
    assert!(refused.is_some_and(|edits| (510..=513).contains(&edits)), "{refused:?}");
    assert_eq!(fire(&mut rig), "skipped its namespace is full");
}
