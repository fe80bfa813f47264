//! Tests of the leader's planning without a node, and fixtures that other tests share.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::requests::replies::refused;
use super::{EntryId, Leader, LeaderConfig};
use crate::api::{Rejection, Reply};
use crate::effect::{Effect, LogEvent};
use crate::id::{ClusterId, IndexKey, InstanceId, NodeId, Token};
use crate::limits;
use crate::machine::Outbox;
use crate::member::NodeInfo;
use crate::spec::{
    AttemptOutcome, Backoff, DstFold, DstGap, Misfire, Overlap, Profile, Recurrence,
    RecurrenceRule, RetryPolicy, ScheduleDetails, TaskMetadata,
};
use crate::state::command::entry::{EntryBuilder, EntryRef};
use crate::state::view::WaitCode;
use crate::state::{Changes, Command, Create, Refusal, Start, State};
use crate::time::{Instant, Now, Timestamp};

const WORKER: InstanceId = InstanceId(91);
const TTL_MS: u32 = 15_000;
const TTL: Duration = Duration::from_millis(TTL_MS as u64);

pub(super) fn at(seconds: u64) -> Now {
    let wall = Timestamp::from_seconds(1_000).plus_micros(seconds as i64 * 1_000_000);
    Now { mono: Instant::from_micros(seconds * 1_000_000), wall }
}

pub(super) fn profile() -> Profile {
    Profile {
        kind: "exec".into(),
        queue: "default".into(),
        retry: RetryPolicy {
            max_retries: 0,
            backoff: Backoff::Fixed,
            backoff_base_ms: 0,
            backoff_max_ms: 0,
            no_retry_exit: Vec::new(),
        },
        run_timeout_ms: 3_600_000,
        key: "".into(),
        debounce: None,
        about: TaskMetadata::default(),
        conditions: None,
    }
}

pub(super) fn create(id: &str, open: Option<InstanceId>) -> Create<'_> {
    Create {
        id,
        name: "",
        payload: b"",
        profile: 0,
        priority: 5,
        is_resend: false,
        start: Start::Ready,
        open,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    }
}

#[test]
fn limit_rejection_names_the_limit_and_the_remedy() {
    let reply = refused("a", Refusal::Full, None, &one_attempt());
    let Reply::Rejected(Rejection::Full { what, retry_after_ms, .. }) = reply else {
        panic!("{reply:?}")
    };
    assert!(what.contains("400 unfinished runs") && what.contains("cancel"), "{what}");
    assert_eq!(retry_after_ms, 10_000, "a bulk action should move on to other tasks");
}

/// A state with one running attempt, whose worker never connects.
pub(crate) fn one_attempt() -> State {
    let mut entry = EntryBuilder::new(1, Timestamp::from_seconds(1_000));
    entry.intern(&profile());
    entry.push(&Command::RegisterInstance { instance: WORKER, name: "w1", lease_ms: TTL_MS });
    entry.push(&Command::Create(create("a", Some(WORKER))));
    let mut state = State::new(IndexKey([7; 16]));
    state.raise_to_floor();
    state.apply(1, &entry.finish(), &mut Changes::default()).expect("the level is supported");
    assert_eq!(state.attempts_running(), 1);
    state
}

pub(super) fn leading(state: &State) -> Leader {
    let terms = LeaderConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        member: NodeInfo::default(),
        heartbeat: TTL / 5,
        inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
        delivery_bytes_max: crate::limits::ASSIGNMENT_BYTES_PER_TURN_MAX,
        outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
        finished_kept: 10,
        history_pacing: super::HistoryPacing::DEFAULT,
    };
    let mut leader = Leader::new(terms, 2, at(0));
    leader.wake(at(0), state, &mut Outbox::new());
    leader
}

/// Plans a turn and returns the outcomes of the attempts that it closes.
fn planned_closes(leader: &mut Leader, now: Now, state: &State) -> Vec<(Token, AttemptOutcome)> {
    leader.plan(now, state, &mut Vec::new(), &mut Outbox::new());
    let mut ended = Vec::new();
    let mut index = 1;
    while let Some(data) = leader.next_proposal() {
        index += 1;
        leader.on_proposed(2, index);
        let entry = EntryRef::parse(&data).expect("it was just written");
        for command in entry.commands() {
            if let Command::Close(close) = command.expect("it was just written") {
                ended.push((close.token, close.outcome));
            }
        }
    }
    ended
}

#[test]
fn split_leader_ends_no_lease_until_a_majority_agrees() {
    let state = one_attempt();
    let mut leader = leading(&state);
    leader.set_suspended(true);
    assert_eq!(planned_closes(&mut leader, at(60), &state), []);
    leader.set_suspended(false);
    assert_eq!(planned_closes(&mut leader, at(61), &state), [(Token(1), AttemptOutcome::Lost)]);
}

/// A schedule with `rule` and the misfire policy `FireOnce`.
pub(super) fn schedule_with(rule: RecurrenceRule) -> Recurrence {
    let (misfire, overlap) = (Misfire::FireOnce, Overlap::Skip);
    Recurrence {
        rule,
        misfire,
        catch_up_ms: 86_400_000,
        overlap,
        details: ScheduleDetails::default(),
    }
}

