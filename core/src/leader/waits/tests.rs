//! Tests of the wait entries that a leader writes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::api::Reply;
use crate::frame::{Hello, WorkerFrame};
use crate::id::{InstanceId, SessionId, Token};
use crate::leader::fixture::{LeaderFixture, WORKER};
use crate::leader::tests::{at, create};
use crate::limits;
use crate::machine::Outbox;
use crate::spec::{AttemptOutcome, Conditions, WorkerRequirements};
use crate::state::{
    Applied, Close, Command, Create, LimitsPatch, LineDetail, Patch, Start, WaitEvent,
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

/// The wait entries so far, without the one with which each leader says that it is on time.
fn entries(rig: &LeaderFixture) -> Vec<String> {
    all_entries(rig).into_iter().filter(|it| !it.ends_with("on time")).collect()
}

/// The wait entries so far, as text.
fn all_entries(rig: &LeaderFixture) -> Vec<String> {
    let rows = rig.state.history_batch(0, 10_000).into_iter().flat_map(|batch| batch.waits);
    let text = |event| match event {
        WaitEvent::Leader { overdue_since, is_stall, .. } => {
            format!("{} {:?}", if is_stall { "stall" } else { "leader" }, overdue_since.map(second))
        }
        WaitEvent::Overdue { is_behind } => if is_behind { "overdue" } else { "on time" }.into(),
        WaitEvent::Line { line, reason: None } => format!("{line} ends"),
        WaitEvent::Line { line, reason: Some(it) } => {
            let holders = it.holders.iter().map(|it| format!(" {}={}", it.task, it.slots));
            let LineDetail { silent, reserved_for, priority } = it.detail.unwrap_or_default();
            let more = (holders.chain(silent.iter().map(|name| format!(" silent {name}"))))
                .chain(reserved_for.map(|task| format!(" for {task}")))
                .chain((priority > 0).then(|| format!(" behind {priority}")));
            format!("{line} {:?} {}/{}{}", it.code, it.used, it.limit, more.collect::<String>())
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
        durable: false,
        app: "".into(),
        urls: None,
    };
    let frame = WorkerFrame::Hello(hello);
    rig.leader.on_confirmed_frame(rig.now, SessionId(2), frame, &rig.state, &mut Outbox::new());
}

fn limit(rig: &mut LeaderFixture, max: u32) {
    let new = LimitsPatch { concurrency: Patch::Set(max), ..LimitsPatch::default() };
    rig.apply(&Command::Limit { queue: "default", new });
}

/// Creates a task, and returns its attempt if `worker` starts one.
fn submit(rig: &mut LeaderFixture, id: &str, worker: Option<InstanceId>) -> Option<Token> {
    rig.apply(&Command::Create(create(id, worker)));
    rig.state.open_attempts().find(|it| rig.state.id_of(it.target) == Some(id)).map(|it| it.token)
}

fn finish(rig: &mut LeaderFixture, token: Option<Token>) {
    let open = token.and_then(|token| rig.state.open_attempt(token)).expect("it runs");
    rig.apply(&Command::Close(Close {
        slot: open.target.slot,
        token: open.token,
        outcome: AttemptOutcome::Succeeded,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: false,
        output: &[],
        error: "",
        tail: &[],
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    }));
}

/// The summary and the advice of the only trouble.
fn trouble(rig: &LeaderFixture) -> String {
    match rig.leader.troubles(rig.now, &rig.state, &rig.failures) {
        Reply::Troubles { troubles, .. } if troubles.len() == 1 => {
            format!("{}; {}", troubles[0].summary, troubles[0].advice)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn line_is_recorded_when_its_reason_changes_and_when_it_empties() {
    let mut rig = LeaderFixture::new();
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
        "5 default:exec ends",
        "6 default:exec NoFreeSlot 2/2 a=1 b=1",
        "8 default:exec ends",
    ];
    assert_eq!(entries(&rig), expected);
}

#[test]
fn holders_and_limits_are_recorded_only_for_the_time_in_which_they_held() {
    let mut rig = LeaderFixture::new();
    limit(&mut rig, 1);
    let a = submit(&mut rig, "a", Some(WORKER));
    submit(&mut rig, "waits", None);
    run_until(&mut rig, 4);
    rig.now = at(5);
    finish(&mut rig, a);
    submit(&mut rig, "b", Some(WORKER));
    run_until(&mut rig, 20);
    rig.now = at(21);
    limit(&mut rig, 2);
    submit(&mut rig, "c", Some(WORKER));
    run_until(&mut rig, 400);
    let expected = [
        "0 default:exec QueueLimit 1/1 a=1",
        "4 default:exec QueueLimit 1/1",
        "5 default:exec QueueLimit 1/1 b=1",
        "20 default:exec QueueLimit 0/0 b=1",
        "21 default:exec QueueLimit 2/2 b=1 c=1",
    ];
    assert_eq!(entries(&rig)[1..], expected);
}

#[test]
fn holders_that_keep_changing_are_rationed() {
    let mut rig = LeaderFixture::new();
    limit(&mut rig, 1);
    submit(&mut rig, "waits", None);
    for number in 1..=200 {
        let token = submit(&mut rig, &format!("t{number}"), Some(WORKER));
        run_until(&mut rig, 3 * number - 1);
        rig.now = at(3 * number);
        finish(&mut rig, token);
    }
    let entries = entries(&rig);
    assert!(entries.len() < 50, "{entries:?}");
    assert!(entries.last().is_some_and(|it| it.ends_with("QueueLimit 1/1")), "{entries:?}");
}

#[test]
fn silent_and_lost_workers_are_named_and_their_slots_are_not_counted() {
    let mut rig = LeaderFixture::new();
    connect(&mut rig, 2);
    run_until(&mut rig, 10);
    submit(&mut rig, "a", None);
    run_until(&mut rig, 25);
    assert!(trouble(&rig).contains("worker w2 is not responding"), "{}", trouble(&rig));
    rig.leader.workers.sessions_mut().disconnect(SessionId(2));
    run_until(&mut rig, 30);
    assert_eq!(entries(&rig)[1..], ["11 default:exec NoWorkerForType 0/0 silent w2"]);
}

#[test]
fn reserved_slots_and_higher_priorities_are_recorded() {
    let mut rig = LeaderFixture::new();
    connect(&mut rig, 4);
    submit(&mut rig, "a", None);
    rig.turn();
    let needs = WorkerRequirements { extra_slots: 3, ..WorkerRequirements::default() };
    rig.profile.conditions = Some(Conditions { needs, ..Conditions::default() }.into());
    rig.apply(&Command::Create(Create { priority: 9, ..create("large", None) }));
    rig.profile.conditions = None;
    submit(&mut rig, "small", None);
    run_until(&mut rig, 4);
    assert_eq!(entries(&rig)[1], "1 default:exec NoFreeSlot 1/4 a=1 for large behind 9");
}

#[test]
fn holder_of_a_concurrency_key_is_recorded() {
    let mut rig = LeaderFixture::new();
    rig.profile.key = "customer".into();
    connect(&mut rig, 2);
    submit(&mut rig, "a", None);
    submit(&mut rig, "b", None);
    run_until(&mut rig, 4);
    let held = entries(&rig).into_iter().filter(|it| it.ends_with("KeyLimit 0/0 a=1"));
    assert_eq!(held.count(), 1, "{:?}", entries(&rig));
}

#[test]
fn first_task_of_an_ordered_key_is_recorded() {
    let mut rig = LeaderFixture::new();
    rig.profile.key = "customer".into();
    let new = LimitsPatch { ordered: Some(true), ..LimitsPatch::default() };
    rig.apply(&Command::Limit { queue: "default", new });
    submit(&mut rig, "a", None);
    submit(&mut rig, "b", None);
    run_until(&mut rig, 4);
    let first = entries(&rig).into_iter().filter(|it| it.ends_with("KeyLimit 0/0 for a"));
    assert_eq!(first.count(), 1, "{:?}", entries(&rig));
}

#[test]
fn leader_that_has_not_sampled_for_seconds_ends_all_reasons() {
    let mut rig = LeaderFixture::new();
    submit(&mut rig, "a", None);
    run_until(&mut rig, 5);
    rig.now = at(60);
    run_until(&mut rig, 61);
    assert_eq!(entries(&rig)[2..], ["60 stall None", "60 default:exec NoWorkerForType 0/0"]);
}

#[test]
fn queue_limit_is_the_trouble_also_between_two_attempts() {
    for slots in [2, 8] {
        let mut rig = LeaderFixture::new();
        limit(&mut rig, 1);
        for id in ["a", "b", "c"] {
            submit(&mut rig, id, None);
        }
        rig.now = at(20);
        connect(&mut rig, slots);
        rig.turn();
        let mut troubles = Vec::from([trouble(&rig)]);
        let token = rig.state.open_attempts().next().map(|it| it.token);
        finish(&mut rig, token);
        troubles.push(trouble(&rig));
        // The next start is in flight.
        rig.leader.plan(rig.now, &rig.state, &mut Vec::new(), &mut Outbox::new());
        troubles.push(trouble(&rig));
        for text in troubles {
            assert!(text.contains("concurrency limit of 1") && !text.contains("workers"), "{text}");
        }
    }
}

#[test]
fn nothing_is_written_while_idle() {
    let mut rig = LeaderFixture::new();
    rig.turn();
    let index = rig.state.applied_index();
    run_until(&mut rig, 20);
    assert_eq!((rig.state.applied_index(), entries(&rig).len()), (index, 1));
}

#[test]
fn leader_records_itself_again_in_a_new_database() {
    let mut rig = LeaderFixture::new();
    for (now, epoch) in [(0, 1), (1, 1), (2, 2), (3, 2)] {
        run_until(&mut rig, now);
        rig.apply(&Command::HistoryStored { epoch, through: 0 });
    }
    run_until(&mut rig, 5);
    assert_eq!(entries(&rig), ["0 leader None", "2 leader None"]);
}

/// The entries of a leader whose timers are due at second 5. It plans at `times`, in milliseconds.
fn entries_with_timers(times: &[u64]) -> Vec<String> {
    let mut rig = LeaderFixture::new();
    rig.apply(&Command::Create(Create { start: Start::At(at(5).wall), ..create("a", None) }));
    run_until(&mut rig, 4);
    for millis in times {
        let passed = core::time::Duration::from_millis(*millis);
        rig.now = crate::time::Now { mono: at(0).mono + passed, wall: at(0).wall + passed };
        rig.turn();
    }
    all_entries(&rig).into_iter().filter(|it| !it.contains("default:exec")).collect()
}

#[test]
fn leader_records_that_it_is_behind() {
    assert_eq!(entries_with_timers(&[5_999]), ["0 leader None", "0 on time"]);
    assert_eq!(
        entries_with_timers(&[6_000]),
        ["0 leader None", "0 on time", "5 overdue", "6 on time"]
    );
    // The entry of a stall ends the period.
    let expected = ["0 leader None", "0 on time", "5 overdue", "20 stall Some(5)"];
    assert_eq!(entries_with_timers(&[20_000, 21_000]), expected);
}

#[test]
fn burst_of_due_times_is_one_overdue_period() {
    let mut rig = LeaderFixture::new();
    let timers = 5 * limits::ROWS_PER_COMMAND_MAX;
    for id in (0..timers).map(|it| format!("t{it}")) {
        rig.apply(&Command::Create(Create { start: Start::At(at(5).wall), ..create(&id, None) }));
    }
    run_until(&mut rig, 4);
    // One entry is committed each second.
    for now in 5..15 {
        rig.now = at(now);
        rig.step();
    }
    let all = all_entries(&rig).into_iter().filter(|it| !it.contains("default:exec"));
    assert_eq!(Vec::from_iter(all), ["0 leader None", "0 on time", "5 overdue", "10 on time"]);
}

#[test]
fn due_time_in_the_past_does_not_make_the_leader_late() {
    let mut rig = LeaderFixture::new();
    run_until(&mut rig, 30);
    rig.apply(&Command::Create(Create { start: Start::At(at(5).wall), ..create("a", None) }));
    rig.turn();
    assert_eq!(all_entries(&rig), ["0 leader None", "0 on time"]);
}

#[test]
fn leader_records_since_when_work_is_overdue() {
    let mut rig = LeaderFixture::new();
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
        "150 overdue",
        "200 stall Some(150)",
        "200 default:exec NoWorkerForType 0/0",
    ];
    assert_eq!(entries(&rig), expected);
}

#[test]
fn at_most_1000_lines_are_recorded_at_100_per_second() {
    let mut rig = LeaderFixture::new();
    for number in 0..1_050 {
        rig.profile.queue = format!("q{number}").into();
        rig.apply(&Command::Create(create(&format!("t{number}"), None)));
    }
    let counts = (0..16).map(|now| {
        run_until(&mut rig, now);
        entries(&rig).len() - 1
    });
    assert_eq!(Vec::from_iter(counts), Vec::from_iter((0..16).map(|now| (now * 100).min(1_000))));
}
