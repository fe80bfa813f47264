//! Measures the cost of one dispatch plan. It must not depend on the number of queues or on the
//! length of a full queue. Each queued run whose concurrency key is at its limit costs one check.
//!
//! `cargo bench -p dtask-core --bench dispatch` prints the CPU time per plan.

use std::hint::black_box;
use std::time::Duration;

use dtask_core::frame::Hello;
use dtask_core::id::{IndexKey, InstanceId, SessionId};
use dtask_core::leader::dispatch::Planner;
use dtask_core::leader::workers::sessions::Sessions;
use dtask_core::limits::{ENTRY_COMMANDS_MAX, LEASE_TTL};
use dtask_core::machine::Outbox;
use dtask_core::spec::{Backoff, Profile, RetryPolicy, TaskMetadata};
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::{
    Applied, Changes, Command, Create, LimitsPatch, Open, Patch, Start, State,
};
use dtask_core::time::{Instant, Timestamp};

const NOW: Instant = Instant::from_micros(0);
const START: Timestamp = Timestamp::from_seconds(1_000_000);
/// The kernel counts CPU time in ticks, so each case runs for many of them.
const CASE_DURATION: Duration = Duration::from_millis(500);

fn profile(queue: &str) -> Profile {
    Profile {
        kind: "resize".into(),
        queue: queue.into(),
        retry: RetryPolicy {
            max_retries: 3,
            backoff: Backoff::Exponential,
            backoff_base_ms: 1_000,
            backoff_max_ms: 60_000,
            no_retry_exit: Vec::new(),
        },
        run_timeout_ms: 60_000,
        key: "".into(),
        debounce: None,
        about: TaskMetadata::default(),
        conditions: None,
    }
}

/// Builds a state with `queues` queues of `runs` runs each, and an optional concurrency limit.
fn state(queues: usize, runs: usize, concurrency: Option<u32>) -> State {
    let (mut state, mut changes, mut index) =
        (State::new(IndexKey([3; 16])), Changes::default(), 0);
    let mut apply = |entry: EntryBuilder| {
        index += 1;
        changes.clear();
        state.apply(index, &entry.finish(), &mut changes).expect("the level is ours");
    };
    for queue in 0..queues {
        let name = format!("queue-{queue}");
        for first in (0..runs).step_by(ENTRY_COMMANDS_MAX) {
            let mut entry = EntryBuilder::new(1, START);
            let profile = entry.intern(&profile(&name));
            for run in first..runs.min(first + ENTRY_COMMANDS_MAX) {
                entry.push(&Command::Create(Create {
                    id: &format!("{queue}-{run}"),
                    name: "",
                    payload: b"",
                    profile,
                    priority: (run % 10) as u8,
                    is_resend: false,
                    start: Start::Ready,
                    open: None,
                    archived_upstreams: Vec::new(),
                    absent_as_of: None,
                    is_id_generated: false,
                    trace: "",
                }));
            }
            apply(entry);
        }
        if let Some(concurrency) = concurrency {
            let mut entry = EntryBuilder::new(1, START);
            let new =
                LimitsPatch { concurrency: Patch::Set(concurrency), ..LimitsPatch::default() };
            entry.push(&Command::Limit { queue: &name, new });
            apply(entry);
        }
    }
    state
}

fn create(id: &str, priority: u8) -> Command<'_> {
    let (name, payload, start) = ("", &b""[..], Start::Ready);
    let (profile, is_resend, open) = (0, false, None);
    Command::Create(Create {
        id,
        name,
        payload,
        profile,
        priority,
        is_resend,
        start,
        open,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    })
}

