//! Tests of the wait entries that a leader writes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::line::WatchedLine;
use crate::frame::{Hello, WorkerFrame};
use crate::id::{InstanceId, SessionId};
use crate::leader::fixture::{LeaderFixture, WORKER};
use crate::leader::tests::{at, create};
use crate::limits;
use crate::machine::Outbox;
use crate::member::{LEVEL_1, LEVEL_2};
use crate::state::view::WaitCode;
use crate::state::{
    Applied, ClassId, Command, Create, LimitsPatch, LineReason, Patch, Start, WaitEvent,
};
use crate::time::Timestamp;

fn second(time: Timestamp) -> u64 {
    time.since(at(0).wall).as_secs()
}

/// Lets the leader plan once a second, up to and including second `last`.
fn run_until(rig: &mut LeaderFixture, last: u64) {
    for now in second(rig.now.wall)..=last {
        rig.now = at(now);
        rig.turn();
    }
}

/// The wait entries so far, as text.
fn entries(rig: &LeaderFixture) -> Vec<String> {
    let rows = rig.state.history_batch(0, 10_000).into_iter().flat_map(|batch| batch.waits);
    let text = |event| match event {
        WaitEvent::Leader { overdue_since, is_stall, .. } => {
            format!("{} {:?}", if is_stall { "stall" } else { "leader" }, overdue_since.map(second))
        }
        WaitEvent::Line { line, reason: None } => format!("{line} ends"),
        WaitEvent::Line { line, reason: Some(it) } => {
            let holders = it.holders.iter().map(|it| format!(" {}={}", it.task, it.slots));
            format!("{line} {:?} {}/{}{}", it.code, it.used, it.limit, holders.collect::<String>())
        }
    };
    rows.map(|row| format!("{} {}", second(row.entry.at), text(row.entry.event))).collect()
}

fn connect(rig: &mut LeaderFixture, slots: u32) {
    let hello = Hello {
        name: "w2".into(),
        instance: InstanceId(2),
        slots,
        kinds: ["exec".into()].into(),
        queues: Vec::new(),
        labels: Vec::new(),
        tokens: Vec::new(),
        draining: false,
        lease: limits::LEASE_TTL,
    };
    let frame = WorkerFrame::Hello(hello);
    rig.leader.on_confirmed_frame(rig.now, SessionId(2), frame, &rig.state, &mut Outbox::new());
}

#[test]
fn line_is_recorded_when_its_reason_changes_and_when_it_empties() {
    let mut rig = LeaderFixture::at_level(LEVEL_2);
    let answers = ["a", "b", "c"].map(|id| rig.apply(&Command::Create(create(id, None))));
    run_until(&mut rig, 5);
    connect(&mut rig, 2);
    run_until(&mut rig, 8);
    let Applied::Created { task: target, .. } = answers[2] else { panic!("{answers:?}") };
    rig.apply(&Command::Cancel { target, key: None });
    run_until(&mut rig, 11);
    let expected = [
        "0 leader None",
        "0 default:exec NoWorkerForType 0/0",
        "6 default:exec NoFreeSlot 2/2 a=1 b=1",
        "9 default:exec ends",
    ];
    assert_eq!(entries(&rig), expected);
}

#[test]
fn holders_are_renewed_only_after_they_have_changed() {
    let mut rig = LeaderFixture::at_level(LEVEL_2);
    let limit = |max| {
        let new = LimitsPatch { concurrency: Patch::Set(max), ..LimitsPatch::default() };
        Command::Limit { queue: "default", new }
    };
    rig.apply(&limit(1));
    rig.apply(&Command::Create(create("a", Some(WORKER))));
    rig.apply(&Command::Create(create("waits", None)));
    run_until(&mut rig, 400);
    rig.apply(&limit(2));
    rig.apply(&Command::Create(create("b", Some(WORKER))));
    run_until(&mut rig, 1_000);
    let expected = ["0 default:exec QueueLimit 1/1 a=1", "601 default:exec QueueLimit 2/2 a=1 b=1"];
    assert_eq!(entries(&rig)[1..], expected);
}

#[test]
fn nothing_is_written_at_level_1_or_while_idle() {
    let mut old = LeaderFixture::at_level(LEVEL_1);
    old.apply(&Command::Create(create("a", None)));
    for (mut rig, takeovers) in [(old, 0), (LeaderFixture::at_level(LEVEL_2), 1)] {
        rig.turn();
        let index = rig.state.applied_index();
        run_until(&mut rig, 20);
        assert_eq!((rig.state.applied_index(), entries(&rig).len()), (index, takeovers));
    }
}

#[test]
fn leader_records_since_when_work_is_overdue() {
    let mut rig = LeaderFixture::at_level(LEVEL_2);
    for (id, due) in [("a", 50), ("b", 150)] {
        rig.apply(&Command::Create(Create { start: Start::At(at(due).wall), ..create(id, None) }));
    }
    rig.turn();
    // Nothing is overdue, so this pause is no stall.
    rig.now = at(30);
    rig.turn();
    rig.now = at(100);
    rig.elect();
    run_until(&mut rig, 110);
    rig.now = at(200);
    run_until(&mut rig, 210);
    let expected = [
        "0 leader None",
        "100 leader Some(50)",
        "101 default:exec NoWorkerForType 0/0",
        "200 stall Some(150)",
        "200 default:exec NoWorkerForType 0/0",
    ];
    assert_eq!(entries(&rig), expected);
}

#[test]
fn many_lines_are_recorded_in_rotation_at_100_per_second() {
    let mut rig = LeaderFixture::at_level(LEVEL_2);
    for number in 0..1_250 {
        rig.profile.queue = format!("q{number}").into();
        rig.apply(&Command::Create(create(&format!("t{number}"), None)));
    }
    let counts = (0..16).map(|now| {
        run_until(&mut rig, now);
        entries(&rig).len() - 1
    });
    assert_eq!(Vec::from_iter(counts), Vec::from_iter((0..16).map(|now| (now * 100).min(1_250))));
}

#[test]
fn single_samples_start_no_reason_but_two_of_them_end_one() {
    use WaitCode::{KeyLimit as C, NoFreeSlot as A, QueueLimit as B};
    let mut line = WatchedLine::new((ClassId(0), None), at(0).wall);
    let mut recorded = Vec::new();
    for (now, code) in (0..).zip([A, B, A, A, B, A, B, C, C]) {
        line.sample(at(now).wall, Some(LineReason::new(code)));
        if let Some((since, code)) = line.due() {
            recorded.push((second(since), code));
            line.set_recorded(at(now).wall, code.map(LineReason::new));
        }
    }
    assert_eq!(recorded, [(2, Some(A)), (6, None), (7, Some(C))]);
}
