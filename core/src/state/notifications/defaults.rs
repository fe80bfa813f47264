//! The cluster's default notifications: their scope and limit, node faults and troubles (P17.10).
//! Upholds S48.

use alloc::format;
use core::time::Duration;

use super::message;
use super::notify::{OUTCOME_EVENTS, work};
use crate::id::{RecordRef, Slot};
use crate::limits;
use crate::member::LEVEL_4;
use crate::spec::durable::child;
use crate::spec::{NotifyEvent, TaskMetadata};
use crate::state::changes::Changes;
use crate::state::rows::settings::{ClusterFault, FAULTS_MAX, NotifyWindow, SettingsRow};
use crate::state::{Applied, Refusal, State, TroubleNotice};

impl State {
    /// The settings, if the default notifications apply to this task or run. They do not apply to
    /// tasks that the cluster created, which have a `~` in their ids, except for
    /// [`Self::added_default_url`].
    pub(super) fn defaults_for(&self, source: RecordRef) -> Option<&SettingsRow> {
        let row = self.settings().filter(|row| !row.values.notify.tasks.is_empty())?;
        let applies = self.profile_of(source)?.conditions().uses_default_notify()
            && !self.id_of(source)?.contains('~');
        applies.then_some(row)
    }

    /// The default URL that a hook or a compensation notifies in addition to its own.
    pub(super) fn added_default_url(&self, source: RecordRef, event: NotifyEvent) -> Option<&str> {
        let url = self.settings()?.values.notify.url(event)?;
        let (id, own) = (self.id_of(source)?, self.profile_of(source)?.conditions());
        // A namespace has its own workers and secrets, so an equal URL can be another receiver.
        let is_repeat = own.url(event) == Some(url) && crate::namespace::of(id).is_empty();
        let applies = self.notifies_for_root(id) && OUTCOME_EVENTS.contains(&event);
        (applies && !own.no_default_notify && !is_repeat).then_some(url)
    }

    /// Whether a task notifies the receivers of the task from which it descends (P17.7).
    pub(super) fn notifies_for_root(&self, id: &str) -> bool {
        self.meta.level >= LEVEL_4 && child::is_hook_or_compensation_id(id)
    }

    /// Whether runs without conditions can need an alarm.
    pub(in crate::state) fn has_default_late(&self) -> bool {
        self.settings().is_some_and(|row| row.values.notify.url(NotifyEvent::Late).is_some())
    }

    /// After how long the default `late` notification is due for a run. One-off tasks get none,
    /// because a backlog would need an alarm for each of its tasks.
    pub(in crate::state) fn default_late_after(&self, slot: Slot) -> Option<Duration> {
        if !self.has_default_late() {
            return None;
        }
        let run = self.records.parent_of(slot).map(|_| self.records.reference(slot))?;
        let row = self.defaults_for(run).filter(|row| run.serial.0 >= row.late_from_serial)?;
        self.belongs_to_schedule(run).then(|| Duration::from_millis(row.values.late_after_ms))
    }

    fn belongs_to_schedule(&self, source: RecordRef) -> bool {
        let task = self.task_of(source).and_then(|task| self.records.series(task.slot));
        task.is_some_and(|task| task.recurrence.is_some())
    }

    /// Counts a default notification against the limit. Returns false if it is suppressed.
    pub(super) fn admit_default(&mut self, source: RecordRef, event: NotifyEvent) -> bool {
        let schedule = self.task_of(source).filter(|_| self.belongs_to_schedule(source));
        let (start, schedule) = (self.meta.at, schedule.map(|task| task.serial.0));
        self.cluster.edit_settings(|row| {
            let window =
                row.window.get_or_insert(NotifyWindow { start, ..NotifyWindow::default() });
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
    pub(in crate::state) fn close_notify_window(&mut self, changes: &mut Changes) {
        let window = self.settings().and_then(|row| row.window.as_ref());
        let Some(window) = window.filter(|window| window.end() <= self.meta.at).cloned() else {
            return;
        };
        let settings = self.cluster.edit_settings(|row| {
            row.window = None;
            row.values.clone()
        });
        for (event, count) in NotifyEvent::ALL.into_iter().zip(window.suppressed) {
            let is_skip = matches!(event, NotifyEvent::Missed | NotifyEvent::Overlap);
            let fallback = settings.notify.url(NotifyEvent::Late).filter(|_| is_skip);
            if let Some(url) = settings.notify.url(event).or(fallback).filter(|_| count > 0) {
                let payload = message::summary(url, &settings.ui_url, event, count, window.start);
                self.post_for_cluster("suppressed", payload, changes);
            }
        }
    }

    /// Records the start or end of a fault. Only a change notifies, so a new leader that observes
    /// the same fault sends nothing.
    pub(in crate::state) fn set_fault(
        &mut self,
        fault: ClusterFault,
        active: bool,
        text: &str,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let row = self.settings().ok_or(Refusal::Stale)?;
        let url = row.values.notify.node.as_deref().ok_or(Refusal::Stale)?;
        if row.faults.contains(&fault) == active {
            return Ok(Applied::Done);
        }
        let event = if active { "node_fault" } else { "node_recovered" };
        let payload = message::fault(url, &row.values.ui_url, event, fault, text);
        let is_full = active && row.faults.len() >= FAULTS_MAX;
        if is_full || !self.post_for_cluster(event, payload, changes) {
            return Err(Refusal::Full);
        }
        self.cluster.edit_settings(|row| {
            row.faults.retain(|known| *known != fault);
            row.faults.extend(active.then_some(fault));
        });
        Ok(Applied::Done)
    }

    /// Like [`Self::set_fault`], for a trouble of a queue (P17.16). Upholds S116.
    pub(in crate::state) fn set_trouble(
        &mut self,
        notice: &TroubleNotice,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (settings, open) =
            (&self.settings().ok_or(Refusal::Stale)?.values, self.open_troubles());
        let url = settings.notify.trouble.as_deref().ok_or(Refusal::Stale)?;
        if open.contains_key(&notice.key) == notice.active {
            return Ok(Applied::Done);
        }
        let event = if notice.active { "trouble_began" } else { "trouble_ended" };
        let payload = message::trouble(url, &settings.ui_url, event, notice);
        let is_full = notice.active && open.len() >= limits::OPEN_TROUBLES_MAX;
        if is_full || !self.post_for_cluster(event, payload, changes) {
            return Err(Refusal::Full);
        }
        match notice.active {
            true => self.cluster.troubles.insert(notice.key.clone(), notice.facts.clone()),
            false => drop(self.cluster.troubles.remove(&notice.key)),
        }
        Ok(Applied::Done)
    }

    fn post_for_cluster(
        &mut self,
        event: &str,
        payload: alloc::string::String,
        changes: &mut Changes,
    ) -> bool {
        let id = format!("cluster~{event}.{}", self.meta.next_serial);
        self.spawn_task((&id, ""), &work("", TaskMetadata::default(), None, payload), changes)
            .is_ok()
    }
}
