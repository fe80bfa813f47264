//! Tests of what replay compares and what its trace reveals.

use alloc::string::String;

use dtask_core::grant::{Role, TokenGrant};
use dtask_core::id::{InstanceId, RecordRef, Slot, Token};
use dtask_core::member::FeatureLevels;
use dtask_core::spec::{AttemptOutcome, SettingsUpdate};
use dtask_core::state::{
    Close, ClusterFault, FaultKind, Fire, PrincipalRef, RequestId, Rerun, Update,
};

use super::*;
use crate::replay::Finding;

/// 02:30 in Paris on the first and second day of 2026.
const FIRST: Timestamp = Timestamp::from_seconds(EPOCH + 5_400);
const SECOND: Timestamp = Timestamp::from_seconds(EPOCH + 5_400 + 86_400);
const HOUR: i64 = 3_600_000_000;

fn created(answers: &[Applied]) -> RecordRef {
    let [Applied::Created { task, .. }] = answers else { panic!("not created: {answers:?}") };
    *task
}

fn fire(target: RecordRef, fire_time: Timestamp, next: Timestamp) -> Fire<'static> {
    let (next, skip, open) = (Some(next), None, None);
    Fire {
        target,
        revision: 1,
        fire_time,
        next,
        skip,
        also_missed: 0,
        open,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    }
}

#[test]
fn only_entries_before_a_snapshot_count_as_compared() {
    let mut node = Recorder::new();
    node.submit(5);
    let report = node.verify().expect("the log is intact");
    assert_eq!((report.entries, report.entries_compared, report.digests_compared), (4, 0, 0));

    let mut node = Recorder::with_three_snapshots();
    node.submit(3);
    let report = node.verify().expect("the log is intact");
    assert_eq!((report.entries, report.entries_compared, report.digests_compared), (32, 30, 3));
    assert_eq!((report.findings, report.consistency_checks, report.uncommitted), (vec![], 4, 1));
}

#[test]
fn changed_apply_is_reported_once_with_the_entries_that_may_cause_it() {
    let mut node = Recorder::new();
    node.submit(5);
    node.snapshot(LogMetadata::Compacted);
    // The recording binary gave this task another priority than this binary does.
    let logged = node.entry(&[Command::Create(create("a"))]);
    node.second -= 1;
    let applied = node.entry(&[Command::Create(Create { priority: 6, ..create("a") })]);
    node.persist(vec![logged], None);
    node.apply(&applied);
    for _ in 0..2 {
        node.submit(4);
        node.snapshot(LogMetadata::Compacted);
    }
    let mut replay = Replay::new(&node.files, ReplayOptions::default()).expect("it is intact");
    while replay.step().expect("it is intact").is_some() {}
    let Report { findings, digests_compared: 3, digests_different: 1, .. } = replay.report() else {
        panic!("{:?}", replay.report());
    };
    let [Finding::Digest { since: 5, index: 10, recorded, .. }] = findings[..] else {
        panic!("{findings:?}");
    };
    assert_eq!(recorded, node.digests[&10]);
}

/// Replays a daily 02:30 schedule whose leader stored `first`, and then fired it with `next`.
fn replay_fire(first: Timestamp, next: Timestamp) -> Report {
    let mut node = Recorder::at_floor();
    let task = created(&node.run(&[Command::Create(schedule("report", "30 2 * * *", first))]));
    node.second = first.as_micros() / 1_000_000;
    node.run(&[Command::Fire(fire(task, first, next))]);
    // This repetition is refused, so it is no decision.
    node.run(&[Command::Fire(fire(task, first, next.plus_micros(HOUR)))]);
    node.snapshot(LogMetadata::Compacted);
    let report = node.verify().expect("the log is intact");
    assert_eq!((report.fires_compared, report.digests_different), (1, 0));
    report
}

#[test]
fn below_the_floor_digests_are_compared_but_fire_times_are_not() {
    let mut node = Recorder::new();
    let task = created(&node.run(&[Command::Create(schedule("report", "30 2 * * *", FIRST))]));
    node.second = FIRST.as_micros() / 1_000_000;
    node.run(&[Command::Fire(fire(task, FIRST, SECOND.plus_micros(-HOUR)))]);
    node.snapshot(LogMetadata::Compacted);
    let report = node.verify().expect("the log is intact");
    assert_eq!((report.digests_compared, report.fires_compared, report.findings), (1, 0, vec![]));
}

#[test]
fn changed_calendar_is_reported_with_both_decisions() {
    assert_eq!(replay_fire(FIRST, SECOND).findings, []);

    let report = replay_fire(FIRST, SECOND.plus_micros(-HOUR));
    let texts: Vec<String> = report.findings.iter().map(|it| format!("{it}")).collect();
    let expected = "entry 6, task report, fire time 2026-01-01T01:30:00Z: the log has \"run, next \
                    2026-01-02T00:30:00Z\", but this version decides \"run, next \
                    2026-01-02T01:30:00Z\"";
    assert_eq!(texts, [expected]);

    // The leader's tables put this fire time itself an hour early.
    let report = replay_fire(FIRST.plus_micros(-HOUR), SECOND);
    let [Finding::Fire { recomputed: Some(decision), .. }] = &report.findings[..] else {
        panic!("{report:?}");
    };
    assert_eq!(decision.next, Some(FIRST));
}

