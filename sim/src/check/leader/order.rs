//! Checks the duties of which one plan takes only a limited amount: fire times, backfills, and the
//! beginning of workflows and broadcasts. A plan takes them in order (L13), leaves none out while
//! its budget lasts (L16), stays within that budget (B1), and holds back what must wait (S68).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::limits::{EXPRESSIONS_PER_TURN_MAX, FIRE_ON_TIME_MS, STEPS_MAX};
use dtask_core::spec::schedule;
use dtask_core::state::{Command, Fire, ReadyRun, State};

use super::Turn;
use super::plans::Plan;
use super::sessions::SessionModel;
use crate::check::ledger::{Ledger, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// The most fire times in a plan, and likewise backfill runs.
const FIRES_MAX: usize = 256;
/// The cron searches after which a plan takes no further fire time.
const SEARCHES_MAX: u32 = 1_000;

/// Checks a plan. `were_gathered` tells whether the workers had reconnected before this turn.
pub(super) fn check(
    plan: &Plan<'_>,
    state: &State,
    sessions: &SessionModel,
    were_gathered: bool,
    turn: &Turn<'_>,
) -> Verdict {
    if plan.paired.is_none() || !plan.is_complete || !turn.is_current || turn.is_degraded {
        return Ok(());
    }
    let fires = plan.commands.iter().filter_map(|command| match command {
        Command::Fire(fire) => Some(fire),
        _ => None,
    });
    let (backfills, fires): (Vec<_>, Vec<_>) = fires.partition(|fire| fire.is_backfill);
    if !fires.is_empty() || state.next_fire().is_some_and(|due| due <= plan.at) {
        l13_fire_times_are_in_order(&fires, plan, state, turn.ledger)?;
    }
    if state.outbox_bytes() > turn.backlog_limit / 4 * 3 {
        hold!("S68", backfills.is_empty(), "{backfills:?} adds to a full history backlog");
    } else if state.due_backfills().next().is_some() && !is_spent(&backfills, plan, state)? {
        let advanced: BTreeSet<u64> = backfills.iter().map(|it| it.target.serial.0).collect();
        let left = turn.ledger.due_backfills().find(|(task, _)| !advanced.contains(task));
        hold!("L16", left.is_none(), "the backfill of {left:?} does not advance");
    }
    l13_steps_begin_in_order(plan, state, sessions, were_gathered, turn)
}

/// L13: fire times that are on time go before missed ones, and each group is taken oldest first.
fn l13_fire_times_are_in_order(
    fires: &[&Fire<'_>],
    plan: &Plan<'_>,
    state: &State,
    ledger: &Ledger,
) -> Verdict {
    let at = plan.at;
    let missed = at.plus_micros(-1_000 * FIRE_ON_TIME_MS as i64);
    let firing = ledger
        .live_schedules()
        .filter(|(_, task)| task.paused.is_none() && ledger.queue_paused_at("").is_none())
        .filter(|(_, task)| task.hold().is_none());
    let mut due: Vec<_> = firing
        .filter_map(|(serial, task)| match task.kind {
            RecordKind::Recurring { next: Some(next), .. } if next <= at => {
                Some((next <= missed, next, serial))
            }
            _ => None,
        })
        .collect();
    // A schedule whose calendars have changed is first planned again, which S127 checks (P20.4).
    due.retain(|&(.., serial)| {
        !plan
            .commands
            .iter()
            .any(|it| matches!(it, Command::Reschedule(it) if it.target.serial.0 == serial))
    });
    due.sort_unstable();
    let fired: Vec<u64> = fires.iter().map(|fire| fire.target.serial.0).collect();
    let is_in_order = due.iter().map(|it| &it.2).take(fired.len()).eq(&fired);
    hold!("L13", is_in_order, "at {at} the schedules {fired:?} fire, but {due:?} are due");
    let is_done = is_spent(fires, plan, state)? || fired.len() == due.len();
    hold!("L16", is_done, "at {at} only {} of {} due schedules fire", fired.len(), due.len());
    Ok(())
}

/// Whether these fire times may have used up a plan's budget. B1: all but the last are within it.
fn is_spent(fires: &[&Fire<'_>], plan: &Plan<'_>, state: &State) -> Result<bool, Violation> {
    // Each time of day that calendars move counts once to plan it again, and once to fire.
    let times = |task| state.position(task).map_or(0, |it| it.0.len() as u32);
    let moves = plan.commands.iter().filter_map(|command| match command {
        Command::Reschedule(it) => {
            Some(schedule::cost(state.recurrence(it.target)?) + times(it.target))
        }
        _ => None,
    });
    let (at, mut searches, mut expressions) = (plan.at, 0, moves.sum::<u32>());
    for (count, fire) in fires.iter().enumerate() {
        let is_within = count < FIRES_MAX && searches <= SEARCHES_MAX;
        hold!("B1", is_within, "{fire:?} follows {count} fire times and {searches} searches");
        let Some(recurrence) = state.recurrence(fire.target) else { continue };
        let late = match fire.skip {
            _ if fire.is_backfill => Duration::ZERO,
            Some("paused") => Duration::MAX,
            _ => at.since(fire.fire_time),
        };
        searches += schedule::searches(recurrence, late, fire.also_missed);
        expressions += schedule::cost(recurrence) + 2 * times(fire.target);
    }
    Ok(fires.len() >= FIRES_MAX
        || searches > SEARCHES_MAX
        || expressions >= EXPRESSIONS_PER_TURN_MAX)
}

/// L13: workflows and broadcasts begin oldest first, and take no concurrency key from an older run.
/// S68: a broadcast waits for the workers of the previous leader, and both wait for due alarms.
fn l13_steps_begin_in_order(
    plan: &Plan<'_>,
    state: &State,
    sessions: &SessionModel,
    were_gathered: bool,
    turn: &Turn<'_>,
) -> Verdict {
    let Some((pairings, classes)) = &plan.paired else { return Ok(()) };
    let is_free = |run: &ReadyRun| {
        let mut opened = pairings.iter().filter_map(|it| it.key_position);
        !state.is_key_full(run.key)
            && !opened.any(|(key, sequence)| Some(key) == run.key && sequence < run.sequence)
    };
    // The runs that may begin, each with its sequence number and whether it must.
    let mut waiting = BTreeMap::new();
    for &class in classes.iter().filter(|_| !state.has_overdue_alarms()) {
        let Some((queue, kind, needs)) = state.names_of(class) else { continue };
        if needs.broadcast && !sessions.are_gathered(turn.now.mono) {
            continue;
        }
        // A worker that is welcomed in this turn may have missed the plan.
        let has_worker = were_gathered
            && sessions.changed_at < turn.now.mono
            && sessions.serving(queue, kind).any(|it| it.meets(needs));
        let must = !needs.broadcast || has_worker;
        let runs = state.ready(class).filter(is_free);
        waiting.extend(runs.map(|run| (run.target, (run.sequence, must))));
    }
    let (mut latest, mut steps) = (0, 0);
    for command in &plan.commands {
        let Command::Begin { target, workers } = command else { continue };
        let run = waiting.remove(target);
        hold!("S68", run.is_some(), "{command:?} is proposed, but the run must wait");
        let Some((sequence, _)) = run else { continue };
        hold!("L13", sequence >= latest, "{command:?} begins after a newer run");
        hold!("B1", steps < STEPS_MAX, "{command:?} follows {steps} steps in one plan");
        (latest, steps) = (sequence, steps + 1 + workers.len() + state.steps_len(*target));
    }
    let is_left_out =
        |(sequence, must): &&(u64, bool)| *must && (steps < STEPS_MAX || *sequence < latest);
    let left = waiting.iter().find(|(_, run)| is_left_out(run));
    hold!("L16", left.is_none(), "{left:?} does not begin, in a plan of {steps} steps");
    Ok(())
}
