//! Tests of the limits that are settings, and of lowering them below their use (P17.12).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::levels::{announce, raise};
use super::{StateFixture, create, created, profile, recurring, trigger};
use crate::limits;
use crate::member::FeatureLevels;
use crate::spec::{AttemptOutcome, Overlap, Profile, QuotasDraft, SettingsDraft};
use crate::state::{Applied, Command, Create, Fire, Refusal};

const MIB: u64 = 1 << 20;

fn at_level_2() -> StateFixture {
    let mut rig = StateFixture::new();
    rig.one(announce(1, FeatureLevels::SUPPORTED));
    assert_eq!(rig.one(raise(&[1])), Applied::Done);
    rig
}

fn change(rig: &mut StateFixture, quotas: QuotasDraft<'_>, reset: &[String]) -> Applied {
    let update = SettingsDraft { quotas, reset, ..SettingsDraft::default() }.check();
    rig.one(Command::Settings(Box::new(update.expect("the update is valid"))))
}

pub(super) fn set(rig: &mut StateFixture, quotas: QuotasDraft<'_>) {
    assert_eq!(change(rig, quotas, &[]), Applied::Done);
}

fn own(name: &str, bytes: u64) -> QuotasDraft<'_> {
    QuotasDraft { namespace_quotas: [(name, bytes)].into(), ..QuotasDraft::default() }
}

fn of(queue: &str) -> Profile {
    Profile { queue: queue.into(), ..profile(0) }
}

/// Submits tasks with 64 KiB each until the namespace refuses one. Returns how many it accepted.
fn fill(rig: &mut StateFixture, namespace: &str) -> usize {
    let (payload, queue) = (alloc::vec![0; 64 << 10], of(&format!("{namespace}/q")));
    let accepts = |_: &usize| {
        let id = format!("{namespace}/{}", rig.index);
        let task = Command::Create(Create { payload: &payload, ..create(&id) });
        rig.run_unchecked(&queue, task) != Applied::Refused(Refusal::NamespaceFull)
    };
    (0..1_000).take_while(accepts).count()
}

#[test]
fn task_limit_refuses_new_work_and_keeps_accepted_work() {
    let mut rig = at_level_2();
    let tasks = ["a", "b", "c"].map(|id| rig.submit(id));
    set(&mut rig, QuotasDraft { live_tasks_max: Some(1), ..QuotasDraft::default() });
    rig.restart();
    assert!(matches!(rig.one(Command::Create(create("a"))), Applied::Repeated { .. }));
    for task in tasks {
        assert_eq!(rig.one(Command::Create(create("d"))), Applied::Refused(Refusal::Full));
        let token = rig.start(task, 1);
        rig.end(token, AttemptOutcome::Succeeded);
    }
    assert_eq!(["a", "b", "c"].map(|id| rig.status(id)), ["succeeded"; 3]);
    rig.submit("d");
    assert_eq!(rig.one(trigger(tasks[0], None)), Applied::Refused(Refusal::Full));
    assert_eq!(rig.state.records_max(), 2 * limits::LIVE_TASKS_MAX);
    change(&mut rig, QuotasDraft::default(), &["live_tasks_max".into()]);
    assert!(matches!(rig.one(trigger(tasks[0], None)), Applied::Fired { .. }));
}

#[test]
fn namespace_has_its_own_quota_or_the_default() {
    let mut rig = at_level_2();
    set(&mut rig, QuotasDraft { namespace_quota: Some(MIB), ..own("shop", 2 * MIB) });
    set(&mut rig, own("bank", 3 * MIB));
    rig.restart();
    let blog = fill(&mut rig, "blog");
    assert!((14..=16).contains(&blog), "{blog}");
    assert_eq!([fill(&mut rig, "shop"), fill(&mut rig, "bank")], [blog + 16, blog + 32]);
    let full = [("bank".into(), 3 * MIB), ("blog".into(), MIB), ("shop".into(), 2 * MIB)];
    assert_eq!(rig.state.full_namespaces(), full);
    rig.submit("outside");

    let larger = QuotasDraft { namespace_quota: Some(4 * MIB), ..QuotasDraft::default() };
    change(&mut rig, larger, &["namespace_quotas.shop".into()]);
    assert_eq!(rig.state.full_namespaces(), full[..1]);
    change(&mut rig, QuotasDraft::default(), &["namespace_quotas".into()]);
    assert_eq!(rig.state.full_namespaces(), []);
}

#[test]
fn schedule_still_fires_after_its_quota_is_lowered_far_below_its_use() {
    let mut rig = at_level_2();
    set(&mut rig, own("shop", 4 * limits::NAMESPACE_QUOTA));
    let start = recurring(Overlap::Allow, Some(rig.at));
    let schedule = Command::Create(Create { start, ..create("shop/report") });
    let target = created(rig.run_with(&of("shop/default"), &[schedule])[0]);
    while rig.state.usage_of(target.slot).bytes <= 2 * limits::NAMESPACE_QUOTA {
        let name = format!("shop/{}", rig.index);
        let new_type = Profile { kind: format!("t{}", rig.index).into(), ..of("shop/q") };
        created(rig.run_unchecked(&new_type, Command::Create(create(&name))));
    }
    set(&mut rig, own("shop", MIB));
    set(&mut rig, own("bank", MIB));
    rig.restart();
    assert_eq!(fill(&mut rig, "shop"), 0);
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
    assert_eq!(rig.status("shop/report"), "ready");
}

