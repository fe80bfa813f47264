//! Tests of resent submits after early evictions, and of the dedup table's partitions (P8.2).

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::levels::{announce, raise};
use super::{KEY, StateFixture, create, created, profile};
use crate::api::{Rejection, ResendVerdict, StoredId};
use crate::member::{FeatureLevels, LEVEL_3, LEVEL_4, LEVEL_5};
use crate::spec::{NewTask, QuotasDraft, Schedule, SettingsDraft};
use crate::state::outbox::TaskRow;
use crate::state::snapshot::SnapshotLoader;
use crate::state::{Applied, ArchivedTaskRef, Command, Create, Refusal, RequestId, State};

const EVICTED: Applied = Applied::Refused(Refusal::Evicted);
const FORGOTTEN: Applied = Applied::Refused(Refusal::Forgotten);
const REPEATED: Applied = Applied::Repeated { live: None };

fn at_level_1(capacity: u64) -> StateFixture {
    StateFixture::on(State::new(KEY).with_dedup_capacity(capacity))
}

fn raised(mut rig: StateFixture) -> StateFixture {
    rig.one(announce(1, FeatureLevels::SUPPORTED));
    assert_eq!(rig.one(raise(&[1])), Applied::Done);
    rig
}

/// Cancels a task and moves it to the dedup table. Returns its history row.
fn archive(rig: &mut StateFixture, id: &str) -> TaskRow {
    let target = rig.state.find(id).expect("it is in memory");
    rig.one(Command::Cancel { target, key: None });
    let mut batch = rig.state.history_batch(rig.state.stored(), 100).expect("it has changed");
    rig.store_all();
    // The next entry evicts.
    rig.advance(1);
    batch.tasks.pop().expect("its row")
}

fn finish(rig: &mut StateFixture, id: &str) -> TaskRow {
    rig.submit(id);
    archive(rig, id)
}

fn resend(rig: &mut StateFixture, id: &str, absent_as_of: Option<u64>) -> Applied {
    rig.one(Command::Create(Create { is_resend: true, absent_as_of, ..create(id) }))
}

#[test]
fn absence_from_history_counts_until_a_later_entry_is_evicted() {
    let mut rig = raised(at_level_1(1));
    finish(&mut rig, "a");
    finish(&mut rig, "b");
    assert_eq!(resend(&mut rig, "lost", None), EVICTED);
    let as_of = Some(rig.state.dedup_position().as_of);
    // This evicts `b`, which history had when it was read.
    finish(&mut rig, "c");
    rig.restart();
    created(resend(&mut rig, "lost", as_of));

    // A second resend has read history at the same position, and is slow.
    archive(&mut rig, "lost");
    assert_eq!(resend(&mut rig, "lost", as_of), REPEATED);
    finish(&mut rig, "d");
    assert_eq!(resend(&mut rig, "lost", as_of), EVICTED);
}

#[test]
fn busy_namespace_evicts_only_its_own_ids() {
    let mut rig = raised(at_level_1(6));
    let quiet = ["quiet/a", "quiet/b", "plain"].map(|id| finish(&mut rig, id));
    for number in 0..300 {
        finish(&mut rig, &format!("busy/{number}"));
    }
    rig.restart();
    assert_eq!(rig.state.ids.dedup_len(), 6);
    for id in ["quiet/a", "quiet/b", "plain", "busy/297"] {
        assert_eq!(resend(&mut rig, id, None), REPEATED, "{id}");
    }
    assert_eq!(resend(&mut rig, "busy/296", None), EVICTED);
    created(resend(&mut rig, "quiet/lost", None));

    // Entries expire in every partition.
    rig.advance(3_600);
    assert_eq!(rig.state.ids.dedup_len(), 0);
    created(resend(&mut rig, "busy/296", None));
    // A row that was read before its entry was added and evicted may be outdated (P8.5).
    let archived = ArchivedTaskRef::of(&quiet[0].view, 0).into();
    let delete = Command::DeleteArchived { archived, cancel: false };
    assert_eq!(rig.one(delete), Applied::Refused(Refusal::Stale));
}

