//! S81: a leader records that it is behind when it finds an old due time, and only then.

use std::time::Duration;

use dtask_core::state::{Command, State, WaitEvent};
use dtask_core::time::Timestamp;

use super::plans::Plan;
use crate::check::{Verdict, hold};

/// A leader that is this late is behind.
const LATE: Duration = Duration::from_secs(1);

/// Checks a plan against the state that it was made on. `previous` is the time of the plan before.
pub(super) fn s81_late_leader_is_recorded(
    plan: &Plan<'_>,
    previous: Timestamp,
    state: &State,
) -> Verdict {
    let recorded = plan.commands.iter().find_map(|command| match command {
        Command::Observe(entry) => match entry.event {
            WaitEvent::Overdue { is_behind } => Some(is_behind),
            WaitEvent::Line { .. } | WaitEvent::Leader { .. } => None,
        },
        _ => None,
    });
    let is_old = |due: &Timestamp| plan.at.since(*due) >= LATE;
    let oldest = state.next_wake().into_iter().chain(state.next_fire()).min();
    let has_cause = oldest.as_ref().is_some_and(is_old);
    hold!("S81", recorded != Some(true) || has_cause, "the leader is not behind at {}", plan.at);

    let is_whole = plan.paired.is_some() && plan.is_complete;
    let takes_over = plan.commands.iter().any(|command| {
        matches!(command, Command::Observe(entry)
            if matches!(entry.event, WaitEvent::Leader { is_stall: false, .. }))
    });
    hold!(
        "S81",
        !(is_whole && takes_over) || recorded.is_some(),
        "a new leader does not show that it records backlogs: {:?}",
        plan.commands
    );
    if !is_whole || previous == Timestamp::default() {
        return Ok(());
    }
    let fires = plan.commands.iter().filter_map(|command| match command {
        Command::Fire(fire) => Some(fire.fire_time),
        _ => None,
    });
    // The leader cannot have known of a due time that appeared after its previous plan.
    let late = fires.chain(state.next_wake()).map(|due| due.max(previous)).find(is_old);
    let is_shown = recorded.unwrap_or(plan.was_behind);
    hold!("S81", late.is_none() || is_shown, "{late:?} is overdue, but not in {:?}", plan.commands);
    hold!(
        "S81",
        has_cause || !plan.is_behind,
        "the leader is not behind after {:?}",
        plan.commands
    );
    Ok(())
}
