//! Short scripts for rules of a leader that random workloads almost never reach.

use std::time::Duration;

use dtask_core::api::{BackfillRange, Mutation, Rejection, Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::fair_queue::Principal;
use dtask_core::frame::{Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::InstanceId;
use dtask_core::limits;
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{AttemptOutcome, ConditionsDraft, Overlap, TaskDraft};
use dtask_core::state::MissedFires;

use super::Rig;
use super::rig::{STEP, hello, task};
use crate::check::ledger::queue_matches;
use crate::check::{Verdict, hold};

const SECOND: Duration = Duration::from_secs(1);
/// The changes of cron schedules that a leader plans between two applied entries.
const CRON_CHANGES_MAX: usize = 32;

pub(super) fn run(rng: &mut Rng) -> Verdict {
    moved_schedule()?;
    draining_worker(rng.chance(1, 2))?;
    backlogged_worker()?;
    changing_holders()?;
    many_lines(rng.range(110, 150))?;
    l21_cron_changes_have_a_budget()?;
    s43_only_invalid_workers_are_refused()?;
    s135_apps_share_no_type_on_a_queue(rng)?;
    s135_admitted_app_keeps_its_place()?;
    s137_stopped_attempt_waits_for_a_drain()?;
    s90_stopping_leader_takes_no_work()
}

/// A schedule moves to another queue while its run waits for a retry in the first one.
fn moved_schedule() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let (every_ms, starts_at) = (Some(3_600_000), Some(rig.now.wall + SECOND));
    let schedule =
        |queue| task("s", TaskDraft { queue, every_ms, starts_at, ..TaskDraft::default() });
    rig.submit([schedule("a")]);
    let session = rig.connect(hello(0, 1));
    rig.run_for(2 * SECOND)?;
    rig.finish(session, 1, AttemptOutcome::Interrupted);
    rig.disconnect(session);
    rig.connect(Hello { queues: vec!["b".into()], ..hello(1, 1) });
    rig.mutate(Mutation::Update { task: Box::new(schedule("b")), expected: Default::default() });
    rig.run_for(3 * SECOND)
}

/// A worker drains and sends a heartbeat while an attempt for it is in flight or withheld.
fn draining_worker(is_backlogged: bool) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let session = rig.connect(hello(0, 1));
    rig.run_for(3 * STEP)?;
    rig.sync_turns = 2;
    rig.feed(Input::WorkerBehind { session, behind: is_backlogged });
    rig.submit([task("t", TaskDraft::default())]);
    rig.turn(STEP / 4)?;
    rig.feed(Input::Worker { session, frame: WorkerFrame::Draining });
    for _ in 0..8 {
        rig.workers.values_mut().for_each(|worker| worker.heartbeat_at = Some(rig.now.mono));
        rig.turn(STEP / 4)?;
    }
    Ok(())
}

/// Runs replace each other on a worker whose connection is backlogged.
fn backlogged_worker() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let session = rig.connect(hello(0, 2));
    rig.run_for(3 * STEP)?;
    rig.feed(Input::WorkerBehind { session, behind: true });
    let (every_ms, overlap) = (Some(1_000), Some(Overlap::TerminateRunning));
    rig.submit([task("s", TaskDraft { every_ms, overlap, ..TaskDraft::default() })]);
    rig.run_for(3 * SECOND)
}

/// The slot that a line waits for gets a new holder more often than history records one.
fn changing_holders() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let session = rig.connect(hello(0, 1));
    rig.submit((0..30).map(|number| task(&format!("t{number}"), TaskDraft::default())));
    for _ in 0..20 {
        rig.run_for(3 * SECOND)?;
        rig.finish(session, 1, AttemptOutcome::Succeeded);
    }
    Ok(())
}

/// More lines get a reason than one round of wait entries has room for.
fn many_lines(count: u64) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    rig.submit((0..count).map(|number| {
        let id = format!("t{number}");
        let conditions = ConditionsDraft { require: vec![("task", &id)], ..Default::default() };
        task(&id, TaskDraft { conditions, ..TaskDraft::default() })
    }));
    rig.run_for(8 * SECOND)
}

