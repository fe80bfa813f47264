//! When a leader acts: at its own deadlines and on fire times that a binary with
//! other time zone tables has computed.

use std::time::Duration;

use dtask_core::api::{Mutation, RecentFailures, Rejection, Reply};
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::Hello;
use dtask_core::spec::{Misfire, NewTask, Rate, RecurrenceRule, Schedule, TaskDraft};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{Command, Create, LimitsPatch, Patch, Start};
use dtask_core::time::Timestamp;

use super::rig::{hello, task};
use super::solo::{START, Solo};
use crate::check::{Verdict, hold};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

pub(super) fn run() -> Verdict {
    l6_deadlines_are_exact()?;
    s15_fire_times_follow_the_leaders_tables()?;
    s27_unknown_time_zone_blocks_only_its_schedule()
}

/// L6: a timer, a fire time, a rate limit and a lease each wake the leader on time.
fn l6_deadlines_are_exact() -> Verdict {
    let mut solo = Solo::start()?;
    solo.greet(hello(0, 9))?;
    let rate = Patch::Set(Rate { starts: 1, period_ms: 4_000 });
    let new = LimitsPatch { rate, ..LimitsPatch::default() };
    solo.mutate(Mutation::SetQueueLimits { queue: "slow".into(), new })?;
    let (every_ms, starts_at) = (Some(3_600_000), Some(START + 2 * SECOND));
    solo.submit([
        task("timer", TaskDraft { at: Some(START + SECOND), ..TaskDraft::default() }),
        task("schedule", TaskDraft { every_ms, starts_at, ..TaskDraft::default() }),
        task("first", TaskDraft { queue: "slow", ..TaskDraft::default() }),
        task("second", TaskDraft { queue: "slow", ..TaskDraft::default() }),
    ])?;
    solo.run_for(16 * SECOND)?;
    // A start can be up to 100 ms ahead of the rate.
    let times = Vec::from_iter(solo.starts.iter().map(|it| it.0.since(START).as_millis()));
    let open = solo.state.attempts_running();
    let is_on_time = matches!(times[..], [0, 1_000, 2_000, 3_900..=4_000]) && open == 2;
    hold!("L6", is_on_time, "runs start at {times:?} ms, and {open} leases last beyond 16 s");
    Ok(())
}

/// A cron schedule in any zone, even one that this binary does not know.
fn schedule(expr: &str, name: &str, misfire: Misfire) -> NewTask {
    let mut new =
        task("s", TaskDraft { cron: Some(expr), misfire: Some(misfire), ..Default::default() });
    if let Schedule::Recurring(recurrence) = &mut new.schedule
        && let RecurrenceRule::Cron { zone, .. } = &mut recurrence.rule
    {
        *zone = name.into();
    }
    new
}

/// Commits a schedule as another leader would, with the first fire time `next`.
fn inherit(solo: &mut Solo, task: NewTask, next: Timestamp) -> Verdict {
    let NewTask { id, name, payload, priority, profile, archived_upstreams, .. } = task;
    let Schedule::Recurring(recurrence) = task.schedule else { unreachable!("it is a schedule") };
    let start = Start::Recurring { recurrence, next: Some(next), position: Default::default() };
    solo.commit(|entry| {
        let (id, name, payload, profile) = (&*id, &*name, &*payload, entry.intern(&profile));
        let (is_resend, absent_as_of, open, trace) = Default::default();
        entry.push(&Command::Create(Create {
            id,
            name,
            payload,
            profile,
            priority,
            is_resend,
            absent_as_of,
            is_id_generated: false,
            start,
            open,
            archived_upstreams,
            trace,
        }))
    })
}

/// S15: a stored fire time moves to the occurrence that it stands for, which then runs once. A new
/// leader moves it at once, and otherwise it moves when it is due, unless that would lose the run.
fn s15_fire_times_follow_the_leaders_tables() -> Verdict {
    // The hours are in UTC, which is 1 hour behind the zone.
    for (expr, misfire, is_elected, stored, expected) in [
        ("0 12 * * *", Misfire::Skip, true, 12, &[11][..]),
        ("0 12 * * *", Misfire::Skip, false, 10, &[11]),
        ("0 12 * * *", Misfire::Skip, false, 12, &[12]),
        ("0 12 * * *", Misfire::FireOnce, false, 12, &[11]),
        ("0 12,13 * * *", Misfire::Skip, true, 12, &[11, 12]),
        ("0 12,14 * * *", Misfire::Skip, true, 12, &[11, 13]),
    ] {
        let mut solo = Solo::start()?;
        inherit(&mut solo, schedule(expr, "Etc/GMT-1", misfire), START + stored * HOUR)?;
        if is_elected {
            solo.elect()?;
        }
        let mut hours = Vec::new();
        for hour in 10..15 {
            solo.skip((START + hour * HOUR).since(solo.now.wall));
            solo.greet(Hello { lease: HOUR, ..hello(hour.into(), 9) })?;
            for (_, run) in std::mem::take(&mut solo.starts) {
                hours.push(run.scheduled_for.since(START).as_secs() / 3_600);
                solo.finish(&run)?;
            }
        }
        hold!("S15", hours == expected, "{expr}, stored as {stored}, runs for {hours:?}");
    }
    Ok(())
}

/// S27: a schedule in an unknown zone waits, and says why. It fires once its zone is corrected.
fn s27_unknown_time_zone_blocks_only_its_schedule() -> Verdict {
    let (mut solo, in_zone) = (Solo::start()?, |zone| schedule("* * * * *", zone, Misfire::Skip));
    inherit(&mut solo, in_zone("Mars/Olympus"), START + SECOND)?;
    solo.run_for(3 * SECOND)?;
    solo.submit([task("other", TaskDraft::default())])?;
    let Solo { leader, state, now, effects, .. } = &solo;
    let wait = state.find("s").and_then(|task| leader.task_view(task, state)?.wait);
    let warns = |it: &&Effect| matches!(it, Effect::Note(LogEvent::Warning { text, .. }) if text.contains("Olympus"));
    let troubles = leader.troubles(*now, state, &RecentFailures::default());
    let is_reported = wait.as_ref().is_some_and(|it| it.code == WaitCode::UnknownCalendar)
        && effects.iter().filter(warns).count() == 1
        && matches!(&troubles, Reply::Troubles { troubles, .. } if troubles.len() == 1);
    hold!("S27", is_reported, "an unknown zone shows as {wait:?}, {troubles:?} and {effects:?}");
    for (zone, is_known) in [("Mars/Gale", false), ("UTC", true)] {
        let update =
            Mutation::Update { task: Box::new(in_zone(zone)), expected: Default::default() };
        let reply = solo.mutate(update)?;
        let is_refused = matches!(&reply, Reply::Rejected(Rejection::Invalid { field, .. }) if **field == *"timezone");
        let is_blocked = solo.leader.blocked_schedules() > 0;
        hold!("S34", [is_refused, is_blocked] == [!is_known; 2], "a move to {zone} gets {reply:?}");
    }
    Ok(())
}
