//! Tests of key rates, bursts, ordered queues and the count of waiting runs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::quota_settings::set;
use super::{StateFixture, WORKER, close, create, created, profile};
use crate::id::{RecordRef, Token};
use crate::limits::ROWS_PER_COMMAND_MAX;
use crate::member::{LEVEL_2, LEVEL_3};
use crate::spec::AttemptOutcome::{Failed, Interrupted, Succeeded};
use crate::spec::{Conditions, Profile, QuotasDraft, Rate};
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::{WaitCode, WaitView};
use crate::state::{Applied, Close, Command, Create, LimitsPatch, Patch, Refusal, Start};

const EVERY_10_S: Patch<Rate> = Patch::Set(Rate { starts: 6, period_ms: 60_000 });
const DAILY: Patch<Rate> = Patch::Set(Rate { starts: 1, period_ms: 86_400_000 });

fn limit(new: LimitsPatch) -> Command<'static> {
    Command::Limit { queue: "default", new }
}

fn key_rate(key_rate: Patch<Rate>) -> LimitsPatch {
    LimitsPatch { key_rate, ..LimitsPatch::default() }
}

fn ordered(on: bool) -> LimitsPatch {
    LimitsPatch { ordered: Some(on), ..LimitsPatch::default() }
}

impl StateFixture {
    fn limited(new: LimitsPatch) -> Self {
        let mut rig = Self::new().at_level(LEVEL_3);
        assert_eq!(rig.one(limit(new)), Applied::Done);
        rig
    }

    fn submit_with_key(&mut self, id: &str) -> RecordRef {
        self.submit_keyed(("k", "exec"), id, 5)
    }

    fn succeed(&mut self, run: RecordRef, attempt: u16) {
        let token = self.start(run, attempt);
        self.end(token, Succeeded);
    }

    fn fail(&mut self, run: RecordRef, attempt: u16) {
        let token = self.start(run, attempt);
        self.end(token, Failed);
    }

    fn key_wait(&self, task: RecordRef) -> WaitView {
        let wait = self.state.task_view(task).and_then(|view| view.wait).expect("it waits");
        assert_eq!(wait.code, WaitCode::KeyLimit);
        wait
    }

    /// Submits a task with a free worker, and returns the answer.
    fn submit_to_worker(&mut self, key: &str, id: &str) -> Applied {
        let create = Create { open: Some(WORKER), ..create(id) };
        self.run_unchecked(&Profile { key: key.into(), ..profile(3) }, Command::Create(create))
    }

    /// Starts one task for each of more keys than an entry can handle, and returns the keys.
    fn start_many_keys(&mut self) -> Vec<String> {
        let keys = Vec::from_iter((0..ROWS_PER_COMMAND_MAX + 10).map(|key| format!("k{key}")));
        for key in &keys {
            self.submit_to_worker(key, key);
            let token = self.changes.opened[0].0;
            self.run_unchecked(&profile(3), Command::Close(close(token, Succeeded)));
        }
        self.store_all();
        keys
    }
}

#[test]
fn key_at_its_rate_blocks_neither_other_keys_nor_tasks_without_a_key() {
    let mut rig = StateFixture::limited(key_rate(EVERY_10_S));
    let [a, b] = ["a", "b"].map(|id| rig.submit_with_key(id));
    rig.succeed(a, 1);
    let others = [rig.submit_keyed(("other", "exec"), "c", 5), rig.submit("d"), rig.submit("e")];
    others.into_iter().for_each(|run| rig.succeed(run, 1));
    let (wait, due) = (rig.key_wait(b), rig.state.at().plus_micros(10_000_000));
    assert!(wait.message.contains("key k is at its rate limit of 6/1m"), "{wait:?}");
    assert_eq!((wait.until, rig.state.next_wake()), (Some(due), Some(due)));
    rig.advance(9);
    assert_eq!(rig.queued(), []);
    rig.advance(1);
    assert_eq!(rig.queued(), [b]);
}

#[test]
fn key_rate_outlives_the_tasks_of_its_key_and_a_snapshot() {
    let mut rig = StateFixture::limited(key_rate(EVERY_10_S));
    let a = rig.submit_with_key("a");
    rig.succeed(a, 1);
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
    rig.restart();
    let b = created(rig.submit_to_worker("k", "b"));
    assert!(rig.key_wait(b).until.is_some());
    rig.advance(10);
    rig.succeed(b, 1);
}

