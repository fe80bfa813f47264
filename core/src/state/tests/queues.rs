//! Tests of a queue's concurrency and rate limits.

use super::{StateFixture, WORKER, close, create, created};
use crate::spec::{AttemptOutcome, Rate};
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::{TaskStatus, WaitCode};
use crate::state::{Applied, Command, Create, LimitsPatch, Open, Patch, Refusal};

const FULL: Applied = Applied::Refused(Refusal::Paused);

fn limit(concurrency: Option<u32>) -> Command<'static> {
    let concurrency = concurrency.map_or(Patch::Clear, Patch::Set);
    Command::Limit { queue: "default", new: LimitsPatch { concurrency, ..LimitsPatch::default() } }
}

fn rate(rate: Patch<Rate>) -> Command<'static> {
    Command::Limit { queue: "default", new: LimitsPatch { rate, ..LimitsPatch::default() } }
}

#[test]
fn full_queue_starts_nothing_until_an_attempt_closes() {
    let mut rig = StateFixture::new();
    rig.one(limit(Some(1)));
    let (first, second) = (rig.submit("first"), rig.submit("second"));
    let token = rig.start(first, 1);
    let open = || Command::Open(Open { target: second, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(open()), FULL);
    assert_eq!(rig.state.ready_classes().count(), 0, "a leader need not look");
    let view = rig.state.task_view(second).expect("task exists");
    assert_eq!(view.wait.expect("it waits").code, WaitCode::QueueLimit);
    assert_eq!(rig.state.queue("default").blocked_by, Some(WaitCode::QueueLimit));
    // A stop request frees no capacity until the attempt closes.
    rig.one(Command::Cancel { target: first, key: None });
    assert_eq!(rig.one(open()), FULL);
    rig.end(token, AttemptOutcome::Cancelled);
    rig.start(second, 1);
}

#[test]
fn preassigned_task_is_queued_if_its_queue_is_full() {
    let mut rig = StateFixture::new();
    rig.one(limit(Some(1)));
    let promised = |id| Command::Create(Create { open: Some(WORKER), ..create(id) });
    let answers = rig.run(&[promised("first"), promised("second")]);
    let opened = |answer| matches!(answer, Applied::Created { opened: Some(_), .. });
    assert_eq!([opened(answers[0]), opened(answers[1])], [true, false]);
    let second = rig.state.task_view(created(answers[1])).expect("task exists");
    assert_eq!(second.status, TaskStatus::Ready);
}

#[test]
fn lowering_a_limit_stops_nothing_and_clearing_it_releases_all() {
    let mut rig = StateFixture::new();
    let tasks = ["a", "b", "c"].map(|id| rig.submit(id));
    let tokens = [rig.start(tasks[0], 1), rig.start(tasks[1], 1)];
    rig.one(limit(Some(1)));
    assert_eq!(rig.state.attempts_running(), 2);
    assert_eq!(rig.state.capacity_of("default"), 0);
    rig.one(Command::Close(close(tokens[0], AttemptOutcome::Succeeded)));
    assert_eq!(rig.state.capacity_of("default"), 0, "one still runs");
    rig.one(limit(None));
    rig.start(tasks[2], 1);
}

#[test]
fn zero_limit_is_refused() {
    let mut rig = StateFixture::new();
    assert_eq!(rig.one(limit(Some(0))), Applied::Refused(Refusal::Malformed));
}

/// One start in 10 s.
const SLOW: Patch<Rate> = Patch::Set(Rate { starts: 6, period_ms: 60_000 });

#[test]
fn rate_limit_covers_first_attempts_and_retries() {
    let mut rig = StateFixture::new();
    rig.one(rate(SLOW));
    let (first, second) = (rig.submit("first"), rig.submit("second"));
    let open = || Command::Open(Open { target: second, attempt: 1, instance: WORKER });
    let token = rig.start(first, 1);
    assert_eq!(rig.one(open()), FULL);
    let next = rig.state.at().plus_micros(10_000_000);
    assert_eq!(rig.state.next_start(rig.state.at()), Some(next));
    let wait = rig.state.task_view(second).and_then(|view| view.wait).expect("it waits");
    assert_eq!((wait.code, wait.until), (WaitCode::RateLimit, Some(next)));
    // The backoff ends when the rate allows the next start.
    rig.end(token, AttemptOutcome::Failed);
    rig.advance(10);
    rig.start(first, 2);
    assert_eq!(rig.one(open()), FULL);
    rig.advance(10);
    rig.start(second, 1);
}

#[test]
fn idle_rate_limit_allows_no_burst() {
    let mut rig = StateFixture::new();
    rig.one(rate(SLOW));
    rig.advance(3_600);
    assert_eq!(rig.state.capacity_of("default"), 1);
    // A fast rate may run 100 ms ahead, so that the leader need not wake for each start.
    rig.one(rate(Patch::Set(Rate { starts: 100, period_ms: 1_000 })));
    assert_eq!(rig.state.capacity_of("default"), 11);
}

#[test]
fn new_rate_replaces_the_wait_of_the_old_one() {
    let mut rig = StateFixture::new();
    rig.one(rate(Patch::Set(Rate { starts: 1, period_ms: 86_400_000 })));
    let tasks = ["a", "b", "c"].map(|id| rig.submit(id));
    rig.start(tasks[0], 1);
    rig.one(rate(SLOW));
    rig.advance(10);
    rig.start(tasks[1], 1);
    rig.one(rate(Patch::Clear));
    rig.start(tasks[2], 1);
}

#[test]
fn omitted_limits_are_kept_and_survive_a_snapshot() {
    let mut rig = StateFixture::new();
    rig.one(limit(Some(2)));
    rig.one(rate(SLOW));
    let [a, b] = ["a", "b"].map(|id| rig.submit(id));
    rig.start(a, 1);
    let view = rig.state.queue("default");
    assert_eq!((view.concurrency, view.rate.map(|rate| rate.starts)), (Some(2), Some(6)));
    rig.state.begin_snapshot();
    let step = rig.state.step_snapshot(usize::MAX).expect("digest matches");
    let mut loader = SnapshotLoader::new();
    loader.push(&step.data).expect("valid snapshot");
    let mut replica = loader.finish().expect("valid snapshot");
    replica.check_consistency().expect("it is consistent");
    // A new leader continues the rate limit, without a fresh allowance.
    assert_eq!((replica.capacity_of("default"), replica.queue("default").running), (0, 1));
    core::mem::swap(&mut rig.state, &mut replica);
    let open = Command::Open(Open { target: b, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(open), FULL);
}