#[test]
fn entries_of_level_1_are_evicted_first_and_affect_every_namespace() {
    let mut rig = at_level_1(3);
    finish(&mut rig, "quiet/old");
    let mut rig = raised(rig);
    for id in ["busy/a", "busy/b", "busy/c"] {
        finish(&mut rig, id);
    }
    rig.restart();
    assert_eq!(resend(&mut rig, "busy/a", None), REPEATED);
    assert_eq!(resend(&mut rig, "quiet/old", None), EVICTED);
}

#[test]
fn history_cannot_vouch_for_a_restore_or_an_overwritten_task() {
    let mut rig = raised(at_level_1(1));
    finish(&mut rig, "a");
    finish(&mut rig, "b");
    let target = created(rig.one(Command::Create(Create { payload: b"other", ..create("a") })));
    rig.one(Command::Delete { target, cancel: true });
    assert_eq!(resend(&mut rig, "a", Some(u64::MAX)), FORGOTTEN);

    rig.state.restore(rig.at, "restored").expect("the clock is right");
    rig.index = rig.state.applied_index();
    assert_eq!(resend(&mut rig, "lost", Some(u64::MAX)), FORGOTTEN);
}

#[test]
fn snapshot_includes_entries_that_are_evicted_while_it_runs() {
    let mut rig = raised(at_level_1(8));
    let id = |number: u32| format!("team{}/{number}", number % 3);
    for number in 0..10 {
        finish(&mut rig, &id(number));
    }
    let (digest, mut loader) = (rig.state.digest(), SnapshotLoader::new());
    rig.state.begin_snapshot();
    for number in 10.. {
        let step = rig.state.step_snapshot(1).expect("digest matches");
        loader.push(&step.data).expect("valid input");
        if step.done {
            break;
        }
        if number % 2 == 0 {
            finish(&mut rig, &id(number));
        }
    }
    assert_eq!(loader.finish().expect("valid snapshot").digest(), digest);
}

#[test]
fn history_row_decides_a_resend_unless_it_may_be_outdated() {
    let mut rig = raised(at_level_1(0));
    let row = finish(&mut rig, "a");
    let now = rig.state.dedup_position();
    rig.advance(4_200);
    let later = rig.state.dedup_position();
    let task = NewTask {
        id: "a".into(),
        name: "".into(),
        payload: Bytes::from_static(b"payload"),
        priority: 5,
        schedule: Schedule::Now,
        profile: profile(3),
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        trace: Default::default(),
    };
    let stored =
        StoredId { epoch: now.epoch, through: now.stored, lost_through: 0, row: Some(row.clone()) };
    let refused = |why| ResendVerdict::Answer(Err(why));

    let ResendVerdict::Answer(Ok(accepted)) = stored.decide(&task, true, now) else {
        panic!("a repeat")
    };
    assert_eq!((accepted.new, accepted.serial), (false, row.view.serial));
    assert_eq!(stored.decide(&task, true, later), ResendVerdict::Absent, "the id is free again");

    let other = NewTask { priority: 6, ..task.clone() };
    assert_eq!(stored.decide(&other, true, now), refused(Rejection::IdConflict { id: "a".into() }));
    let mut edited = row.clone();
    edited.view.revision = 2;
    let edited = StoredId { row: Some(edited), ..stored };
    assert_eq!(edited.decide(&other, true, now), refused(Rejection::Forgotten));
    let deleted = StoredId { row: Some(TaskRow { deleted: true, ..row }), ..stored };
    assert_eq!(deleted.decide(&task, true, now), refused(Rejection::Deleted { id: "a".into() }));
    assert_eq!(deleted.decide(&other, true, now), refused(Rejection::Forgotten));

    for unmarked in [&task, &other] {
        assert_eq!(deleted.decide(unmarked, false, now), ResendVerdict::Absent, "the id is free");
    }

    let absent = StoredId { row: None, ..stored };
    assert_eq!(absent.decide(&task, true, now), ResendVerdict::Absent);
    for id in [&stored, &absent] {
        let in_gap = StoredId { lost_through: now.stored, ..id.clone() };
        assert_eq!(in_gap.decide(&task, true, now), refused(Rejection::Forgotten));
        assert_eq!(in_gap.decide(&task, true, later), ResendVerdict::Absent, "the gap is too old");
        let behind = StoredId { through: now.stored - 1, ..id.clone() };
        assert_eq!(behind.decide(&task, true, now), ResendVerdict::Unavailable);
        let replaced = StoredId { epoch: now.epoch + 1, ..id.clone() };
        assert_eq!(replaced.decide(&task, true, now), ResendVerdict::Unavailable);
    }
}

