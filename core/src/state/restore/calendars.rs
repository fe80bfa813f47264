//! Handles schedules from history whose calendars the backup lacks. History does not have a
//! calendar's dates, so calendars always come from the backup.

use alloc::collections::BTreeMap;
use alloc::format;

use super::{RestoreWarning, WarningKind};
use crate::spec::ReasonCode;
use crate::state::State;
use crate::state::rows::schedules::{MissedFire, RunSeries};
use crate::state::view::RunView;

/// The missed fire time after which all of a schedule's runs have been closed. `runs` are those that
/// changed after the backup, which had the series `before`.
pub(super) fn missed_before_closure(
    runs: &BTreeMap<u32, RunView>,
    before: Option<&RunSeries>,
) -> Option<MissedFire> {
    let is_closed = |run: &&RunView| run.reason_code() == Some(ReasonCode::Closed);
    runs.values().next_back().filter(is_closed)?;
    let known = before.map_or(0, |it| it.runs);
    let mut new = runs.values().rev().take_while(|run| run.run.0 > known);
    new.find(|run| !is_closed(run)).map_or_else(|| before?.missed(), MissedFire::of)
}

/// A warning for each calendar that a schedule names and that does not exist (P20.1).
pub(super) fn missing(state: &State) -> impl Iterator<Item = RestoreWarning> {
    let uses = state.calendar_uses().into_iter();
    uses.filter(|(name, _)| !state.calendars().contains_key(name)).map(|(name, used)| {
        let more = if used.count > used.tasks.len() as u64 { " and others" } else { "" };
        WarningKind::CalendarMissing.about_cluster(format!(
            "calendar {name} is not in the backup; create it again, because these schedules cannot \
             fire without it: {}{more}",
            used.tasks.join(", ")
        ))
    })
}
