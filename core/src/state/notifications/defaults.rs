//! The cluster's default notifications: their scope and limit, node faults and troubles (P17.10).
//! Upholds S48.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use super::message;
use super::task::work;
use crate::id::{RecordRef, Slot};
use crate::limits;
use crate::spec::role::Role;
use crate::spec::workflows::steps::TaskNames;
use crate::spec::{NotifyEvent, TaskMetadata};
use crate::state::changes::Changes;
use crate::state::rows::settings::{ClusterFault, FAULTS_MAX, NotifyWindow, SettingsRow};
use crate::state::{Applied, Refusal, State, TroubleNotice};

/// The settings, if the default notifications apply to this task or run instead of its own URLs.
pub(super) fn defaults_for(state: &State, source: RecordRef) -> Option<&SettingsRow> {
    let row = state.settings().filter(|row| !row.values.notify.tasks.is_empty())?;
    let applies = state.profile_of(source)?.conditions().uses_default_notify()
        && gets_defaults(Role::of(state.id_of(source)?));
    applies.then_some(row)
}

const fn gets_defaults(role: Role<'_>) -> bool {
    match role {
        Role::Submitted => true,
        // `follow_ups::added_default_url` reports a failed hook or compensation instead.
        Role::Hook | Role::Compensation => false,
        // The run that waits for the task gets its outcome.
        Role::Step(_) | Role::Child => false,
        // A receiver that is unavailable would cause an endless chain of notifications.
        Role::Notification => false,
    }
}

/// Whether runs without conditions can need an alarm.
pub(in crate::state) fn has_default_late(state: &State) -> bool {
    state.settings().is_some_and(|row| row.values.notify.url(NotifyEvent::Late).is_some())
}

/// After how long the default `late` notification is due for a run. One-off tasks get none,
/// because a backlog would need an alarm for each of its tasks.
pub(in crate::state) fn default_late_after(state: &State, slot: Slot) -> Option<Duration> {
    if !has_default_late(state) {
        return None;
    }
    let run = state.records.parent_of(slot).map(|_| state.records.reference(slot))?;
    let row = defaults_for(state, run).filter(|row| run.serial.0 >= row.late_from_serial)?;
    belongs_to_schedule(state, run).then(|| Duration::from_millis(row.values.late_after_ms))
}

fn belongs_to_schedule(state: &State, source: RecordRef) -> bool {
    let task = state.task_of(source).and_then(|task| state.records.series(task.slot));
    task.is_some_and(|task| task.recurrence.is_some())
}

/// Counts a default notification against the limit. Returns false if it is suppressed.
pub(super) fn admit_default(state: &mut State, source: RecordRef, event: NotifyEvent) -> bool {
    let schedule = state.task_of(source).filter(|_| belongs_to_schedule(state, source));
    let (start, schedule) = (state.meta.at, schedule.map(|task| task.serial.0));
    state.cluster.edit_settings(|row| {
        let window = row.window.get_or_insert(NotifyWindow { start, ..NotifyWindow::default() });
        if window.admit(schedule) {
            return true;
        }
        for count in [&mut window.suppressed[event as usize], &mut row.suppressed] {
            *count = count.saturating_add(1);
        }
        false
    })
}

/// Closes the limit's window if it is over, and sends a summary of each suppressed event.
pub(in crate::state) fn close_notify_window(state: &mut State, changes: &mut Changes) {
    let window = state.settings().and_then(|row| row.window.as_ref());
    let Some(window) = window.filter(|window| window.end() <= state.meta.at).cloned() else {
        return;
    };
    let settings = state.cluster.edit_settings(|row| {
        row.window = None;
        row.values.clone()
    });
    for (event, count) in NotifyEvent::ALL.into_iter().zip(window.suppressed) {
        let is_skip = matches!(event, NotifyEvent::Missed | NotifyEvent::Overlap);
        let fallback = settings.notify.url(NotifyEvent::Late).filter(|_| is_skip);
        if let Some(url) = settings.notify.url(event).or(fallback).filter(|_| count > 0) {
            let payload = message::summary(url, &settings.ui_url, event, count, window.start);
            post_for_cluster(state, "suppressed", payload, changes);
        }
    }
}

/// Records the start or end of a fault. Only a change notifies, so a new leader that observes
/// the same fault sends nothing.
pub(in crate::state) fn set_fault(
    state: &mut State,
    fault: ClusterFault,
    active: bool,
    text: &str,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let row = state.settings().ok_or(Refusal::Stale)?;
    let url = row.values.notify.node.as_deref().ok_or(Refusal::Stale)?;
    if row.faults.contains(&fault) == active {
        return Ok(Applied::Done);
    }
    let event = if active { "node_fault" } else { "node_recovered" };
    let payload = message::fault(url, &row.values.ui_url, event, fault, text);
    let is_full = active && row.faults.len() >= FAULTS_MAX;
    if is_full || !post_for_cluster(state, event, payload, changes) {
        return Err(Refusal::Full);
    }
    state.cluster.edit_settings(|row| {
        row.faults.retain(|known| *known != fault);
        row.faults.extend(active.then_some(fault));
    });
    Ok(Applied::Done)
}

/// Like [`set_fault`], for a trouble of a queue (P17.16). Upholds S116.
pub(in crate::state) fn set_trouble(
    state: &mut State,
    notice: &TroubleNotice,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let (settings, open) = (&state.settings().ok_or(Refusal::Stale)?.values, state.open_troubles());
    let url = settings.notify.trouble.as_deref().ok_or(Refusal::Stale)?;
    if open.contains_key(&notice.key) == notice.active {
        return Ok(Applied::Done);
    }
    let event = if notice.active { "trouble_began" } else { "trouble_ended" };
    let payload = message::trouble(url, &settings.ui_url, event, notice);
    let is_full = notice.active && open.len() >= limits::OPEN_TROUBLES_MAX;
    if is_full || !post_for_cluster(state, event, payload, changes) {
        return Err(Refusal::Full);
    }
    match notice.active {
        true => state.cluster.troubles.insert(notice.key.clone(), notice.facts.clone()),
        false => drop(state.cluster.troubles.remove(&notice.key)),
    }
    Ok(Applied::Done)
}

fn post_for_cluster(
    state: &mut State,
    event: &str,
    payload: String,
    changes: &mut Changes,
) -> bool {
    let id = format!("cluster~{event}.{}", state.meta.next_serial);
    let work = work("", TaskMetadata::default(), None, payload);
    state.spawn_task(TaskNames { id: &id, name: "" }, &work, changes).is_ok()
}
