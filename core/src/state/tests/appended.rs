//! Tests of what level 2 records to explain waits: wait entries, `ready_at` and audit entries.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::levels::{announce, raise};
use super::{StateFixture, WORKER, close, create, created, edit, profile, recurring, trigger};
use crate::id::{NodeId, RecordRef};
use crate::member::FeatureLevels;
use crate::spec::{AttemptOutcome, Overlap, Profile, WorkerRequirements};
use crate::state::outbox::HistoryBatch;
use crate::state::view::WaitCode;
use crate::state::{
    Applied, ArchivedTaskRef, Close, Command, Create, LineReason, Refusal, SlotHolder, Start,
    WaitEntry, WaitEvent, line_name,
};
use crate::time::Timestamp;

fn at_level_2() -> StateFixture {
    let mut rig = StateFixture::new();
    rig.one(announce(1, FeatureLevels::SUPPORTED));
    assert_eq!(rig.one(raise(&[1])), Applied::Done);
    rig
}

fn batch(rig: &StateFixture) -> HistoryBatch {
    rig.state.history_batch(rig.state.stored(), 100).expect("there are changes")
}

fn schedule(overlap: Overlap) -> Create<'static> {
    Create { start: recurring(overlap, Some(Timestamp::from_seconds(90_000))), ..create("r") }
}

fn actions(rig: &StateFixture) -> Vec<[&str; 3]> {
    let entries = rig.state.audit_entries_after(0);
    entries.map(|(_, it)| [&*it.by, it.action.name(), &*it.target]).collect()
}

fn line_entry(second: i64, code: WaitCode, holders: usize) -> WaitEntry {
    let holders = alloc::vec![SlotHolder { task: "a".into(), slots: 2 }; holders];
    let reason = Some(LineReason { used: 8, limit: 8, holders, ..LineReason::new(code) });
    let event = WaitEvent::Line { line: "default:exec".into(), reason };
    WaitEntry { at: Timestamp::from_seconds(second), event }
}

#[test]
fn wait_entries_survive_a_snapshot_until_history_has_them() {
    let mut rig = at_level_2();
    let last_active_at = Timestamp::from_seconds(900);
    let event = WaitEvent::Leader {
        node: NodeId(2),
        overdue_since: Some(last_active_at),
        last_active_at,
        is_stall: false,
    };
    let entries = [WaitEntry { at: rig.at, event }, line_entry(999, WaitCode::NoFreeSlot, 3)];
    rig.run(&entries.clone().map(|entry| Command::Observe(entry.into())));
    let (digest, bytes) = (rig.state.digest(), rig.state.outbox_bytes());
    rig.restart();
    assert_eq!((rig.state.digest(), rig.state.outbox_bytes()), (digest, bytes));
    assert_eq!(Vec::from_iter(batch(&rig).waits.into_iter().map(|row| row.entry)), entries);
    rig.store_all();
    assert_eq!((rig.state.appended.entries().len(), rig.state.outbox_bytes()), (0, 0));
}

#[test]
fn invalid_wait_entries_are_refused_and_future_ones_are_dated_now() {
    let observe =
        |second, code, holders| Command::Observe(line_entry(second, code, holders).into());
    let refused = Applied::Refused(Refusal::Malformed);
    assert_eq!(StateFixture::new().one(observe(1, WaitCode::NoFreeSlot, 0)), refused, "level 1");
    let mut rig = at_level_2();
    assert_eq!(rig.one(observe(1, WaitCode::Backoff, 0)), refused);
    assert_eq!(rig.one(observe(1, WaitCode::NoFreeSlot, 4)), refused);
    assert_eq!(rig.one(observe(5_000, WaitCode::NoFreeSlot, 0)), Applied::Done);
    assert_eq!(batch(&rig).waits[0].entry.at, rig.at);
}

#[test]
fn entry_of_a_late_leader_needs_level_4_and_survives_a_snapshot() {
    let (at, event) = (Timestamp::from_seconds(999), WaitEvent::Overdue { is_behind: true });
    let entry = WaitEntry { at, event };
    let observe = || Command::Observe(entry.clone().into());
    let mut old = StateFixture::new().at_level(crate::member::LEVEL_3);
    assert_eq!(old.one(observe()), Applied::Refused(Refusal::Malformed));
    let mut rig = StateFixture::new().at_level(crate::member::LEVEL_4);
    assert_eq!(rig.one(observe()), Applied::Done);
    rig.restart();
    assert_eq!(batch(&rig).waits[0].entry, entry);
}

/// The history database stores these names.
#[test]
fn line_names_are_stable_and_distinct() {
    let none = WorkerRequirements::default();
    let gpu = WorkerRequirements { require: ["gpu=1".into()].into(), ..none.clone() };
    assert_eq!(&*line_name("reports", "exec", &none), "reports:exec");
    assert_eq!(&*line_name("reports", "exec", &gpu), "reports:exec#de4a6cdf77133bc8");
    assert_ne!(line_name("a:b", "c", &none), line_name("a", "b:c", &none));
}