/// Two schedules that are due at second 20. The first has an unknown time zone.
pub(super) fn two_schedules() -> State {
    let cron = |zone: &str| RecurrenceRule::Cron {
        expr: "0 0 1 1 *".into(),
        zone: zone.into(),
        gap: DstGap::Auto,
        fold: DstFold::Auto,
    };
    let mut entry = EntryBuilder::new(1, Timestamp::from_seconds(1_000));
    entry.intern(&profile());
    for (id, zone, next) in [("far", "Mars/Phobos", 1_018), ("near", "UTC", 1_019)] {
        let recurrence = Box::new(schedule_with(cron(zone)));
        let next = Some(Timestamp::from_seconds(next));
        let start = Start::Recurring { recurrence, next, position: Default::default() };
        entry.push(&Command::Create(Create { start, ..create(id, None) }));
    }
    let mut state = State::new(IndexKey([7; 16]));
    state.raise_to_floor();
    state.apply(1, &entry.finish(), &mut Changes::default()).expect("the level is supported");
    state
}

#[test]
fn schedule_with_unknown_time_zone_waits_and_is_reported() {
    let state = two_schedules();
    let mut leader = leading(&state);
    let mut out = Outbox::new();
    leader.plan(at(20), &state, &mut Vec::new(), &mut out);
    let data = leader.next_proposal().expect("one of them fires");
    let entry = EntryRef::parse(&data).expect("it was just written");
    let fired: Vec<_> = entry
        .commands()
        .filter_map(|command| match command {
            Ok(Command::Fire(fire)) => Some(fire.target),
            Ok(_) | Err(_) => None,
        })
        .collect();
    let [far, near] = ["far", "near"].map(|id| state.find(id).expect("the task exists"));
    assert_eq!(fired, [near], "the other schedule must not fire");
    let reported: Vec<_> = out
        .drain()
        .filter_map(|effect| match effect {
            Effect::Note(LogEvent::Warning { text, .. }) => Some(text),
            _ => None,
        })
        .collect();
    assert!(
        reported.len() == 1 && reported[0].contains("far") && reported[0].contains("Mars/Phobos")
    );
    let wait = leader.task_view(far, &state).and_then(|view| view.wait).expect("a reason");
    assert_eq!(wait.code, WaitCode::UnknownCalendar);
    assert_eq!(leader.blocked_schedules(), 1);

    // The schedule stays due, but does not make the leader spin (B4).
    leader.on_proposed(2, 2);
    let mut state = state;
    let mut changes = Changes::default();
    state.apply(2, &data, &mut changes).expect("the level is supported");
    leader.on_applied(at(20), EntryId { term: 2, index: 2 }, &state, &changes, &mut out);
    leader.plan(at(21), &state, &mut Vec::new(), &mut out);
    assert_eq!(leader.next_proposal(), None);
    let due = state.fires().next().expect("it keeps its fire time");
    assert_eq!(due, (Timestamp::from_seconds(1_018), far));
}

#[test]
fn suspended_leader_proposes_nothing_for_due_schedules() {
    let state = two_schedules();
    let mut leader = leading(&state);
    leader.set_suspended(true);
    leader.plan(at(20), &state, &mut Vec::new(), &mut Outbox::new());
    // A new leader records its takeover.
    let data = leader.next_proposal().expect("it has planned");
    let entry = EntryRef::parse(&data).expect("the entry is valid");
    assert!(entry.commands().all(|it| matches!(it, Ok(Command::Observe(_)))));
}

#[test]
fn plan_after_an_outage_is_short_and_prefers_on_time_schedules() {
    let mut entry = EntryBuilder::new(1, Timestamp::from_seconds(1_000));
    entry.intern(&profile());
    let schedule = |next| {
        let rule = RecurrenceRule::Cron {
            expr: "* * * * *; 30 7 * * 1-5".into(),
            zone: "Europe/Paris".into(),
            gap: DstGap::Auto,
            fold: DstFold::Auto,
        };
        let (misfire, overlap) = (Misfire::FireAll, Overlap::BufferAll);
        let (catch_up_ms, details) = (86_400_000, ScheduleDetails::default());
        let recurrence = Recurrence { rule, misfire, catch_up_ms, overlap, details };
        Start::Recurring {
            recurrence: Box::new(recurrence),
            next: Some(at(next).wall),
            position: Default::default(),
        }
    };
    for number in 0..300 {
        let id = alloc::format!("late-{number}");
        entry.push(&Command::Create(Create { start: schedule(20), ..create(&id, None) }));
    }
    entry.push(&Command::Create(Create { start: schedule(86_420), ..create("new", None) }));
    let mut state = State::new(IndexKey([7; 16]));
    state.raise_to_floor();
    state.apply(1, &entry.finish(), &mut Changes::default()).expect("the level is supported");
    let mut leader = leading(&state);
    leader.plan(at(86_421), &state, &mut Vec::new(), &mut Outbox::new());
    let data = leader.next_proposal().expect("some of them fire");
    let entry = EntryRef::parse(&data).expect("it was just written");
    let fired = entry.commands().filter_map(|command| match command {
        Ok(Command::Fire(fire)) => Some(fire.target),
        Ok(_) | Err(_) => None,
    });
    let fired: Vec<_> = fired.collect();
    assert_eq!(fired.first().copied(), state.find("new"));
    assert!((2..5).contains(&fired.len()), "{}", fired.len());
}
