//! Decides whether a run may have been held by a pause whose start or end history lacks.
//!
//! A task's pause may have no row if it began in a history gap or at feature level 1, or if the row
//! has expired. It can last into a time that history does record. The reason of the run's line is
//! then not the run's own. Any pause from level 1 may also have ended without a row.

use dtask_core::state::view::{RunCause, RunView, WaitCode};
use dtask_core::time::Timestamp;

use super::{Causes, Line, Wait};
use crate::why::source::{Reader, Source};
use crate::why::{Claim, Code, Doubt, Span};

impl Causes<'_> {
    /// The reason that the leader recorded for the line at `at`. A sample of a pause outlives the
    /// pause, so it counts only if the audit rows do not show whether there was one.
    pub(super) fn sampled<'l, S: Source>(
        &self,
        reader: &Reader<'_, S>,
        line: &'l Line,
        wait: &Wait<'_>,
        at: Timestamp,
        change: u64,
    ) -> Option<&'l Span> {
        let span = line.reasons.at(reader, at, wait.to, change)?;
        let pauses = match span.code {
            Code::Wait(WaitCode::PausedCluster) => &self.cluster,
            Code::Wait(WaitCode::PausedQueue) => &line.queue,
            Code::Wait(_) | Code::Running | Code::Unknown => return Some(span),
        };
        let has_ended = pauses.resumes.iter().any(|time| (span.from..=at).contains(time));
        let latest = pauses.times.iter().copied().filter(|time| *time <= at).max();
        let may_be_outdated = latest.is_none_or(|it| !reader.has_changes_since(it, change));
        let is_doubted = pauses.doubted_at(reader, at, change).is_some();
        (is_doubted || may_be_outdated && !has_ended).then_some(span)
    }

    /// The pause of the line's queue at `at`, from the audit log or else from the leader's samples.
    pub(super) fn queue_pause<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        line: &Line,
        wait: &Wait<'_>,
        at: Timestamp,
        change: u64,
    ) -> Option<Span> {
        let sampled = self.sampled(reader, line, wait, at, change);
        let sampled = sampled.filter(|it| it.code == Code::Wait(WaitCode::PausedQueue));
        line.queue.at(reader, at, change).or(sampled).cloned()
    }

    /// Whether a pause of the task would have held the run at `at`.
    pub(super) fn task_pause_holds(&self, wait: &Wait<'_>, at: Timestamp) -> bool {
        self.ready_at(wait).is_none_or(|ready| at < ready) && !self.facts.run.view.cause.is_manual()
    }

    /// Whether the run, and earlier ones, may not have existed yet at `at`. A paused cluster fires
    /// no schedule, and a later resume in the wait can end a pause that history lacks. Nor does
    /// history show for how long a calendar held a late fire time (P20.6).
    pub(super) fn may_be_unfired(&self, wait: &Wait<'_>, at: Timestamp) -> bool {
        let is_resumed = self.cluster.resumes.iter().any(|time| at < *time && *time <= wait.to);
        let late_ms = wait.to.since(self.facts.run.view.scheduled_for).as_millis();
        let may_be_held = late_ms > dtask_core::limits::FIRE_ON_TIME_MS.into()
            && self
                .question
                .task
                .recurrence
                .as_ref()
                .is_some_and(|it| it.details.calendar.is_some());
        (is_resumed || may_be_held || self.cluster.horizon <= wait.to)
            && wait.previous.is_none()
            && self.facts.run.view.cause == RunCause::Schedule
    }

    /// Adds to an unknown span the pauses from level 1 that may have lasted until `at`, and
    /// describes the first. A queue's pause counts only if the span already has it as possible.
    pub(super) fn with_doubted_pauses<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        at: Timestamp,
        change: u64,
        mut span: Span,
    ) -> Span {
        let task = Some(&self.task).filter(|_| self.task_pause_holds(wait, at));
        let spec = self.spec_at(reader, at);
        let line = spec.and_then(|spec| self.lines.get(&spec.place()));
        let queue = line.filter(|_| span.possible.contains(&WaitCode::PausedQueue));
        let all = [Some(&self.cluster), task, queue.map(|line| &line.queue)].into_iter().flatten();
        for (index, pause) in all.filter_map(|it| it.doubted_at(reader, at, change)).enumerate() {
            if index == 0 {
                span.claims.clone_from(&pause.claims);
                span.claims.push(Claim::Unknown(Doubt::PauseEnd));
            }
            if let Code::Wait(code) = pause.code
                && !span.possible.contains(&code)
            {
                span.possible.push(code);
            }
        }
        span
    }

    /// If a pause whose row was not read may have held the run at `at`, returns the time from which
    /// rows may be missing. The instant `at` precedes the change number `change`.
    pub(super) fn unrecorded_pause<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        at: Timestamp,
        change: u64,
    ) -> Option<Timestamp> {
        let run = &self.facts.run.view;
        let is_resumed = self.task.resumes.iter().any(|time| at < *time && *time <= wait.to);
        let ends_in_wait = wait.next.is_none() && run.status.is_terminal();
        if run.cause.is_manual() {
            return None;
        } else if self.task.horizon <= at {
            return Some(at);
        } else if !is_resumed && !ends_in_wait {
            // The pause would still last, but the run started or the task shows no such pause.
            return None;
        }
        // A paused task starts no attempt and does not fire. A resume, however, can run a fire time
        // that was missed during the pause.
        let is_fire = |run: &&RunView| run.cause == RunCause::Schedule;
        let fired_at = Some(run).filter(is_fire).filter(|_| !is_resumed);
        let others = self.facts.others.iter().map(|other| &other.view).filter(is_fire);
        let starts = others.filter_map(|other| other.started_at);
        let since = starts
            .chain(wait.previous.map(|attempt| attempt.opened_at))
            .chain(fired_at.map(|run| run.scheduled_for))
            .chain(self.task.times.iter().copied())
            .filter(|time| *time <= at)
            .fold(self.question.task.created_at, Timestamp::max);
        (!reader.is_recorded(since) || !reader.has_changes_since(since, change)).then_some(since)
    }
}
