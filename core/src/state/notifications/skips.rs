//! Notifications for fire times that get no run: `missed` and `overlap`, each once per streak. They
//! exist from feature level 2. Upholds S40.
//!
//! A task with no URL for one of these events uses its URL for `late`, because a run that never
//! starts is also late.

use core::time::Duration;

use super::message::Notice;
use crate::id::{RecordRef, Serial};
use crate::invariant::Assume;
use crate::member::LEVEL_2;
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

impl State {
    /// Classifies a fire time before its run is created. Returns `None` if it affects no streak.
    pub(in crate::state) fn classify_skip(&self, fire: &Fire<'_>) -> Option<StreakEvent> {
        if self.meta.level < LEVEL_2 {
            return None;
        }
        let schedule = self.records.series(fire.target.slot)?;
        let is_silent = self.profile_of(fire.target)?.conditions().notify.is_empty()
            && self.defaults_for(fire.target).is_none();
        if is_silent && schedule.notified == Notified::default() {
            return None;
        }
        let cause = match fire.skip {
            Some(why) if why == ReasonCode::Misfire.as_str() => SkipCause::Misfire,
            // An operator asked for any other skip.
            Some(_) => return None,
            None => self.blocking_run(schedule).map_or(SkipCause::None, SkipCause::Overlap),
        };
        let serial = Serial(self.meta.next_serial);
        Some(StreakEvent { task: fire.target, fire_time: fire.fire_time, serial, cause })
    }

    fn blocking_run(&self, schedule: &RunSeries) -> Option<RunView> {
        let oldest = self.records.exclusive_runs(schedule).next();
        let (oldest, _) = oldest.filter(|_| self.records.loses_fire_time(schedule))?;
        Some(RunView { reason: ReasonCode::Overlap.as_str().into(), ..self.run_view(oldest)? })
    }

    /// Sends the notification that starts a streak, or ends the streak. The task is touched, and the
    /// run of the fire time exists.
    pub(in crate::state) fn notify_of_skip(&mut self, skip: StreakEvent, changes: &mut Changes) {
        let slot = skip.task.slot;
        let Some(schedule) = self.records.require_series(slot) else { return };
        let Notified { missed, overlap } = schedule.notified;
        let notified = match &skip.cause {
            SkipCause::None => Notified::default(),
            SkipCause::Misfire => {
                let run = schedule.last_run.clone().filter(|_| !missed);
                let sent =
                    run.is_some_and(|run| self.post_skip(&skip, NotifyEvent::Missed, run, changes));
                Notified { missed: missed || sent, overlap }
            }
            SkipCause::Overlap(run) => Notified {
                missed: false,
                overlap: overlap
                    || self.post_skip(&skip, NotifyEvent::Overlap, run.clone(), changes),
            },
        };
        if let Some(schedule) = self.edit(slot).series() {
            schedule.notified = notified;
        }
    }

    fn post_skip(
        &mut self,
        skip: &StreakEvent,
        event: NotifyEvent,
        run: RunView,
        changes: &mut Changes,
    ) -> bool {
        let own = self.profile_of(skip.task).assume("a schedule that fires exists");
        let Some(conditions) = own.map(|own| own.conditions()) else { return false };
        let late_after = self
            .defaults_for(skip.task)
            .map_or(conditions.late_after(), |row| Duration::from_millis(row.values.late_after_ms));
        // An occasional overrun of a short period does not warrant a `late` notification.
        let is_late =
            event == NotifyEvent::Missed || skip.fire_time.since(run.scheduled_for) >= late_after;
        let fallback = self.notify_url(skip.task, NotifyEvent::Late).filter(|_| is_late);
        let Some(url) = self.notify_url(skip.task, event).or(fallback) else { return false };
        let notice = Notice { event, url: url.into(), run, serial: skip.serial };
        self.post_notice(skip.task, &notice, self.defaults_for(skip.task).is_some(), changes)
    }
}