/// The `ready_at` of a prompt attempt, of its retry, and of one that starts late without queuing.
fn ready_times(mut rig: StateFixture) -> Vec<Option<Timestamp>> {
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Failed);
    rig.advance(10);
    rig.advance(5);
    rig.start(task, 2);
    let start = Start::At(Timestamp::from_seconds(900));
    rig.one(Command::Create(Create { start, open: Some(WORKER), ..create("b") }));
    rig.restart();
    batch(&rig).attempts.iter().map(|row| row.view.ready_at).collect()
}

#[test]
fn only_late_attempts_at_level_2_record_when_their_run_was_queued() {
    let second = |second| Some(Timestamp::from_seconds(second));
    assert_eq!(ready_times(at_level_2()), [None, second(1_010), second(1_015)]);
    assert_eq!(ready_times(StateFixture::new()), [None; 3]);
}

fn act_on(rig: &mut StateFixture, target: RecordRef) {
    let answers = rig.run(&[
        Command::Pause { target, note: "" },
        Command::Resume { target, resume_point: None },
        trigger(target, None),
        Command::Cancel { target, key: None },
        Command::Delete { target, cancel: true },
    ]);
    assert!(!answers.iter().any(|it| matches!(it, Applied::Refused(_))), "{answers:?}");
}

#[test]
fn without_a_caller_one_off_tasks_are_audited_only_when_their_wait_changes() {
    let mut rig = at_level_2();
    let start = Start::At(Timestamp::from_seconds(90_000));
    let task = created(rig.one(Command::Create(Create { start, ..create("a") })));
    act_on(&mut rig, task);
    assert_eq!(actions(&rig), [["-", "pause", "a"], ["-", "resume", "a"], ["-", "trigger", "a"]]);
}

#[test]
fn without_a_caller_schedules_are_audited_from_level_2() {
    let all = ["submit", "pause", "resume", "trigger", "cancel", "delete"].map(|it| ["-", it, "r"]);
    for (mut rig, expected) in [(StateFixture::new(), &all[..0]), (at_level_2(), &all)] {
        let task = created(rig.one(Command::Create(schedule(Overlap::Skip))));
        rig.one(Command::Create(schedule(Overlap::Skip)));
        act_on(&mut rig, task);
        assert_eq!(actions(&rig), expected);
    }
}

#[test]
fn automatic_pause_is_audited() {
    let mut rig = at_level_2();
    let mut spec = schedule(Overlap::Skip);
    if let Start::Recurring { recurrence, .. } = &mut spec.start {
        recurrence.details.pause_after_failures = Some(1);
    }
    let task = created(rig.one(Command::Create(spec)));
    let Applied::Fired { opened: Some(token), .. } = rig.one(trigger(task, Some(WORKER))) else {
        panic!("it runs")
    };
    rig.one(Command::Close(Close { retryable: false, ..close(token, AttemptOutcome::Failed) }));
    assert_eq!(actions(&rig)[2..], [["-", "pause", "r"]]);
    assert_eq!(*batch(&rig).audit_entries[2].entry.detail, *crate::stored_text::failures_note(1));
}

#[test]
fn update_and_delete_record_the_fields_of_a_schedule() {
    let mut rig = at_level_2();
    let task = created(rig.one(Command::Create(schedule(Overlap::Skip))));
    let moved = Profile { queue: "mail".into(), ..profile(3) };
    for _second_edit_changes_nothing in 0..2 {
        rig.run_with(&moved, &[Command::Update(edit(&rig, task, schedule(Overlap::Allow)).into())]);
    }
    rig.restart();
    let sides = |rig: &StateFixture| -> Vec<_> {
        let entries =
            batch(rig).audit_entries.into_iter().map(|row| [row.entry.before, row.entry.after]);
        entries
            .map(|sides| {
                sides.map(|it| it.map(|it| (it.revision, it.queue, it.recurrence.overlap)))
            })
            .collect()
    };
    let (old, new) = ((1, "default".into(), Overlap::Skip), (2, "mail".into(), Overlap::Allow));
    assert_eq!(sides(&rig), [[None, None], [Some(old), Some(new.clone())], [None, None]]);

    rig.one(Command::Cancel { target: task, key: None });
    let row = rig.state.task_view(task).expect("it is in memory");
    rig.store_all();
    let archived = Box::new(ArchivedTaskRef::of(&row, rig.state.next_dedup_number()));
    rig.run_with(&moved, &[Command::DeleteArchived { archived, cancel: false }]);
    assert_eq!(sides(&rig), [[Some(new), None]]);
}