/// Replays a daily schedule that misses two fire times in one pause of the cluster, and two more in
/// the next. The leader then skips the first with `also_missed` others, and continues at `next`.
fn replay_skip_after_two_pauses(also_missed: u32, next: Timestamp) -> Report {
    let mut node = Recorder::at_floor();
    let task = created(&node.run(&[Command::Create(schedule("report", "30 2 * * *", FIRST))]));
    for days in [1, 3] {
        node.run(&[Command::SetQueuePause { queue: "", pause: Some("") }]);
        node.second = FIRST.as_micros() / 1_000_000 + days * 86_400 + 60;
        node.run(&[Command::SkipAhead]);
    }
    let skip = Some("paused");
    node.run(&[Command::Fire(Fire { skip, also_missed, ..fire(task, FIRST, next) })]);
    node.snapshot(LogMetadata::Compacted);
    let report = node.verify().expect("the log is intact");
    assert_eq!(report.fires_compared, 1);
    report
}

#[test]
fn skip_that_was_planned_before_a_second_pause_is_no_difference() {
    let day = |days: i64| FIRST.plus_micros(days * 24 * HOUR);
    let differs = |more, next| replay_skip_after_two_pauses(more, next).fires_different == 1;
    assert!(!differs(3, day(4)));
    assert!(!differs(1, day(2)));

    assert!(differs(2, day(2)), "the count is wrong");
    assert!(differs(1, day(2).plus_micros(-HOUR)), "the next fire time is early");
    assert!(differs(1, day(2).plus_micros(HOUR)), "the next fire time is late");
    assert!(differs(4, day(5)), "a fire time after the pause is skipped");
}

#[test]
fn trace_contains_no_free_text() {
    const TEXT: &str = "MARKER";
    let (bytes, mut node) = (TEXT.as_bytes(), Recorder::new());
    (node.profile.kind, node.profile.key) = (TEXT.into(), TEXT.into());
    node.profile.about.owner = TEXT.into();
    node.profile.about.tags = vec![(TEXT.into(), TEXT.into())];
    let (instance, token) = (InstanceId(4), Token(1));
    let key = Some(RequestId { request: TEXT, content: 1, is_resend: false });
    let marked = |create| Create { name: TEXT, payload: bytes, ..create };
    node.run(&[Command::RegisterInstance { instance, name: "w1", lease_ms: 0 }]);
    let once = Create { open: Some(instance), ..marked(create("once")) };
    let once = created(&node.run(&[Command::Create(once)]));
    let daily = marked(schedule("daily", "30 2 * * *", FIRST));
    let (start, target) = (daily.start.clone(), created(&node.run(&[Command::Create(daily)])));
    node.second += 5_400;
    let grant = TokenGrant {
        hash: *b"MARKERMARKERMARKERMARKERMARKERMA",
        role: Role::Worker,
        former: Vec::new(),
        children: false,
        kinds: vec![TEXT.into()],
        queues: Vec::new(),
        namespaced: false,
        created_at: FIRST,
        expires_at: None,
        session: None,
    };
    let close = Close {
        slot: Slot(0),
        token,
        outcome: AttemptOutcome::Failed,
        started_at: None,
        finished_at: None,
        exit_code: Some(3),
        retryable: false,
        output: bytes,
        error: TEXT,
        tail: bytes,
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    };
    let (name, payload, skipped) = (TEXT, bytes, None);
    let update =
        Update { target, revision: 1, name, payload, profile: 0, priority: 1, start, skipped };
    let settings = SettingsUpdate { ui_url: Some(TEXT.into()), ..SettingsUpdate::default() };
    let (fault, levels) =
        (ClusterFault { kind: FaultKind::Clock, node: NodeId(1) }, FeatureLevels::SUPPORTED);
    node.run(&[
        Command::Save { token, data: bytes },
        Command::Close(close),
        Command::Fire(Fire { skip: Some(TEXT), ..fire(target, FIRST, SECOND) }),
        Command::Update(Box::new(update)),
        Command::Claim { request: TEXT, content: 1 },
        Command::Trigger { target, rerun: Rerun { key, payload: Some(bytes), ..Rerun::default() } },
        Command::Cancel { target: once, key },
        Command::Pause { target, note: TEXT },
        Command::SetQueuePause { queue: "mail", pause: Some(TEXT) },
        Command::SetAddresses { node: NodeId(1), grpc: TEXT, http: TEXT, levels },
        Command::SetGrant { name: TEXT, grant: Some(Box::new(grant)) },
        Command::Settings(Box::new(settings)),
        Command::Fault { fault, active: true, text: TEXT },
        Command::OnBehalfOf(Some(PrincipalRef { name: TEXT, hash: None, bulk: Some((7, TEXT)) })),
    ]);
    node.snapshot(LogMetadata::Compacted);

    let mut replay = Replay::new(&node.files, ReplayOptions::default()).expect("it is intact");
    let mut events = Vec::new();
    while let Some(step) = replay.step().expect("it is intact") {
        events.extend(step.trace());
    }
    assert!(!format!("{events:?}").contains(TEXT), "{events:?}");
    let line = |name| {
        let event = events.iter().find(|event| event.name == name).expect(name);
        let fields = event.fields.iter().map(|(name, value)| format!(" {name}={value}"));
        format!("{}{}", event.task.as_deref().unwrap_or("-"), fields.collect::<String>())
    };
    assert_eq!(line("started"), "once run=1 token=1 worker=w1");
    assert_eq!(line("close"), "once token=1 outcome=failed exit_code=3 result_bytes=6 run=1");
    assert_eq!(line("pause_queue"), "- queue=mail");
    assert!(line("fire").contains("skip=other") && line("fault_started").starts_with('-'));
}