/// Builds a state in which each key has a running attempt and a lower-priority run that is queued
/// ahead of ten runs without a key.
fn full_keys(keys: usize) -> State {
    let (mut state, mut changes) = (State::new(IndexKey([3; 16])), Changes::default());
    let instance = InstanceId(1_000);
    let mut apply = |commands: &[Command<'_>], key: &str| {
        let mut entry = EntryBuilder::new(1, START);
        entry.intern(&Profile { key: key.into(), ..profile("queue") });
        for command in commands {
            entry.push(command);
        }
        changes.clear();
        let index = state.applied_index() + 1;
        state.apply(index, &entry.finish(), &mut changes).expect("the level is ours");
        changes.answers.clone()
    };
    apply(&[Command::RegisterInstance { instance, name: "w", lease_ms: 0 }], "");
    for key in 0..keys {
        let (key, urgent) = (key.to_string(), format!("{key}-urgent"));
        let made = apply(&[create(&key, 5), create(&urgent, 9)], &key);
        let Applied::Created { task: target, .. } = made[1] else { panic!("{made:?}") };
        apply(&[Command::Open(Open { target, attempt: 1, instance })], "");
    }
    for other in 0..10 {
        apply(&[create(&format!("other-{other}"), 5)], "");
    }
    state
}

/// Builds one queue whose runs are spread round-robin over `keys` keys, each with a limit of 1.
fn many_keys(keys: usize, runs: usize) -> State {
    let (mut state, mut changes) = (State::new(IndexKey([3; 16])), Changes::default());
    let mut apply = |entry: EntryBuilder| {
        changes.clear();
        let index = state.applied_index() + 1;
        state.apply(index, &entry.finish(), &mut changes).expect("the level is ours");
    };
    let mut entry = EntryBuilder::new(1, START);
    let new = LimitsPatch { per_key: Patch::Set(1), ..LimitsPatch::default() };
    entry.push(&Command::Limit { queue: "queue", new });
    apply(entry);
    for first in (0..runs).step_by(ENTRY_COMMANDS_MAX) {
        let mut entry = EntryBuilder::new(1, START);
        for run in first..runs.min(first + ENTRY_COMMANDS_MAX) {
            let key = format!("customer-{}", run % keys).into();
            let number = entry.intern(&Profile { key, ..profile("queue") });
            let Command::Create(made) = create("", 5) else { continue };
            entry.push(&Command::Create(Create { id: &run.to_string(), profile: number, ..made }));
        }
        apply(entry);
    }
    state
}

/// Ten workers with one slot each, in different worker groups.
fn workers() -> Sessions {
    let mut sessions = Sessions::default();
    for worker in 1..=10 {
        let hello = Hello {
            name: "w".into(),
            instance: InstanceId(worker),
            slots: 1,
            kinds: vec!["resize".into(), format!("other-{worker}").into()],
            queues: Vec::new(),
            labels: Vec::new(),
            tokens: Vec::new(),
            draining: false,
            lease: LEASE_TTL,
            durable: false,
            app: "".into(),
            urls: None,
        };
        assert!(sessions.hello(NOW, SessionId(worker), hello, &mut Outbox::new()));
        sessions.session_mut(SessionId(worker)).expect("it is there").active = true;
    }
    sessions
}

/// The CPU time that this process has used, according to the kernel.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let nanos = stat.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

fn measure(name: &str, state: &State) {
    let (mut sessions, mut planner) = (workers(), Planner::default());
    let (begun, mut plans) = (cpu(), 0);
    while cpu() - begun < CASE_DURATION {
        for _ in 0..100 {
            planner.refresh(NOW, START, state, &mut sessions);
            let pairings = planner.pair(START, state, &sessions, ENTRY_COMMANDS_MAX);
            assert_eq!(black_box(pairings).len(), 10);
        }
        plans += 100;
    }
    println!("{name}: {:?} a plan of 10 starts", (cpu() - begun) / plans);
}

fn main() {
    let cases = [
        ("1 queue, 1,000 runs", 1, 1_000, None),
        ("1 queue, 1,000,000 runs", 1, 1_000_000, None),
        ("1 queue, 1,000,000 runs, a limit of 10", 1, 1_000_000, Some(10)),
        ("1,000 queues, 10 runs each", 1_000, 10, None),
        ("1,000 queues, 10 runs each, a limit of 10 each", 1_000, 10, Some(10)),
    ];
    for (name, queues, runs, concurrency) in cases {
        measure(name, &state(queues, runs, concurrency));
    }
    for (name, keys) in [("1,000", 1_000), ("100,000", 100_000)] {
        measure(&format!("{name} keys, 1,000,000 runs"), &many_keys(keys, 1_000_000));
    }
    for keys in [1_000, 10_000] {
        measure(&format!("{keys} full keys"), &full_keys(keys));
    }
}