#[test]
fn key_rate_counts_retries_and_all_types_and_keeps_priorities() {
    let mut rig =
        StateFixture::limited(key_rate(Patch::Set(Rate { starts: 1, period_ms: 20_000 })));
    let a = rig.submit_with_key("a");
    let low = rig.submit_keyed(("k", "other"), "low", 1);
    rig.advance(5);
    rig.fail(a, 1);
    let high = rig.submit_keyed(("k", "other"), "high", 9);
    rig.advance(10);
    assert_eq!((rig.queued().len(), rig.state.queue("default").waiting_for_key), (0, 3));
    rig.advance(10);
    assert_eq!(rig.queued(), [a, high, low]);
    rig.succeed(a, 2);
    assert_eq!(rig.queued(), []);
    // The run was queued several times, so no single time describes its wait.
    rig.advance(20);
    rig.start(low, 1);
    assert_eq!(rig.state.attempt_views(low)[0].ready_at, None);
}

#[test]
fn burst_refills_at_the_rate_up_to_its_size() {
    let (burst, per_key) = (Patch::Set(3), Patch::Clear);
    let of_key = LimitsPatch { burst, per_key, ..key_rate(EVERY_10_S) };
    for new in [of_key, LimitsPatch { rate: EVERY_10_S, key_rate: Patch::Keep, ..of_key }] {
        let mut rig = StateFixture::limited(new);
        (0..20).for_each(|id| _ = rig.submit_with_key(&format!("t{id}")));
        for (idle, expected) in [(0, 3), (9, 0), (1, 1), (20, 2), (3_600, 3)] {
            rig.advance(idle);
            rig.restart();
            let start = |_| rig.queued().first().map(|run| rig.start(*run, 1));
            let started: Vec<Token> = (0..20).map_while(start).collect();
            assert_eq!(started.len(), expected, "after {idle} s with {new:?}");
        }
        let next = rig.state.next_start(rig.state.at()).or(rig.state.next_wake());
        assert_eq!(next, Some(rig.state.at().plus_micros(10_000_000)));
    }
}

#[test]
fn recovered_keys_are_freed_in_slices_while_a_snapshot_keeps_them() {
    let mut rig = StateFixture::limited(key_rate(EVERY_10_S));
    let keys = rig.start_many_keys();
    let mut loader = SnapshotLoader::new();
    rig.state.begin_snapshot();
    loader.push(&rig.state.step_snapshot(10_000).expect("in progress").data).expect("valid");
    rig.advance(10);
    assert_eq!((rig.state.key_rates.rows().len(), rig.state.next_wake()), (10, Some(rig.at)));
    rig.advance(0);
    assert_eq!((rig.state.key_rates.rows().len(), rig.state.next_wake()), (0, None));
    loader.push(&rig.state.step_snapshot(usize::MAX).expect("it matches").data).expect("valid");
    assert_eq!(loader.finish().expect("valid").key_rates.rows().len(), keys.len());
}

#[test]
fn new_key_is_refused_while_too_many_keys_recover() {
    let mut rig = StateFixture::limited(key_rate(EVERY_10_S));
    set(&mut rig, QuotasDraft { live_tasks_max: Some(2), ..QuotasDraft::default() });
    for key in ["k", "l"] {
        let run = rig.submit_keyed((key, "exec"), key, 5);
        rig.succeed(run, 1);
    }
    assert_eq!(rig.submit_to_worker("m", "m"), Applied::Refused(Refusal::KeyRatesFull));
    rig.submit_with_key("known");
    rig.advance(10);
    created(rig.submit_to_worker("m", "m"));
}

#[test]
fn new_key_rate_replaces_the_waits_of_the_old_one() {
    for (new, seconds) in [(EVERY_10_S, 11), (Patch::Clear, 0)] {
        let mut rig = StateFixture::limited(key_rate(DAILY));
        let keys = rig.start_many_keys();
        keys.iter().for_each(|key| _ = rig.submit_to_worker(key, &format!("next-{key}")));
        rig.one(limit(key_rate(new)));
        rig.restart();
        assert_eq!(rig.state.next_wake(), Some(rig.at), "10 keys remain to be reviewed");
        [0, seconds, 0].into_iter().for_each(|seconds| rig.advance(seconds));
        assert_eq!(rig.ready_len(), keys.len());
    }
}

#[test]
fn ordered_run_keeps_its_key_until_it_finishes() {
    for (outcome, again_after_ms) in [(Failed, None), (Interrupted, Some(10_000))] {
        let mut rig = StateFixture::limited(ordered(true));
        let [a, b, c] = ["a", "b", "c"].map(|id| rig.submit_with_key(id));
        let token = rig.start(a, 1);
        rig.one(Command::Close(Close { again_after_ms, ..close(token, outcome) }));
        rig.restart();
        let other = rig.submit_keyed(("other", "exec"), "d", 5);
        assert_eq!(rig.queued(), [other]);
        assert!(rig.key_wait(b).message.ends_with("in order, and task a is ahead of this one"));
        rig.succeed(other, 1);
        rig.advance(10);
        for (run, attempt) in [(a, 2), (b, 1), (c, 1)] {
            assert_eq!(rig.queued(), [run]);
            rig.succeed(run, attempt);
        }
    }
}