/// L21: changes that evaluate cron expressions are spread over entries, and all get their reply.
fn l21_cron_changes_have_a_budget() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    rig.submit([task("s", TaskDraft { cron: Some("0 0 * * *"), ..TaskDraft::default() })]);
    rig.run_for(3 * STEP)?;
    let (from, to) = (rig.now.wall.plus_micros(-200_000_000_000), rig.now.wall);
    let range = Some(BackfillRange { from, to, parallel: 1, dry_run: true });
    for mutation in [
        Mutation::Resume { id: "s".into(), missed: MissedFires::Skip, past: None },
        Mutation::Backfill { id: "s".into(), range, request: None, retry: false },
    ] {
        (0..2 * CRON_CHANGES_MAX + 1).for_each(|_| rig.mutate(mutation.clone()));
        let mut replies = Vec::new();
        for _ in 0..5 {
            rig.turn(STEP / 50)?;
            replies.extend(Some(rig.replies.len()).filter(|count| *count > 0));
        }
        let is_spread = replies == [CRON_CHANGES_MAX, CRON_CHANGES_MAX, 1];
        hold!("L21", is_spread, "many of {mutation:?} are answered in groups of {replies:?}");
    }
    Ok(())
}

/// S43: a worker at each limit is welcomed. One beyond it is refused, and so is a second `Hello`.
fn s43_only_invalid_workers_are_refused() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let (valid, text) = (|| hello(0, 1), |length: usize| Box::<str>::from("x".repeat(length)));
    for excess in [0, 1] {
        let (margin, odd) = (Duration::from_millis(excess as u64), ["a", "a\n"][excess]);
        let labels = vec![text(limits::WORKER_NAMES_BYTES_MAX - "job".len() + excess)];
        for hello in [
            Hello { name: text(1 - excess), ..valid() },
            Hello { name: text(limits::NAME_CHARS_MAX + excess), ..valid() },
            Hello { name: odd.into(), ..valid() },
            Hello { app: text(limits::NAME_CHARS_MAX + excess), ..valid() },
            Hello { slots: limits::WORKER_SLOTS_MAX + excess as u32, ..valid() },
            Hello { lease: limits::LEASE_TTL_MIN - margin, ..valid() },
            Hello { lease: limits::LEASE_TTL_MAX + margin, ..valid() },
            Hello { queues: vec![odd.into()], ..valid() },
            Hello { labels, ..valid() },
        ] {
            let instance = InstanceId(rig.now.mono.as_micros());
            let hello = Hello { instance, ..hello };
            let session = rig.connect(hello.clone());
            let refusals = rig.observe(2, STEP)?.into_iter().filter(|effect| {
                matches!(effect, Effect::ToWorker { frame: LeaderFrame::Refused { .. }, .. })
            });
            let outcome = (rig.workers.contains_key(&session), refusals.count());
            hold!("S43", outcome == (excess == 0, excess), "{outcome:?} for {hello:?}");
            if excess == 0 {
                rig.feed(Input::Worker { session, frame: WorkerFrame::Hello(hello) });
                rig.turn(STEP)?;
                hold!("S43", rig.workers.is_empty(), "a session survives its second Hello");
            }
        }
    }
    Ok(())
}