fn set_strict(rig: &mut StateFixture, names: &[&str]) {
    let quotas = QuotasDraft { strict_dedup: names.into(), ..QuotasDraft::default() };
    let reset = Vec::from_iter(names.is_empty().then(|| "strict_dedup".into()));
    let update = SettingsDraft { quotas, reset: &reset, ..SettingsDraft::default() }.check();
    assert_eq!(rig.one(Command::Settings(Box::new(update.expect("valid")))), Applied::Done);
}

fn unmarked(rig: &mut StateFixture, id: &str, absent_as_of: Option<u64>) -> Applied {
    rig.one(Command::Create(Create { absent_as_of, ..create(id) }))
}

#[test]
fn strict_dedup_checks_unmarked_submits_only_in_its_namespaces() {
    let mut rig = raised(at_level_1(0));
    set_strict(&mut rig, &["shop", "quiet"]);
    for id in ["shop/a", "shop2/a", "plain"] {
        finish(&mut rig, id);
    }
    rig.restart();
    assert_eq!(unmarked(&mut rig, "shop/a", None), EVICTED);
    created(unmarked(&mut rig, "shop2/a", None));
    created(unmarked(&mut rig, "quiet/new", None));
    let as_of = Some(rig.state.dedup_position().as_of);
    let target = created(unmarked(&mut rig, "shop/new", as_of));
    rig.one(Command::Delete { target, cancel: true });
    created(unmarked(&mut rig, "shop/new", None));

    set_strict(&mut rig, &["*"]);
    assert_eq!(unmarked(&mut rig, "plain", None), EVICTED);
    set_strict(&mut rig, &[]);
    created(unmarked(&mut rig, "shop/a", None));
}

#[test]
fn early_evictions_are_reported_until_they_expire_or_are_checked() {
    let mut rig = raised(at_level_1(1));
    finish(&mut rig, "shop/a");
    assert!(!rig.state.forgets_ids_early());
    finish(&mut rig, "shop/b");
    for (strict, forgets) in [("shop", false), ("*", false), ("bank", true)] {
        set_strict(&mut rig, &[strict]);
        assert_eq!(rig.state.forgets_ids_early(), forgets, "{strict}");
    }
    rig.advance(3_600);
    assert!(!rig.state.forgets_ids_early());
}

#[test]
fn operation_keys_are_evicted_only_by_other_operation_keys() {
    let mut rig = raised(at_level_1(6));
    set_strict(&mut rig, &["*"]);
    let cancel = |rig: &mut StateFixture, request: &str, is_resend| {
        let id = format!("{request}-{is_resend}");
        let target = created(unmarked(rig, &id, Some(u64::MAX)));
        let key = Some(RequestId { request, content: 1, is_resend });
        rig.one(Command::Cancel { target, key })
    };
    assert_eq!(cancel(&mut rig, "shop/arrived", false), Applied::Done);
    for number in 0..20 {
        let id = format!("shop/{number}");
        rig.one(Command::Claim { request: &id, content: 1 });
        created(unmarked(&mut rig, &id, Some(u64::MAX)));
        archive(&mut rig, &id);
    }
    rig.restart();
    assert_eq!(resend(&mut rig, "shop/0", None), EVICTED);
    assert_eq!(cancel(&mut rig, "shop/arrived", true), REPEATED);
    assert_eq!(cancel(&mut rig, "shop/lost", true), Applied::Done);
    assert!(!rig.state.forgets_ids_early());

    for number in 0..6 {
        cancel(&mut rig, &format!("shop/key{number}"), false);
    }
    assert_eq!(cancel(&mut rig, "shop/also-lost", true), FORGOTTEN);
    assert!(rig.state.forgets_ids_early());
}

