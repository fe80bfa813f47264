//! Bursts of more due work than one plan takes. The checkers of the [`Rig`] verify the order and
//! the budgets, and each burst verifies that all its work gets done (L16).

use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{BackfillRange, Mutation};
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::Hello;
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{AttemptOutcome, ConditionsDraft, Misfire, TaskDraft};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Command, LimitsPatch, Patch};

use super::Rig;
use super::rig::{STEP, hello, task};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
/// The most failed runs that a leader logs in a second.
const LOGGED_MAX: usize = 10;

/// After an outage, more fire times are due than one plan takes. Some are on time and some are
/// missed. Then all interval schedules are backfilled at once.
pub(super) fn fire_times(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let (count, end) = (rng.range(270, 330), rig.now.wall + 3 * HOUR);
    let intervals = (0..count).map(|number| {
        let offset = Duration::from_secs(rng.below(20));
        let starts_at =
            Some(end.plus_micros(-10 * HOUR.as_micros() as i64 - offset.as_micros() as i64));
        let every_ms = Some(5 * HOUR.as_millis() as i64);
        task(&format!("s{number}"), TaskDraft { every_ms, starts_at, ..TaskDraft::default() })
    });
    rig.submit(intervals);
    // Each of these misses 180 fire times, which the leader has to count.
    let (cron, misfire) = (Some("* * * * *"), Some(Misfire::Skip));
    let draft = || TaskDraft { cron, misfire, ..TaskDraft::default() };
    rig.submit((0..rng.range(7, 12)).map(|number| task(&format!("c{number}"), draft())));
    rig.run_for(SECOND / 2)?;
    rig.now.wall = end;
    rig.run_for(SECOND)?;
    let due = rig.chain.ledger().next_fire_times().filter(|(_, next)| *next <= end).count();
    hold!("L16", due == 0, "{due} fire times are still due a second after an outage");

    let from = end.plus_micros(-6 * HOUR.as_micros() as i64);
    let range = Some(BackfillRange { from, to: from + 2 * HOUR, parallel: 1, dry_run: false });
    for id in (0..count).map(|number| format!("s{number}").into()) {
        rig.mutate(Mutation::Backfill { id, range, request: None, retry: false });
    }
    rig.run_for(SECOND / 2)?;
    let due = rig.chain.ledger().due_backfills().count();
    hold!("L16", due == 0, "{due} backfills have not advanced");
    Ok(())
}

/// More runs can start than one plan takes and one turn delivers, while new tasks arrive. Then the
/// worker falls silent, and all their leases expire at once.
pub(super) fn starts(rng: &mut Rng) -> Verdict {
    let budget = pick(rng, &[500, 5_000, 20_000]);
    let mut rig = Rig::start(|config| config.delivery_bytes_max = budget)?;
    let count = rng.range(1_010, 1_100);
    let mut draft = |number: u64| {
        let payload = Bytes::from(vec![b'p'; rng.below(100) as usize]);
        let priority = Some(rng.below(3) as u32);
        task(
            &format!("t{number}"),
            TaskDraft { payload, priority, max_retries: Some(0), ..TaskDraft::default() },
        )
    };
    rig.submit((0..count).map(&mut draft));
    rig.run_for(SECOND / 2)?;
    let session = rig.connect(hello(0, 2_000));
    let added = 150;
    for number in 0..added {
        rig.submit([draft(count + number)]);
        rig.feed(Input::WorkerBehind { session, behind: number % 16 == 5 });
        rig.turn(Duration::from_millis(2))?;
    }
    rig.feed(Input::WorkerBehind { session, behind: false });
    rig.run_for(3 * STEP)?;
    let (count, received) =
        (count + added, rig.workers.values().flat_map(|it| &it.attempts).count());
    hold!("L16", received as u64 == count, "a worker has received {received} of {count} attempts");

    rig.finish(session, LOGGED_MAX + 5, AttemptOutcome::Failed);
    rig.workers.values_mut().for_each(|worker| worker.heartbeat_at = None);
    rig.run_for(16 * SECOND)?;
    let open = rig.state().attempts_running();
    hold!("L16", open == 0, "{open} leases of a silent worker have not expired");
    // The first event of a second counts the failures that the previous second left out.
    let logged = Vec::from_iter(rig.effects.iter().filter_map(|effect| match effect {
        Effect::Note(LogEvent::RunFailed { suppressed, .. }) => Some(*suppressed),
        _ => None,
    }));
    let is_limited = logged.len() == 2 * LOGGED_MAX && logged.iter().sum::<u64>() == 5;
    hold!("B1", is_limited, "2 bursts of failures are logged as {logged:?}");
    Ok(())
}