/// S135: a worker is refused exactly if a connected worker of another app serves one of its types
/// on one of its queues, and neither is draining.
fn s135_apps_share_no_type_on_a_queue(rng: &mut Rng) -> Verdict {
    const PATTERNS: [&str; 5] = ["a", "b", "n/a", "n/*", "m/*"];
    const QUEUES: [&str; 6] = ["a", "b", "c", "n/a", "n/b", "m/a"];
    let serves = |it: &Hello, queue: &str| {
        it.queues.is_empty() || it.queues.iter().any(|own| queue_matches(own, queue))
    };
    let collide = |one: &Hello, other: &Hello| {
        [one, other].iter().all(|it| !it.app.is_empty() && !it.draining)
            && one.app != other.app
            && one.kinds.iter().any(|kind| other.kinds.contains(kind))
            && QUEUES.iter().any(|queue| serves(one, queue) && serves(other, queue))
    };
    let (mut rig, mut connected) = (Rig::start(|_| {})?, Vec::new());
    for number in 0..24 {
        let mut some = |names: &[&str], one_in| -> Vec<Box<str>> {
            names.iter().filter(|_| rng.chance(1, one_in)).map(|name| (*name).into()).collect()
        };
        let (kinds, queues) = (some(&["x", "y", "z"], 2), some(&PATTERNS, 4));
        let app = ["", "shop", "blog"][rng.below(3) as usize].into();
        let new = Hello { kinds, queues, app, draining: rng.chance(1, 6), ..hello(number, 1) };
        let must_refuse = connected.iter().any(|(_, other)| collide(&new, other));
        let session = rig.connect(new.clone());
        let is_refused = rig.observe(2, STEP)?.iter().any(|effect| {
            matches!(effect, Effect::ToWorker { frame: LeaderFrame::Refused { .. }, .. })
        });
        hold!(
            "S135",
            is_refused == must_refuse,
            "refused {is_refused}: {new:?} after {connected:?}"
        );
        connected.extend((!is_refused).then_some((session, new)));
        if connected.len() > 2 {
            rig.disconnect(connected.remove(0).0);
        }
    }
    Ok(())
}

/// S135: a refused app does not take the admitted one's place by reaching a new leader first.
fn s135_admitted_app_keeps_its_place() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let worker = |number, app: &str| Hello { app: app.into(), ..hello(number, 1) };
    rig.connect(worker(0, "shop"));
    rig.run_for(3 * STEP)?;
    for (newcomer, does_return) in [(1, true), (2, false)] {
        rig.restart(SECOND);
        while !rig.is_idle() {
            rig.turn(STEP)?;
        }
        rig.connect(worker(newcomer, "blog"));
        rig.run_for(2 * SECOND)?;
        let former = does_return.then(|| rig.connect(worker(0, "shop")));
        rig.run_for(2 * SECOND)?;
        let again = rig.connect(worker(newcomer, "blog"));
        rig.run_for(3 * STEP)?;
        let admitted = Vec::from_iter(rig.workers.keys().copied());
        hold!("S135", admitted == [former.unwrap_or(again)], "{admitted:?} after {former:?}");
    }
    Ok(())
}

/// S137: a stopped attempt keeps its lease exactly while its draining worker runs another.
fn s137_stopped_attempt_waits_for_a_drain() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let session = rig.connect(Hello { lease: 30 * SECOND, ..hello(0, 2) });
    for id in ["neighbor", "stuck"] {
        rig.submit([task(id, TaskDraft::default())]);
        rig.run_for(SECOND)?;
    }
    rig.mutate(Mutation::Cancel { id: "stuck".into(), run: None, request: None, retry: false });
    rig.run_for(20 * SECOND)?;
    rig.feed(Input::Worker { session, frame: WorkerFrame::Draining });
    for still_open in [2, 0] {
        rig.run_for(40 * SECOND)?;
        let open = rig.state().open_attempts().count();
        hold!("S137", open == still_open, "{open} attempts are open, not {still_open}");
        rig.finish(session, 1, AttemptOutcome::Succeeded);
    }
    Ok(())
}

/// S90: an empty submit has an empty result, and a leader that shuts down refuses new work.
fn s90_stopping_leader_takes_no_work() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let empty = rig.request(Principal::Reserved, Request::Submit(Vec::new()));
    rig.feed(Input::Shutdown);
    let late =
        rig.request(Principal::Reserved, Request::Submit(vec![task("t", Default::default())]));
    rig.connect(hello(0, 1));
    rig.turn(STEP)?;
    let is_right = rig.replies.get(&empty) == Some(&Reply::Submitted(Vec::new()))
        && matches!(rig.replies.get(&late), Some(Reply::Rejected(Rejection::Unavailable { .. })))
        && rig.workers.is_empty();
    hold!("S90", is_right, "a leader that shuts down replies {:?}", rig.replies);
    Ok(())
}
