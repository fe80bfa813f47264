//! Tests of the dispatch order and of the choice of workers.

mod destinations;
mod turns;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::Planner;
use super::classes::SLICE_CLASSES;
use crate::frame::Hello;
use crate::id::{IndexKey, InstanceId, SessionId, Slot, Token};
use crate::leader::tests::profile;
use crate::leader::workers::sessions::Sessions;
use crate::machine::Outbox;
use crate::spec::{AttemptOutcome, Conditions, Profile, WorkerRequirements};
use crate::state::command::entry::EntryBuilder;
use crate::state::{
    Applied, Changes, Close, Command, Create, LimitsPatch, Open, Patch, Start, State,
};
use crate::time::{Instant, Timestamp};

const NOW: Instant = Instant::from_micros(0);

/// Queue limits with this concurrency.
fn concurrency_limit(concurrency: u32) -> LimitsPatch {
    LimitsPatch { concurrency: Patch::Set(concurrency), ..LimitsPatch::default() }
}

/// A state with connected workers and a planner, without a leader.
struct DispatchFixture {
    state: State,
    sessions: Sessions,
    planner: Planner,
    index: u64,
}

struct StartedRun {
    id: Box<str>,
    worker: InstanceId,
    slot: Slot,
    token: Token,
}

impl DispatchFixture {
    /// Each worker is given by its slots and its queues. No queues means all.
    fn new(workers: &[(u32, &[&str])]) -> Self {
        let (sessions, planner) = (Sessions::default(), Planner::default());
        let mut rig = Self { state: State::new(IndexKey([7; 16])), sessions, planner, index: 0 };
        for (number, (slots, queues)) in (1..).zip(workers) {
            rig.join(number, *slots, queues);
        }
        rig
    }

    fn join(&mut self, number: u64, slots: u32, queues: &[&str]) {
        let instance = InstanceId(number);
        self.apply(&[Command::RegisterInstance { instance, name: "w", lease_ms: 0 }], "");
        let hello = Hello {
            name: "w".into(),
            instance,
            slots,
            kinds: alloc::vec!["exec".into(), "http".into(), "other".into()],
            queues: queues.iter().map(|&queue| queue.into()).collect(),
            labels: alloc::vec![format!("number={number}").into()],
            tokens: Vec::new(),
            draining: false,
            lease: Duration::from_secs(15),
            durable: false,
            app: "".into(),
            urls: None,
        };
        let session = SessionId(number);
        assert!(self.sessions.hello(NOW, session, hello, &mut Outbox::new()));
        self.sessions.session_mut(session).expect("it is there").active = true;
    }