/// Few or many timers fall due in the turn in which new tasks ask for the same slots.
pub(super) fn timers(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let sessions = ["a", "b"].map(|queue| {
        rig.connect(Hello { queues: vec![queue.into()], ..hello(u64::from(queue == "a"), 120) })
    });
    for (round, count) in [rng.range(1, 100), 100, 101].into_iter().enumerate() {
        let at = Some(rig.now.wall + 3 * STEP);
        let draft = |queue, at| TaskDraft { queue, at, ..TaskDraft::default() };
        rig.submit((0..count).map(|number| task(&format!("t{round}-{number}"), draft("a", at))));
        rig.run_for(3 * STEP)?;
        let queues = if rng.chance(1, 2) { ["a", "b"] } else { ["b", "a"] };
        rig.submit(queues.map(|queue| task(&format!("{queue}{round}"), draft(queue, None))));
        rig.run_for(3 * STEP)?;
        let open = rig.state().attempts_running();
        hold!("L16", open == count + 2, "{open} of {count} timers and 2 new tasks have started");
        for session in sessions {
            rig.finish(session, usize::MAX, AttemptOutcome::Succeeded);
        }
    }
    Ok(())
}

/// Broadcasts of several classes have more steps than one plan begins.
pub(super) fn broadcasts(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let workers = 24;
    (0..workers).for_each(|number| _ = rig.connect(hello(number, 1)));
    rig.run_for(SECOND / 2)?;
    let count = rng.range(42, 48);
    rig.submit((0..count).map(|number| {
        let conditions = ConditionsDraft { broadcast: true, ..ConditionsDraft::default() };
        let (queue, priority) = (pick(rng, &["a", "b"]), Some(rng.below(3) as u32));
        task(
            &format!("t{number}"),
            TaskDraft { queue, priority, conditions, ..TaskDraft::default() },
        )
    }));
    rig.run_for(SECOND / 2)?;
    let tasks = rig.state().live_tasks();
    hold!("L16", tasks == count * (1 + workers), "{count} broadcasts have made {tasks} tasks");
    Ok(())
}

/// A limit on a queue makes the leader index more classes again than one plan takes. Meanwhile no
/// run may start out of order.
pub(super) fn classes(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let count = rng.range(2_010, 2_050);
    rig.submit((0..count).map(|number| {
        let id = format!("t{number}");
        let conditions =
            ConditionsDraft { prefer: vec![("task", &id)], ..ConditionsDraft::default() };
        task(&id, TaskDraft { queue: "a", conditions, ..TaskDraft::default() })
    }));
    rig.run_for(2 * STEP)?;
    let new = LimitsPatch { concurrency: Patch::Set(3), ..LimitsPatch::default() };
    rig.mutate(Mutation::SetQueueLimits { queue: "a".into(), new });
    rig.connect(hello(0, 5));
    rig.turn(STEP)?;
    rig.submit([task("new", TaskDraft::default())]);
    rig.run_for(4 * STEP)?;
    let open = rig.state().attempts_running();
    hold!("L16", open == 4, "{open} runs have started in {count} classes");
    Ok(())
}

/// A worker returns while its retirement is in flight. The leader's start on it is refused, so it
/// must pause its planning, and register the worker again.
pub(super) fn retirement(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let sessions = [0, 1].map(|number| rig.connect(hello(number, 1)));
    rig.run_for(SECOND / 2)?;
    for session in sessions {
        rig.disconnect(session);
        rig.turn(rng.range(1, 200) as u32 * SECOND)?;
    }
    rig.submit([task("t", TaskDraft::default())]);
    rig.sync_turns = 2;
    let retires = |rig: &Rig| {
        let entries = rig.proposed.iter().filter_map(|entry| EntryRef::parse(&entry.data).ok());
        let mut commands = entries.flat_map(|entry| entry.commands().flatten());
        commands.any(|command| matches!(command, Command::RetireInstance { .. }))
    };
    // Short turns between the long ones keep the disk from looking slow.
    for turn in 0..700 {
        rig.turn(if turn % 4 == 3 { 4 * SECOND } else { STEP })?;
        if retires(&rig) {
            break;
        }
    }
    rig.connect(hello(0, 1));
    (0..40).try_for_each(|_| rig.turn(STEP / 8))?;
    let open = rig.state().attempts_running();
    hold!("L16", open == 1, "a worker that returned during its retirement gets no attempt");
    for _ in 0..70 {
        rig.turn(10 * SECOND)?;
    }
    let registered = rig.chain.ledger().instances().count();
    hold!("L16", registered == 1, "{registered} instances are registered, and 1 is connected");
    Ok(())
}
