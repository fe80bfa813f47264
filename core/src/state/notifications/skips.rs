//! Notifications for fire times that get no run: `missed` and `overlap`, each once per streak. They
//! exist from feature level 2. Upholds S40.
//!
//! A task with no URL for one of these events uses its URL for `late`, because a run that never
//! starts is also late.
//!
//! A fire time that a calendar holds has no run yet. It notifies `late`, once for each hold.

use core::time::Duration;

use super::defaults::defaults_for;
use super::message::{Notice, Subject};
use super::notify::{notify_url, post_notice};
use crate::id::{RecordRef, Serial};
use crate::invariant::Assume;
use crate::spec::{NotifyEvent, ReasonCode};
use crate::state::changes::Changes;
use crate::state::rows::schedules::{Notified, RunSeries};
use crate::state::view::RunView;
use crate::state::{Fire, State};
use crate::time::Timestamp;

pub(in crate::state) struct StreakEvent {
    task: RecordRef,
    fire_time: Timestamp,
    /// The serial of the fire time's run.
    serial: Serial,
    cause: SkipCause,
}

enum SkipCause {
    /// The misfire policy skips the fire time.
    Misfire,
    /// This unfinished run costs the schedule a fire time.
    Overlap(RunView),
    /// No fire time is lost, so both streaks end.
    None,
}

/// Classifies a fire time before its run is created. Returns `None` if it affects no streak.
pub(in crate::state) fn classify_skip(state: &State, fire: &Fire<'_>) -> Option<StreakEvent> {
    if !state.rules().notifies_of_skips() {
        return None;
    }
    let schedule = state.records.series(fire.target.slot)?;
    let is_silent = state.profile_of(fire.target)?.conditions().notify.is_empty()
        && defaults_for(state, fire.target).is_none();
    if is_silent && schedule.notified == Notified::default() {
        return None;
    }
    let cause = match fire.skip {
        Some(why) if why == ReasonCode::Misfire.as_str() => SkipCause::Misfire,
        // An operator asked for any other skip.
        Some(_) => return None,
        None => blocking_run(state, schedule).map_or(SkipCause::None, SkipCause::Overlap),
    };
    let serial = Serial(state.meta.next_serial);
    Some(StreakEvent { task: fire.target, fire_time: fire.fire_time, serial, cause })
}

fn blocking_run(state: &State, schedule: &RunSeries) -> Option<RunView> {
    let oldest = state.records.exclusive_runs(schedule).next();
    let (oldest, _) = oldest.filter(|_| state.records.loses_fire_time(schedule))?;
    Some(RunView { reason: ReasonCode::Overlap.as_str().into(), ..state.run_view(oldest)? })
}

/// Sends the notification that starts a streak, or ends the streak. The task is touched, and the
/// run of the fire time exists.
pub(in crate::state) fn notify_of_skip(
    state: &mut State,
    skip: StreakEvent,
    changes: &mut Changes,
) {
    let slot = skip.task.slot;
    let Some(schedule) = state.records.require_series(slot) else { return };
    let Notified { missed, overlap } = schedule.notified;
    let notified = match &skip.cause {
        SkipCause::None => Notified::default(),
        SkipCause::Misfire => {
            let run = schedule.last_run.clone().filter(|_| !missed);
            let sent =
                run.is_some_and(|run| post_skip(state, &skip, NotifyEvent::Missed, run, changes));
            Notified { missed: missed || sent, overlap }
        }
        SkipCause::Overlap(run) => Notified {
            missed: false,
            overlap: overlap || post_skip(state, &skip, NotifyEvent::Overlap, run.clone(), changes),
        },
    };
    if let Some(schedule) = state.edit(slot).series() {
        schedule.notified = notified;
    }
}

fn post_skip(
    state: &mut State,
    skip: &StreakEvent,
    event: NotifyEvent,
    run: RunView,
    changes: &mut Changes,
) -> bool {
    let own = state.profile_of(skip.task).assume("a schedule that fires exists");
    let Some(conditions) = own.map(|own| own.conditions()) else { return false };
    let late_after = defaults_for(state, skip.task)
        .map_or(conditions.late_after(), |row| Duration::from_millis(row.values.late_after_ms));
    // An occasional overrun of a short period does not warrant a `late` notification.
    let is_late =
        event == NotifyEvent::Missed || skip.fire_time.since(run.scheduled_for) >= late_after;
    let fallback = notify_url(state, skip.task, NotifyEvent::Late).filter(|_| is_late);
    let Some(url) = notify_url(state, skip.task, event).or(fallback) else { return false };
    let notice = Notice { event, url: url.into(), subject: Subject::Run(run), serial: skip.serial };
    post_notice(state, skip.task, &notice, defaults_for(state, skip.task).is_some(), changes)
}

/// Notifies that a fire time is held (P20.6). A task with no URL for `late` uses that for `missed`.
pub(in crate::state) fn notify_of_hold(
    state: &mut State,
    task: RecordRef,
    fire_time: Timestamp,
    reason: &str,
    changes: &mut Changes,
) {
    let event = NotifyEvent::Late;
    let url = notify_url(state, task, event).or(notify_url(state, task, NotifyEvent::Missed));
    let Some(url) = url else { return };
    let subject = Subject::Held { fire_time, reason: reason.into() };
    let notice = Notice { event, url: url.into(), subject, serial: Serial(state.meta.next_serial) };
    post_notice(state, task, &notice, defaults_for(state, task).is_some(), changes);
}