#[test]
fn lower_dedup_capacity_forgets_no_id_within_its_window() {
    let finish = |rig: &mut StateFixture, ids: &[&str]| {
        for id in ids {
            let target = rig.submit(id);
            rig.one(Command::Cancel { target, key: None });
            rig.store_all();
        }
        rig.advance(0);
    };
    let capacity = |max| QuotasDraft { dedup_ids_max: Some(max), ..QuotasDraft::default() };
    let mut rig = at_level_2();
    set(&mut rig, capacity(4));
    finish(&mut rig, &["a", "b", "c", "d", "e"]);
    assert_eq!(rig.state.remembered_ids(), 4);

    set(&mut rig, capacity(1));
    rig.advance(3_599);
    set(&mut rig, own("shop", MIB));
    rig.restart();
    assert!(matches!(rig.one(Command::Create(create("b"))), Applied::Repeated { .. }));
    rig.advance(1);
    finish(&mut rig, &["f", "g"]);
    assert_eq!((rig.state.dedup_capacity(), rig.state.remembered_ids()), (1, 1));
}

#[test]
fn number_of_namespaces_with_their_own_quota_is_limited() {
    let mut rig = at_level_2();
    let names: Vec<_> = (0..limits::NAMESPACE_QUOTAS_MAX).map(|n| format!("team-{n}")).collect();
    for names in names.chunks(100) {
        let namespace_quotas = names.iter().map(|name| (&**name, MIB)).collect();
        set(&mut rig, QuotasDraft { namespace_quotas, ..QuotasDraft::default() });
    }
    let before = rig.state.quotas().clone();
    let more = QuotasDraft { live_tasks_max: Some(1), ..own("shop", MIB) };
    assert_eq!(change(&mut rig, more.clone(), &[]), Applied::Refused(Refusal::Full));
    rig.restart();
    assert_eq!(*rig.state.quotas(), before);
    assert_eq!(change(&mut rig, more, &["namespace_quotas.team-0".into()]), Applied::Done);
}

#[test]
fn audit_entry_lists_each_changed_limit() {
    let quotas = QuotasDraft { live_tasks_max: Some(5), ..own("shop", MIB) };
    let reset = ["namespace_quotas.bank".into(), "dedup_ids_max".into()];
    let update = SettingsDraft { quotas, reset: &reset, ..SettingsDraft::default() }.check();
    assert_eq!(
        update.expect("the update is valid").audit_detail(),
        "live_tasks_max=5 dedup_ids_max=1000000 namespace_quotas.shop=1048576 \
         namespace_quotas.bank=default"
    );
}

#[test]
fn invalid_limit_names_the_setting_and_its_range() {
    let error = |quotas, reset: &[String]| {
        let draft = SettingsDraft { quotas, reset, ..SettingsDraft::default() };
        draft.check().expect_err("the update is invalid").to_string()
    };
    let none = QuotasDraft::default;
    let names: Vec<_> = (0..101).map(|n| format!("team-{n}")).collect();
    let namespace_quotas = names.iter().map(|name| (&**name, MIB)).collect();
    for (found, expected) in [
        (
            error(QuotasDraft { live_tasks_max: Some(0), ..none() }, &[]),
            "live_tasks_max: 0 is outside the range from 1 to 100000000",
        ),
        (
            error(QuotasDraft { dedup_ids_max: Some(100_000_001), ..none() }, &[]),
            "dedup_ids_max: 100000001 is outside the range from 1 to 100000000",
        ),
        (
            error(QuotasDraft { namespace_quota: Some(512), ..none() }, &[]),
            "namespace_quota: 512 bytes is outside the range from 1 MiB to 1 TiB",
        ),
        (error(own("shop", 2 << 40), &[]), "namespace_quotas.shop: 2 TiB is outside"),
        (error(own("Shop", MIB), &[]), "namespace_quotas: \"Shop\" is not a valid namespace"),
        (
            error(own("shop", MIB), &["namespace_quotas.shop".into()]),
            "namespace_quotas.shop: is given more than once",
        ),
        (
            error(QuotasDraft { namespace_quotas, ..none() }, &[]),
            "namespace_quotas: names more than 100 namespaces",
        ),
    ] {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn namespace_is_half_full_long_before_it_refuses_work() {
    let mut rig = at_level_2();
    set(&mut rig, own("team", 16 * MIB));
    assert!(!rig.state.has_half_full_namespace());
    fill(&mut rig, "team");
    set(&mut rig, own("team", 30 * MIB));
    assert!(rig.state.has_half_full_namespace() && rig.state.full_namespaces().is_empty());
    set(&mut rig, own("team", 34 * MIB));
    assert!(!rig.state.has_half_full_namespace());
}