#[test]
fn ordered_key_ignores_types_and_priorities() {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    let tasks = [("exec", "a", 1), ("exec", "b", 1), ("other", "c", 5), ("exec", "d", 9)];
    let runs = tasks.map(|(kind, id, priority)| rig.submit_keyed(("k", kind), id, priority));
    rig.one(limit(ordered(true)));
    for run in runs {
        assert_eq!(rig.queued(), [run]);
        rig.succeed(run, 1);
    }
}

#[test]
fn ordered_key_starts_nothing_new_during_a_backoff_whatever_the_per_key_limit() {
    let mut rig = StateFixture::limited(LimitsPatch { per_key: Patch::Set(3), ..ordered(true) });
    let [a, b, c] = ["a", "b", "c"].map(|id| rig.submit_with_key(id));
    let [first, second] = [a, b].map(|run| rig.start(run, 1));
    assert_eq!(rig.queued(), [c]);
    rig.end(second, Failed);
    rig.advance(5);
    rig.end(first, Failed);
    rig.advance(5);
    assert_eq!(rig.queued(), [], "b is due, but a is older");
    rig.advance(5);
    for (run, attempt) in [(a, 2), (b, 2), (c, 1)] {
        assert_eq!(rig.queued(), [run]);
        rig.start(run, attempt);
    }
}

#[test]
fn ordered_key_is_kept_by_a_pause_and_freed_by_a_cancel_a_final_failure_or_the_switch() {
    for way in 0..3 {
        let mut rig = StateFixture::limited(ordered(true));
        let [a, b] = ["a", "b"].map(|id| rig.submit_with_key(id));
        rig.fail(a, 1);
        rig.one(Command::Pause { target: a, note: "" });
        rig.advance(60);
        assert_eq!(rig.queued(), []);
        match way {
            0 => _ = rig.one(Command::Cancel { target: a, key: None }),
            1 => _ = rig.one(limit(ordered(false))),
            _ => {
                rig.one(Command::Resume { target: a, resume_point: None });
                let token = rig.start(a, 2);
                rig.one(Command::Close(Close { retryable: false, ..close(token, Failed) }));
            }
        }
        assert_eq!(rig.queued(), [b], "way {way}");
    }
}

/// The timeout's alarm is set after the entry has evaluated its keys, and must not touch one again.
#[test]
fn ordered_key_is_freed_by_the_queue_timeout_of_its_retry() {
    let mut rig = StateFixture::limited(ordered(true));
    let conditions = Conditions { queue_timeout_ms: Some(5_000), ..Conditions::default() }.boxed();
    let expiring = Profile { key: "k".into(), conditions, ..profile(3) };
    let a = created(rig.run_with(&expiring, &[Command::Create(create("a"))])[0]);
    let b = rig.submit_with_key("b");
    rig.fail(a, 1);
    rig.advance(10);
    assert_eq!(rig.queued(), [a]);
    rig.advance(5);
    assert_eq!(rig.queued(), [b]);
}

#[test]
fn waiting_counts_delayed_paused_and_retried_runs() {
    let mut rig = StateFixture::new();
    let later = Create { start: Start::At(rig.at.plus_micros(5_000_000)), ..create("later") };
    rig.one(Command::Create(later));
    let (paused, retried) = (rig.submit("paused"), rig.submit("retried"));
    rig.one(Command::Pause { target: paused, note: "" });
    rig.fail(retried, 1);
    rig.restart();
    for expected in [(3, 0), (2, 1), (1, 2)] {
        let counts = Vec::from_iter(rig.state.queues().iter().map(|it| (it.waiting, it.ready)));
        assert_eq!(counts, [expected]);
        rig.advance(5);
    }
}

#[test]
fn new_limits_are_refused_below_level_3_or_out_of_range() {
    let burst = |burst| LimitsPatch { burst: Patch::Set(burst), ..LimitsPatch::default() };
    let never = key_rate(Patch::Set(Rate { starts: 0, period_ms: 1 }));
    let old = [key_rate(DAILY), burst(2), ordered(true)].map(|new| (LEVEL_2, new));
    for (level, new) in
        old.into_iter().chain([burst(0), burst(u32::MAX), never].map(|new| (LEVEL_3, new)))
    {
        let answer = StateFixture::new().at_level(level).one(limit(new));
        assert_eq!(answer, Applied::Refused(Refusal::Malformed), "{new:?}");
    }
}
