//! Finds what held a run before it entered its line: an upstream task or another run.

use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::{Overlap, ReasonCode};
use dtask_core::state::view::{RunCause, RunView, TaskStatus, WaitCode, WaitView};
use dtask_core::time::Timestamp;

use super::{Causes, Wait};
use crate::why::specs::Spec;
use crate::why::{Claim, Span};

impl Causes<'_> {
    /// What holds the run now and since when, if the task's wait reason is about this run.
    pub(super) fn current_hold(&self, wait: &Wait<'_>) -> Option<(WaitCode, Timestamp)> {
        let (task, run) = (self.question.task, &self.facts.run.view);
        let is_shown = wait.next.is_none()
            && run.status == TaskStatus::Waiting
            && task.status != TaskStatus::Ready
            && run.run.0 == task.runs_count;
        // The time of a compensation's reason includes the wait for children that preceded it.
        let is_dated = |wait: &&WaitView| wait.code != WaitCode::Compensating;
        task.wait.as_ref().filter(|_| is_shown).filter(is_dated).map(|wait| (wait.code, wait.since))
    }

    /// The task or run that held this run at `at`. If the rows show none, returns the kinds that
    /// they do not rule out.
    pub(super) fn hold_at(
        &self,
        wait: &Wait<'_>,
        spec: &Spec<'_>,
        at: Timestamp,
        knows_pauses: bool,
        may_follow_stale: bool,
    ) -> Result<Span, Vec<WaitCode>> {
        let (question, run) = (self.question, &self.facts.run.view);
        let mut possible = Vec::new();
        let upstreams = &question.task.profile.conditions().after;
        if wait.previous.is_none() && !upstreams.is_empty() {
            let open = self.upstreams.iter().filter(|(_, end)| at < *end);
            if run.cause == RunCause::Submit && open.clone().next().is_some() {
                let tasks: Vec<_> = open.filter_map(|(id, _)| question.task_name(id)).collect();
                let span = match tasks.is_empty() {
                    true => self.held(WaitCode::Dependency, wait),
                    false => Span::wait(WaitCode::Dependency, Claim::Upstreams(tasks.clone())),
                };
                return Ok(Span { tasks, ..span });
            }
            let is_known = self.upstreams.len() == upstreams.len() && run.cause == RunCause::Submit;
            possible.extend((!is_known).then_some(WaitCode::Dependency));
        }
        let exclusive = spec.recurrence.filter(|it| it.overlap != Overlap::Allow);
        if let Some(recurrence) = exclusive.filter(|_| wait.previous.is_none())
            && run.cause != RunCause::Backfill
        {
            let jitter = Duration::from_millis(recurrence.details.jitter_ms);
            let others = self.facts.others.iter().map(|other| &other.view);
            let mut others = others.filter(|other| may_block(other, at));
            // A manual run may have been exempt from the overlap policy, which no row records. A
            // run that has not started blocks no other while the task is paused.
            let blocks = |other: &&RunView| {
                other.run < run.run
                    && [other.cause, run.cause] == [RunCause::Schedule; 2]
                    && (knows_pauses && other.scheduled_for + jitter <= at
                        || other.started_at.is_some_and(|it| it <= at))
                    && wait.next.is_none_or(|next| {
                        other.finished_at.is_some_and(|end| end <= next.view.opened_at)
                    })
            };
            if let Some(other) = others.clone().rfind(blocks) {
                return Ok(Span::wait(WaitCode::PreviousRun, Claim::PreviousRun(other.run)));
            }
            let may_be_blocked = others.next().is_some() || may_follow_stale;
            possible.extend(may_be_blocked.then_some(WaitCode::PreviousRun));
        }
        match self.current_hold(wait).filter(|(_, since)| *since <= at) {
            Some((code, _)) => Ok(self.held(code, wait)),
            None => Err(possible),
        }
    }

    pub(super) fn held(&self, code: WaitCode, wait: &Wait<'_>) -> Span {
        if let Some(suspension) = wait.suspension.filter(|it| it.code == code) {
            return suspension.span();
        }
        let claim = match wait.previous.filter(|_| code == WaitCode::Backoff) {
            Some(attempt) => Claim::Retry { after_attempt: attempt.attempt },
            None => Claim::Waited(code),
        };
        Span::wait(code, claim)
    }
}

/// Whether a run was unfinished at `at`, and may have counted for its task's overlap policy.
pub(in crate::why) fn may_block(run: &RunView, at: Timestamp) -> bool {
    let was_queued =
        run.status != TaskStatus::Skipped || run.reason_code() == Some(ReasonCode::Replaced);
    was_queued
        && run.cause != RunCause::Backfill
        && run.scheduled_for <= at
        && run.finished_at.is_none_or(|end| end > at)
}