    fn apply(&mut self, commands: &[Command<'_>], queue: &str) -> Changes {
        self.apply_with(&Profile { queue: queue.into(), ..profile() }, commands)
    }

    fn apply_with(&mut self, profile: &Profile, commands: &[Command<'_>]) -> Changes {
        let mut entry = EntryBuilder::new(1, Timestamp::from_seconds(1_000));
        entry.intern(profile);
        for command in commands {
            entry.push(command);
        }
        self.index += 1;
        let mut changes = Changes::default();
        self.state
            .apply(self.index, &entry.finish(), &mut changes)
            .expect("the level is supported");
        self.state.check_consistency().expect("the state is consistent");
        changes
    }

    fn submit(&mut self, queue: &str, priority: u8, ids: impl Iterator<Item = u32>) {
        for id in ids {
            let id = format!("{queue}-{priority}-{id}");
            let (start, open) = (Start::Ready, None);
            let create = Create { priority, start, ..crate::leader::tests::create(&id, open) };
            self.apply(&[Command::Create(create)], queue);
        }
    }

    fn submit_with_needs(&mut self, id: &str, priority: u8, needs: WorkerRequirements) {
        let conditions = Conditions { needs, ..Conditions::default() }.boxed();
        let create = Create { priority, ..crate::leader::tests::create(id, None) };
        self.apply_with(&Profile { conditions, ..profile() }, &[Command::Create(create)]);
    }

    /// Submits a task with the concurrency key `k`.
    fn submit_keyed(&mut self, id: &str, kind: &str, priority: u8) {
        let profile = Profile { kind: kind.into(), key: "k".into(), ..profile() };
        let create = Create { priority, ..crate::leader::tests::create(id, None) };
        self.apply_with(&profile, &[Command::Create(create)]);
    }

    /// Makes one plan and starts its runs.
    fn begin(&mut self) -> Vec<StartedRun> {
        let at = self.state.at();
        self.planner.refresh(NOW, at, &self.state, &mut self.sessions);
        let pairings = self.planner.pair(at, &self.state, &self.sessions, 1_000);
        let mut begun = Vec::new();
        for pairing in pairings {
            let (target, attempt, worker) = (pairing.target, pairing.attempt, pairing.instance);
            let id = self.state.task_view(target).expect("it is there").id;
            let open = Open { target, attempt, instance: worker };
            let opened = self.apply(&[Command::Open(open)], "");
            let &[Applied::Opened { token, .. }] = &*opened.answers else {
                panic!("{:?}", opened.answers)
            };
            self.sessions.opened(&self.state.open_attempt(token).expect("it is open"));
            begun.push(StartedRun { id, worker, slot: target.slot, token });
        }
        begun
    }

    fn end(&mut self, run: &StartedRun) {
        self.sessions.closed(run.worker, run.token);
        let close = Close {
            slot: run.slot,
            token: run.token,
            outcome: AttemptOutcome::Succeeded,
            started_at: None,
            finished_at: None,
            exit_code: None,
            retryable: true,
            output: b"",
            error: "",
            tail: b"",
            again_after_ms: None,
            retry_exactly: false,
            error_class: "",
            progress: None,
            suspension: None,
        };
        self.apply(&[Command::Close(close)], "");
    }

    /// Makes one plan, and starts and finishes its runs. Returns each task id with its worker, in
    /// order.
    fn plan(&mut self) -> Vec<(Box<str>, u64)> {
        let begun = self.begin();
        begun.iter().for_each(|run| self.end(run));
        begun.into_iter().map(|run| (run.id, run.worker.0)).collect()
    }
}

fn position_of(order: &[(Box<str>, u64)], id: &str) -> Option<usize> {
    order.iter().position(|(other, _)| **other == *id)
}

#[test]
fn every_17th_start_goes_to_the_oldest_run() {
    let mut rig = DispatchFixture::new(&[(1, &[])]);
    rig.submit("default", 0, 0..2);
    rig.submit("default", 9, 0..40);
    let order: Vec<_> = (0..42).flat_map(|_| rig.plan()).collect();
    assert_eq!(position_of(&order, "default-0-0"), Some(16));
    assert_eq!(position_of(&order, "default-0-1"), Some(33));
    assert_eq!(position_of(&order, "default-9-16"), Some(17), "the others keep their order");
}

#[test]
fn share_for_oldest_runs_holds_when_one_plan_fills_many_slots() {
    let mut rig = DispatchFixture::new(&[(40, &[])]);
    rig.submit("slow", 0, 0..2);
    rig.submit("default", 9, 0..50);
    let order = rig.plan();
    assert_eq!(order.len(), 40);
    let old: Vec<_> = (0..).zip(&order).filter(|(_, (id, _))| id.starts_with("slow")).collect();
    assert_eq!(old.iter().map(|(place, _)| *place).collect::<Vec<i32>>(), [16, 33]);
}

#[test]
fn each_worker_group_counts_its_own_starts() {
    // With one count for both workers, the second might never get a 17th start.
    let mut rig = DispatchFixture::new(&[(1, &["urgent"]), (1, &["urgent", "night"])]);
    rig.submit("night", 0, 0..1);
    rig.submit("urgent", 9, 0..60);
    let order: Vec<_> = (0..20).flat_map(|_| rig.plan()).collect();
    let second: Vec<_> = order.iter().filter(|(_, worker)| *worker == 2).collect();
    assert_eq!(&*second[16].0, "night-0-0");
}

#[test]
fn short_lived_workers_share_one_start_count() {
    let mut rig = DispatchFixture::new(&[]);
    rig.submit("default", 0, 0..1);
    rig.submit("default", 9, 0..40);
    let mut order = Vec::new();
    for worker in 1..=10 {
        rig.join(worker, 1, &[]);
        order.extend((0..4).flat_map(|_| rig.plan()));
        rig.sessions.disconnect(SessionId(worker));
    }
    assert_eq!(position_of(&order, "default-0-0"), Some(16));
}

#[test]
fn oldest_run_with_a_full_key_yields_to_the_next_oldest() {
    let mut rig = DispatchFixture::new(&[(40, &[])]);
    rig.submit_keyed("old", "exec", 0);
    rig.submit("default", 0, 0..1);
    // This run starts first and fills the key, while the old run is still in the plan.
    rig.submit_keyed("urgent", "other", 9);
    rig.submit("default", 9, 0..50);
    let order = rig.plan();
    assert_eq!((position_of(&order, "urgent"), position_of(&order, "old")), (Some(0), None));
    assert_eq!(position_of(&order, "default-0-0"), Some(16));
}

#[test]
fn queue_with_concurrency_1_is_not_starved() {
    let mut rig = DispatchFixture::new(&[(2, &[])]);
    rig.apply(&[Command::Limit { queue: "mail", new: concurrency_limit(1) }], "");
    rig.submit("mail", 0, 0..1);
    rig.submit("mail", 9, 0..40);
    rig.submit("default", 9, 0..40);
    // The queue alternates with the other one, so it is full whenever the other starts a run.
    let (mut running, mut order) = (VecDeque::new(), Vec::new());
    for _ in 0..40 {
        let begun = rig.begin();
        order.extend(begun.iter().map(|run| (run.id.clone(), run.worker.0)));
        running.extend(begun);
        if let Some(first) = running.pop_front() {
            rig.end(&first);
        }
    }
    assert_eq!(position_of(&order, "mail-0-0"), Some(16));
}

#[test]
fn queue_limit_holds_and_blocks_no_other_queue() {
    let mut rig = DispatchFixture::new(&[(10, &[])]);
    rig.apply(&[Command::Limit { queue: "mail", new: concurrency_limit(2) }], "");
    rig.submit("mail", 9, 0..30);
    rig.submit("default", 1, 0..3);
    let started: Vec<_> = rig.plan().into_iter().map(|(id, _)| id).collect();
    assert_eq!(started.iter().filter(|id| id.starts_with("mail")).count(), 2);
    assert_eq!(started.len(), 5);
}

#[test]
fn workers_are_filled_round_robin() {
    let mut rig = DispatchFixture::new(&[(4, &[]), (4, &[])]);
    rig.submit("default", 5, 0..4);
    let mut who: Vec<_> = rig.plan().into_iter().map(|(_, worker)| worker).collect();
    who.sort_unstable();
    assert_eq!(who, [1, 1, 2, 2]);
}

#[test]
fn alternating_keys_each_start_their_oldest_run() {
    let mut rig = DispatchFixture::new(&[(1, &[])]);
    for key in ["a", "b"] {
        let profile = Profile { key: key.into(), ..profile() };
        let ids = (0..40).map(|number| (format!("{key}-{number}"), 9));
        for (id, priority) in [(format!("{key}-old"), 0)].into_iter().chain(ids) {
            let create = Create { priority, ..crate::leader::tests::create(&id, None) };
            rig.apply_with(&profile, &[Command::Create(create)]);
        }
    }
    let order: Vec<_> = (0..40).flat_map(|_| rig.plan()).collect();
    assert_eq!((position_of(&order, "a-old"), position_of(&order, "b-old")), (Some(16), Some(33)));
}

#[test]
fn required_labels_wait_and_preferred_labels_do_not() {
    let mut rig = DispatchFixture::new(&[(1, &[]), (5, &[])]);
    let first = || alloc::vec!["number=1".into()];
    rig.submit_with_needs(
        "likes",
        5,
        WorkerRequirements { prefer: first(), ..WorkerRequirements::default() },
    );
    rig.submit_with_needs(
        "must",
        5,
        WorkerRequirements { require: first(), ..WorkerRequirements::default() },
    );
    rig.submit_with_needs(
        "makes-do",
        5,
        WorkerRequirements { prefer: first(), ..WorkerRequirements::default() },
    );
    let told = |runs: &[StartedRun]| {
        runs.iter().map(|it| format!("{} {}", it.id, it.worker)).collect::<Vec<_>>()
    };
    let begun = rig.begin();
    assert_eq!(told(&begun), ["likes 1", "makes-do 2"]);
    rig.end(&begun[0]);
    assert_eq!(told(&rig.begin()), ["must 1"]);
}

#[test]
fn small_urgent_runs_do_not_starve_a_large_one() {
    let mut rig = DispatchFixture::new(&[(4, &[])]);
    rig.submit_with_needs(
        "large",
        0,
        WorkerRequirements { extra_slots: 3, ..WorkerRequirements::default() },
    );
    rig.submit("default", 9, 0..60);
    let mut running = rig.begin();
    for _ in 0..25 {
        rig.end(&running.remove(0));
        running.extend(rig.begin());
        if running.iter().any(|run| &*run.id == "large") {
            return assert_eq!(running.len() + rig.begin().len(), 1, "it takes all four slots");
        }
    }
    panic!("it never started");
}

impl DispatchFixture {
    /// Submits one task for each number, with the profile that `profile_of` returns for it.
    fn submit_classes(&mut self, count: usize, profile_of: impl Fn(usize) -> Profile) {
        for number in 0..count {
            let (id, mut entry) =
                (format!("{}", self.index), EntryBuilder::new(1, self.state.at()));
            entry.intern(&profile_of(number));
            entry.push(&Command::Create(crate::leader::tests::create(&id, None)));
            self.index += 1;
            let applied = self.state.apply(self.index, &entry.finish(), &mut Changes::default());
            applied.expect("the level is supported");
        }
    }
}

fn in_queue(number: usize) -> Profile {
    Profile { queue: format!("queue-{number}").into(), ..profile() }
}

fn requiring(number: usize) -> Profile {
    let require = alloc::vec![format!("number={number}").into()];
    let needs = WorkerRequirements { require, ..WorkerRequirements::default() };
    Profile { conditions: Conditions { needs, ..Conditions::default() }.boxed(), ..profile() }
}

#[test]
fn new_leader_indexes_in_slices_and_then_starts_the_oldest_run() {
    let mut rig = DispatchFixture::new(&[(1, &[])]);
    let oldest = format!("{}", rig.index);
    rig.submit_classes(2 * SLICE_CLASSES + 1, in_queue);
    for _ in 0..2 {
        assert!(rig.begin().is_empty() && rig.planner.is_building());
        assert_eq!(rig.planner.take_unwanted("default", "exec"), None);
    }
    assert_eq!(rig.plan(), [(oldest.into(), 1)]);
}

#[test]
fn classes_that_cannot_start_are_not_visited_again() {
    let mut rig = DispatchFixture::new(&[(1, &["default", "mail"]), (1, &["default"])]);
    rig.apply(&[Command::SetQueuePause { queue: "mail", pause: Some("") }], "");
    rig.submit("mail", 5, 0..1);
    rig.submit_classes(100, in_queue);
    rig.submit_classes(100, |number| requiring(number + 10));
    rig.submit_classes(2, |_| requiring(1));
    let running = rig.begin();
    assert_eq!((running.len(), rig.begin().len()), (1, 0));
    assert_eq!(rig.planner.pools.awake().count(), 0);

    rig.end(&running[0]);
    rig.join(50, 2, &["default", "queue-7"]);
    rig.planner.refresh(NOW, rig.state.at(), &rig.state, &mut rig.sessions);
    assert_eq!(rig.planner.pools.awake().count(), 3, "labels 1 and 50, and queue 7");
    assert_eq!(rig.plan().iter().map(|(_, worker)| *worker).collect::<Vec<_>>(), [50, 50, 1]);
}

#[test]
fn class_whose_idle_pool_was_evicted_starts_again() {
    let mut rig = DispatchFixture::new(&[(1, &[])]);
    rig.submit_classes(1, |_| requiring(1));
    assert_eq!((rig.plan().len(), rig.plan().len()), (1, 0));
    for number in 0..2_000 {
        assert_eq!(rig.planner.take_unwanted("default", &format!("type-{number}")), None);
    }
    assert!(rig.plan().is_empty());
    rig.submit_classes(1, |_| requiring(1));
    assert_eq!(rig.plan().len(), 1);
}
