//! What the audit log shows about the pauses that can have held a run.

use dtask_core::state::view::{RunCause, WaitCode};
use dtask_core::state::{AuditAction, AuditEntry, NO_ACTOR};
use dtask_core::time::Timestamp;

use super::Life;
use crate::world::why::wanted::Detail;

impl Life<'_> {
    /// The actions that begin and end the kind of pause that `code` names. The first one begins it.
    pub(super) fn pause_actions(&self, code: WaitCode) -> &'static [AuditAction] {
        use AuditAction::{Pause, Resume, Trigger};
        match code {
            WaitCode::PausedCluster => &[AuditAction::PauseCluster, AuditAction::ResumeCluster],
            WaitCode::PausedQueue => &[AuditAction::PauseQueue, AuditAction::ResumeQueue],
            _ if self.task.recurrence.is_some() => &[Pause, Resume],
            _ => &[Pause, Resume, Trigger],
        }
    }

    /// The latest row about this kind of pause, if it began one, and whether that certainly lasted.
    pub(super) fn pause_row(&self, code: WaitCode, at: Timestamp) -> Option<(&AuditEntry, bool)> {
        let target = match code {
            WaitCode::PausedCluster => "",
            WaitCode::PausedQueue => self.spec.as_ref()?.queue,
            _ => &self.task.id,
        };
        let actions = self.pause_actions(code);
        let is_about = |it: &&&AuditEntry| *it.target == *target && actions.contains(&it.action);
        let row = self.audit.iter().filter(is_about).rfind(|it| it.at <= at);
        let row = *row.filter(|it| it.action == actions[0])?;
        let history = self.rows.history;
        let (number, _) = history.audit_entries().find(|(_, it)| std::ptr::eq(*it, row))?;
        let is_current = self.task.paused.as_ref().is_some_and(|it| it.since <= row.at);
        let is_certain = *row.by == *NO_ACTOR
            || code == WaitCode::PausedTask && is_current
            || history.waits().any(|(earlier, it)| it.event.line().is_empty() && earlier < number);
        Some((row, is_certain))
    }

    /// The details of the span of a pause that the audit log shows at `at`.
    pub(super) fn paused(&self, code: WaitCode, at: Timestamp) -> Option<Vec<Detail>> {
        let (row, _) = self.pause_row(code, at).filter(|(_, is_certain)| *is_certain)?;
        let by = if row.by.is_empty() { "the cluster key" } else { &row.by };
        let by = (by != NO_ACTOR).then(|| by.into());
        Some(vec![Detail::Pause { by, note: row.detail.clone() }])
    }

    /// Returns `code` if such a pause began at level 1, and may or may not have lasted until `at`.
    pub(super) fn doubted(&self, code: WaitCode, at: Timestamp) -> Option<WaitCode> {
        self.pause_row(code, at).filter(|(_, is_certain)| !is_certain).map(|_| code)
    }

    /// Whether a fire time still waited for its first attempt when the cluster was next resumed.
    pub(super) fn may_be_unfired(&self, at: Timestamp) -> bool {
        let end = self.attempts.first().map_or(self.period.end, |it| it.opened_at);
        let mut resumes = self.audit.iter().filter(|it| it.action == AuditAction::ResumeCluster);
        let may_be_held = end.since(self.run.scheduled_for).as_millis()
            > dtask_core::limits::FIRE_ON_TIME_MS.into()
            && self.task.recurrence.as_ref().is_some_and(|it| it.details.calendar.is_some());
        self.run.cause == RunCause::Schedule
            && (may_be_held || resumes.any(|it| at < it.at && it.at <= end))
    }

    /// Whether a pause from level 1 may hold the run at `at`, before its first attempt.
    pub(super) fn may_lack_pause(&self, at: Timestamp) -> bool {
        use AuditAction::{Resume, Trigger};
        let (task, is_fire) = (self.task, self.run.cause == RunCause::Schedule);
        let resumes = self.audit.iter().filter(|it| it.target == task.id);
        let resumes = resumes.filter(|it| it.action == Resume || it.action == Trigger && !is_fire);
        let resumes = resumes.map(|it| it.at);
        let end = self.attempts.first().map_or(self.period.end, |it| it.opened_at);
        let is_resumed = resumes.clone().any(|time| at < time && time <= end);
        let never_starts = self.attempts.is_empty() && self.run.status.is_terminal();
        let fires = self.others.iter().filter(|it| it.cause == RunCause::Schedule);
        let unpaused = resumes.chain(fires.filter_map(|it| it.started_at));
        let since = unpaused.filter(|time| *time <= at).fold(task.created_at, Timestamp::max);
        let is_first = self.run.cause == RunCause::Submit;
        (is_resumed && (is_fire || is_first) || never_starts && is_first)
            && !self.waits.iter().any(|it| it.event.line().is_empty() && it.at <= since)
    }
}