#[test]
fn delayed_first_try_is_checked_after_its_resend_was_evicted() {
    let mut rig = at_level_1(2).at_level(LEVEL_3);
    // The records of resends do not count toward the table's capacity.
    for id in ["late", "b", "c", "d", "e"] {
        let as_of = rig.state.dedup_position().as_of;
        created(resend(&mut rig, id, Some(as_of)));
        archive(&mut rig, id);
    }
    rig.restart();
    assert_eq!(rig.state.finished_task("late"), None);
    assert_eq!(rig.one(Command::Create(create("late"))), EVICTED);
    rig.submit("new");
    rig.advance(3_600);
    assert_eq!(rig.state.ids.dedup_len(), 0);
}

#[test]
fn delayed_first_try_of_an_operation_does_not_execute_again() {
    let mut rig = at_level_1(8).at_level(LEVEL_3);
    let mut cancel = |id: &str, request: &str, is_resend| {
        let target = rig.submit(id);
        rig.one(Command::Cancel { target, key: Some(RequestId { request, content: 1, is_resend }) })
    };
    assert_eq!(cancel("a", "late", true), Applied::Done);
    for number in 0..20 {
        assert_eq!(cancel(&format!("t{number}"), &format!("k{number}"), false), Applied::Done);
    }
    assert_eq!(cancel("b", "late", false), FORGOTTEN);
}

fn generated(id: &str) -> Command<'_> {
    Command::Create(Create { is_id_generated: true, ..create(id) })
}

fn finish_generated(rig: &mut StateFixture, id: &str) {
    created(rig.one(generated(id)));
    rig.restart();
    archive(rig, id);
}

#[test]
fn generated_ids_are_evicted_before_chosen_ones() {
    let mut rig = at_level_1(8).at_level(LEVEL_5);
    let chosen = ["a", "b", "c", "d", "e", "shop/f"];
    chosen.into_iter().for_each(|id| _ = finish(&mut rig, id));
    (0..20).for_each(|number| finish_generated(&mut rig, &format!("g{number}")));
    rig.restart();
    for id in chosen {
        assert_eq!(unmarked(&mut rig, id, None), REPEATED, "{id}");
    }
    assert!(!rig.state.checks_chosen_ids() && !rig.state.forgets_ids_early());
    created(unmarked(&mut rig, "new", None));
    assert_eq!(resend(&mut rig, "g19", None), REPEATED);
    assert_eq!(resend(&mut rig, "g0", None), EVICTED);
}

#[test]
fn evicted_chosen_id_needs_history_only_in_its_namespace_and_window() {
    let mut rig = at_level_1(1).at_level(LEVEL_4);
    finish(&mut rig, "a");
    finish(&mut rig, "b");
    assert_eq!(rig.one(generated("g")), Applied::Refused(Refusal::Malformed));
    created(unmarked(&mut rig, "at-level-4", None));

    let mut rig = rig.at_level(LEVEL_5);
    rig.restart();
    assert_eq!(unmarked(&mut rig, "a", None), EVICTED);
    created(rig.one(generated("g")));
    created(unmarked(&mut rig, "shop/new", None));
    // Evictions of generated ids do not outdate what history has shown.
    let as_of = Some(rig.state.dedup_position().as_of);
    archive(&mut rig, "g");
    created(unmarked(&mut rig, "new", as_of));
    rig.advance(3_600);
    created(unmarked(&mut rig, "a", None));
}

#[test]
fn deleted_generated_id_does_not_outlast_the_chosen_task_that_took_it() {
    let mut rig = at_level_1(40).at_level(LEVEL_5);
    let target = created(rig.one(generated("taken")));
    rig.one(Command::Delete { target, cancel: true });
    finish(&mut rig, "taken");
    (0..40).for_each(|number| _ = finish_checked(&mut rig, &format!("c{number}")));
    assert_eq!(unmarked(&mut rig, "taken", None), EVICTED);
}

fn finish_checked(rig: &mut StateFixture, id: &str) -> TaskRow {
    created(unmarked(rig, id, Some(u64::MAX)));
    archive(rig, id)
}
