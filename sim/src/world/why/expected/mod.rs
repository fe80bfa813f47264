//! S82: what the rows in history determine, the answer says. For each stretch of a run's life this
//! looks up the span that docs/reference/task.md calls for. It expects nothing where an edit, a
//! pause or a missing sample leaves room for several answers.

mod keys;
mod lines;
mod overdue;
mod pauses;
mod timers;

use std::ops::Range;
use std::time::Duration;

use dtask_core::spec::{AttemptOutcome, Overlap, ReasonCode, RetryPolicy};
use dtask_core::state::view::{
    AttemptView, RunCause, RunView, TaskStatus, TaskView, WaitCode, WaitView,
};
use dtask_core::state::{AuditAction, AuditEntry, ScheduleFields, WaitEntry};
use dtask_core::state::{OVERDUE_LINE, WaitEvent, key_line_name, line_name};
use dtask_core::time::Timestamp;
use dtask_explain::why::{Answer, Claim, Code, Span};

use self::lines::{confirmed, is_bare};
use super::rows::TaskRows;
use super::wanted::Detail;
use crate::check::{Verdict, hold};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// A span that is shorter than this may count toward the one next to it.
pub(super) const SAMPLE_GAP: Duration = Duration::from_millis(1_250);

/// The span that the rows call for, with its other possible causes and its details.
#[derive(Debug)]
struct Expected(Code, Vec<WaitCode>, Vec<Detail>);

fn waits(code: WaitCode) -> Option<Expected> {
    Some(Expected(Code::Wait(code), Vec::new(), Vec::new()))
}

fn unknown(possible: impl IntoIterator<Item = WaitCode>) -> Option<Expected> {
    Some(Expected(Code::Unknown, Vec::from_iter(possible), Vec::new()))
}

/// The fields that decide a run's waits, if no edit changed them during its life.
struct Spec<'a> {
    queue: &'a str,
    line: Box<str>,
    key: &'a str,
    priority: u8,
    jitter_ms: u64,
    is_exclusive: bool,
    retry: Option<&'a RetryPolicy>,
}

/// A run, and the rows about its life.
pub(super) struct Life<'a> {
    rows: &'a TaskRows<'a>,
    task: &'a TaskView,
    pub(super) run: &'a RunView,
    pub(super) attempts: Vec<AttemptView>,
    pub(super) period: Range<Timestamp>,
    spec: Option<Spec<'a>>,
    pub(super) others: Vec<RunView>,
    audit: Vec<&'a AuditEntry>,
    waits: Vec<&'a WaitEntry>,
}

impl<'a> Life<'a> {
    pub(super) fn of(rows: &'a TaskRows<'a>, run: &'a RunView) -> Self {
        let (task, attempts) = (&rows.task, rows.attempts_of(run));
        let end = run.finished_at.unwrap_or(rows.now);
        let is_due = !matches!(run.cause, RunCause::Retry | RunCause::Backfill);
        let is_early = !is_due || run.cause == RunCause::Submit;
        let starts = [
            is_due.then_some(run.scheduled_for.max(task.created_at)),
            attempts.first().map(|it| it.ready_at.unwrap_or(it.opened_at)),
            (is_early && run.status == TaskStatus::Ready).then_some(task.updated_at),
        ];
        let start = starts.into_iter().flatten().fold(end, Timestamp::min);
        let audit = rows.history.audit_entries().map(|(_, row)| row);
        let mut audit: Vec<_> =
            audit.filter(|it| it.target != task.id || it.at >= task.created_at).collect();
        let is_edit = |it: &&&AuditEntry| it.action == AuditAction::Update && it.target == task.id;
        let next_edit = audit.iter().filter(is_edit).find(|it| it.at >= start).copied();
        let mut waits: Vec<_> = rows.history.waits().map(|(_, row)| row).collect();
        let is_recorded = waits.iter().any(|it| it.event.line().is_empty() && it.at <= start);
        let is_later = next_edit.is_some_and(|it| it.at > end) && task.edited_at > Some(end);
        let (queue, key, needs) =
            (&task.profile.queue, &task.profile.key, task.profile.conditions());
        let fields = if task.revision == 1 || task.edited_at.is_some_and(|at| at < start) {
            let line = line_name(queue, &task.profile.kind, &needs.needs);
            let retry = Some(&task.profile.retry);
            Some((queue, line, key, task.priority, task.recurrence.as_ref(), retry))
        } else {
            let before = next_edit.and_then(|it| it.before.as_deref()).filter(|_| is_later);
            before.map(
                |ScheduleFields { queue, kind, needs, key, priority, recurrence, .. }| {
                    (queue, line_name(queue, kind, needs), key, *priority, Some(recurrence), None)
                },
            )
        };
        let is_stable = is_recorded && next_edit.is_none_or(|it| it.at > end);
        let spec = fields.filter(|_| is_stable).map(|(queue, line, key, priority, rule, retry)| {
            let jitter_ms = rule.map_or(0, |it| it.details.jitter_ms);
            let is_exclusive = rule.is_some_and(|it| it.overlap != Overlap::Allow);
            Spec { queue, line, key, priority, jitter_ms, is_exclusive, retry }
        });
        let lines = spec.iter().flat_map(|it| [it.line.clone(), key_line_name(it.queue, it.key)]);
        let lines: Vec<_> = lines.chain([Box::default(), OVERDUE_LINE.into()]).collect();
        waits.retain(|row| lines.iter().any(|line| **line == *row.event.line()));
        let queue = spec.as_ref().map_or("", |it| it.queue);
        audit.retain(|row| ["", queue, &task.id].contains(&&*row.target));
        // An answer looks at 20 later runs, and at 120 in all.
        let mut others = rows.runs_through(run.run.0 + 20, 120);
        others.retain(|it| it.run != run.run);
        Self { rows, task, run, attempts, period: start..end, spec, others, audit, waits }
    }

    pub(super) fn s82_spans_say_what_is_known(&self, answer: &Answer) -> Verdict {
        let (id, Range { start, end }) = (&self.task.id, self.period.clone());
        let begins = answer.spans.first().map_or(end.since(start) < SECOND, |it| it.from == start);
        hold!("S82", begins, "{id}: the spans do not begin at {start}: {answer:?}");
        let (mut from, mut previous) = (Some(start), None);
        for next in self.attempts.iter().map(Some).chain([None]) {
            let to = next.map_or(end, |it| it.opened_at);
            let edges = from.map(|from| self.edges(from..to, next)).unwrap_or_default();
            for pair in edges.windows(2) {
                let expected = self.wait_at(pair[0], edges[0]..to, previous, next);
                self.compare(answer, pair[0]..pair[1], expected)?;
            }
            let Some(attempt) = next else { break };
            (from, previous) = (self.end_of(attempt), next);
            let Some(until) = from.filter(|until| *until > to) else { continue };
            let took = attempt.started_at.zip(attempt.finished_at).map(|(a, b)| b.since(a));
            let is_delayed = took.is_some_and(|took| took + 3 * SECOND < until.since(to))
                && attempt.outcome != Some(AttemptOutcome::Lost);
            let last = span_at(answer, until.plus_micros(-1));
            let is_shown = last.is_some_and(|it| {
                (it.code, it.to) == (Code::Running, until)
                    && it.from <= to
                    && matches!(it.claims.last(), Some(Claim::HandlerTook(_))) == is_delayed
            });
            let is_workflow = attempt.worker.is_empty();
            hold!(
                "S82",
                is_shown || is_workflow,
                "{id}: {attempt:?} ran until {until}: {answer:?}"
            );
        }
        Ok(())
    }

    fn compare(&self, answer: &Answer, at: Range<Timestamp>, wanted: Option<Expected>) -> Verdict {
        let Some(Expected(code, possible, details)) = &wanted else { return Ok(()) };
        let is_short = at.end.since(at.start) < SAMPLE_GAP;
        let is_right = |span: &Span| {
            let is_bare = *code != Code::Unknown
                && matches!(
                    span.claims[..],
                    [Claim::Waited(_)] | [Claim::Waited(_), Claim::Caveat(_)]
                );
            let has_details =
                span.possible == *possible && details.iter().all(|it| it.is_in(&span.claims));
            span.code == *code && (is_short || has_details || is_bare && self.is_eventful())
        };
        let found = [at.start, at.end.plus_micros(-1)].map(|at| span_at(answer, at));
        hold!(
            "S82",
            is_short && *code == Code::Unknown || found.iter().all(|it| it.is_some_and(is_right)),
            "{}: the rows show {wanted:?} in {at:?}: {answer:?}; {:?}; {}",
            self.task.id,
            self.attempts,
            self.rows.evidence()
        );
        Ok(())
    }

    /// When an attempt ended: with its run if it ended that, and otherwise by the worker's report.
    pub(super) fn end_of(&self, attempt: &AttemptView) -> Option<Timestamp> {
        let next = self.attempts.get(usize::from(attempt.attempt));
        let limit = next.map_or(self.period.end, |it| it.ready_at.unwrap_or(it.opened_at));
        let is_final = match attempt.outcome {
            None | Some(AttemptOutcome::Succeeded | AttemptOutcome::Cancelled) => true,
            Some(_) => self.run.status == TaskStatus::Failed && !self.has_expired(),
        };
        if next.is_none() && is_final {
            return Some(limit);
        }
        let finished = attempt.finished_at?;
        let earliest = attempt.opened_at + finished.since(attempt.started_at.unwrap_or(finished));
        let is_plausible = (earliest.min(limit)..=limit + SECOND).contains(&finished);
        let end = if is_plausible { finished } else { earliest }.min(limit);
        Some(if limit.since(end) < SECOND && !self.was_retried(attempt) { limit } else { end })
    }

    /// Whether the answer can have so many spans that it merges them, without their details.
    pub(super) fn is_eventful(&self) -> bool {
        self.waits.len() + 2 * self.attempts.len() > 90
    }

    fn has_expired(&self) -> bool {
        matches!(self.run.reason_code(), Some(ReasonCode::QueueTimeout | ReasonCode::Deadline))
    }

    /// Whether the rows prove that the run waited for a retry after the attempt.
    fn was_retried(&self, attempt: &AttemptView) -> bool {
        attempt.attempt != self.run.attempts
            || self.run.finished_at.is_none()
            || attempt.outcome == Some(AttemptOutcome::Lost)
            || self.run.status == TaskStatus::Cancelled && !attempt.stop_requested
            || self.run.reason_code() == Some(ReasonCode::QueueTimeout)
    }

    /// The ends of a wait, and the times in it at which its cause can change.
    fn edges(&self, wait: Range<Timestamp>, next: Option<&AttemptView>) -> Vec<Timestamp> {
        let mut edges = vec![self.task.updated_at, confirmed(self.rows.now)];
        edges.extend(self.audit.iter().map(|it| it.at).chain(next.and_then(|it| it.ready_at)));
        edges.extend(self.task.paused.iter().map(|it| it.since));
        edges.extend(self.task.wait.iter().flat_map(|it| [it.since, it.until.unwrap_or(it.since)]));
        edges.extend(self.rows.upstreams.iter().filter_map(|it| it.finished_at));
        for run in &self.others {
            edges.extend(
                [Some(run.scheduled_for), run.started_at, run.finished_at].iter().flatten(),
            );
        }
        for row in &self.waits {
            edges.push(row.at);
            match &row.event {
                WaitEvent::Leader { overdue_since, last_active_at, .. } => edges
                    .extend(overdue_since.iter().chain([&confirmed(row.at.min(*last_active_at))])),
                WaitEvent::Line { reason, .. } if is_bare(reason) => edges.push(confirmed(row.at)),
                WaitEvent::Line { .. } | WaitEvent::Overdue { .. } => {}
            }
        }
        let previous = self.attempts.iter().map(Some).chain([None]);
        let timers = previous.filter_map(|previous| self.timer(wait.start, previous));
        edges.extend(timers.flat_map(|(_, expiry)| [expiry.start, expiry.end]));
        edges.extend(self.attempts.iter().filter_map(|it| Some(it.backoff?.from)));
        edges.extend(self.attempts.iter().filter_map(|it| self.policy_end(wait.start, it)));
        edges.retain(|edge| wait.contains(edge));
        edges.extend([wait.start, wait.end.max(wait.start)]);
        edges.sort_unstable();
        edges.dedup();
        edges
    }

    /// A time from which the run stayed in its line, in the wait that the attempt `next` ended.
    fn ready_at(&self, next: Option<&AttemptView>) -> Option<Timestamp> {
        match next {
            Some(attempt) => attempt.ready_at,
            None => (self.run.status == TaskStatus::Ready).then_some(self.task.updated_at),
        }
    }

    /// Whether a pause of the task would hold the run at `at`.
    fn obeys_pause(&self, at: Timestamp, next: Option<&AttemptView>) -> bool {
        self.ready_at(next).is_none_or(|ready| at < ready)
            && matches!(self.run.cause, RunCause::Submit | RunCause::Schedule)
    }

    /// The span at `at`, in the wait that began at `from`, if there was a leader.
    fn led_wait_at(
        &self,
        at: Timestamp,
        from: Timestamp,
        previous: Option<&AttemptView>,
        next: Option<&AttemptView>,
    ) -> Option<Expected> {
        let (task, run) = (self.task, self.run);
        let pause = |code, details| Some(Expected(Code::Wait(code), Vec::new(), details));
        if let Some(details) = self.paused(WaitCode::PausedCluster, at) {
            return pause(WaitCode::PausedCluster, details);
        }
        let ready_at = self.ready_at(next);
        let is_queued = ready_at.is_some_and(|ready| ready <= at);
        let actions = self.pause_actions(WaitCode::PausedTask);
        let current = task.paused.as_ref().filter(|it| it.since <= at).map(|_| Vec::new());
        if let Some(details) = self.paused(WaitCode::PausedTask, at).or(current)
            && self.obeys_pause(at, next)
        {
            return pause(WaitCode::PausedTask, details);
        }
        if run.cause == RunCause::Schedule && !was_queued(run) {
            return unknown([]);
        }
        let spec = self.spec.as_ref()?;
        if is_queued {
            return self.in_line(spec, at, true);
        }
        if previous.is_none() && !task.profile.conditions().after.is_empty() {
            let ends = self.rows.upstreams.iter().filter(|it| {
                it.serial < task.serial && it.recurrence.is_none() && it.runs_count == 1
            });
            let open = ends.clone().filter(|it| it.finished_at.is_none_or(|end| at < end));
            let named: Vec<_> = open.map(|it| Detail::Upstream(it.id.clone())).collect();
            (run.cause == RunCause::Submit).then_some(())?;
            if !named.is_empty() {
                return pause(WaitCode::Dependency, named);
            }
            (ends.count() == task.profile.conditions().after.len()).then_some(())?;
        }
        let is_fired = !self.may_be_unfired(at);
        let mut open = self.unfinished_at(at).peekable();
        if spec.is_exclusive
            && previous.is_none()
            && run.cause != RunCause::Backfill
            && open.peek().is_some()
        {
            // A run that has not started blocks no other during its jitter or a pause.
            let is_due = spec.jitter_ms == 0 && !self.may_lack_pause(at) && is_fired;
            let blocks = |it: &RunView| {
                it.run < run.run
                    && [it.cause, run.cause] == [RunCause::Schedule; 2]
                    && (is_due || it.started_at.is_some_and(|start| start <= at))
                    && next.is_none_or(|next| it.finished_at.is_some_and(|it| it <= next.opened_at))
            };
            return waits(WaitCode::PreviousRun).filter(|_| open.any(blocks));
        }
        if let Some(wait) = self.current_wait(next).filter(|it| it.since <= at) {
            if wait.until.is_some_and(|until| until <= at) {
                return self.timed(wait.code, at, next);
            }
            return waits(wait.code).and_then(|it| self.behind_key(spec, at, it));
        }
        let changes =
            self.audit.iter().filter(|it| it.target == task.id && actions.contains(&it.action));
        let mut changes = changes.map(|it| it.at).chain(task.paused.iter().map(|it| it.since));
        (!changes.any(|time| from < time && time <= self.period.end)).then_some(())?;
        let (timer, expiry) = self.timer(from, previous)?;
        let (must_wait, may_wait, due) = (at < expiry.start, at < expiry.end, expiry.end);
        let has_backoff = previous.is_some_and(|it| it.backoff.is_some());
        let is_dated = previous.is_none() || has_backoff;
        let key = (!spec.key.is_empty()).then_some(WaitCode::KeyLimit);
        let is_timed = self.has_due_time(from);
        let is_overdue =
            (is_timed || previous.is_some()) && self.is_behind(at) && at < self.free_since(due);
        let is_late = is_overdue || (is_timed || has_backoff) && self.is_prompt(due, next);
        let is_halted = !is_fired
            && self.sampled(&spec.line, at)?.is_some_and(|it| it.code == WaitCode::PausedCluster);
        match (next.is_some() && ready_at.is_some(), may_wait, key) {
            _ if must_wait => waits(timer),
            (true, ..) if is_halted => {
                self.doubted(WaitCode::PausedCluster, at).and(self.in_line(spec, at, true))
            }
            (true, true, None) if is_fired => self.timed(timer, at, next),
            (true, false, Some(key)) if !is_fired => {
                let shown = self.key_wait(spec, at)?.or_else(|| unknown([key]));
                shown.and_then(|it| self.behind_key(spec, at, it))
            }
            (true, false, Some(key)) if is_dated => {
                if is_late && self.sampled(&key_line_name(spec.queue, spec.key), at)?.is_none() {
                    return self.before_queued(spec, at, &keys::SHARED_LIMITS);
                }
                waits(key).and_then(|it| self.behind_key(spec, at, it))
            }
            (true, false, None) => unknown([]),
            (false, false, _) if previous.is_none() && self.may_lack_pause(at) => {
                let possible = Vec::from_iter(key.into_iter().chain([WaitCode::PausedTask]));
                let code = WaitCode::PausedQueue;
                match self.paused(code, at) {
                    Some(details) => Some(Expected(Code::Wait(code), possible, details)),
                    None => unknown(possible.into_iter().chain(self.doubted(code, at))),
                }
            }
            (false, false, _) if is_overdue => self.overdue_for_line(spec, at, is_dated),
            (false, false, Some(_)) if is_dated && is_late => self.before_queued(spec, at, &[]),
            (false, false, _) => self.in_line(spec, at, is_dated),
            _ => unknown([timer].into_iter().chain(key)),
        }
    }

    /// The task's wait reason, if it is about the wait that the attempt `next` ended.
    fn current_wait(&self, next: Option<&AttemptView>) -> Option<&WaitView> {
        let (task, run) = (self.task, self.run);
        let is_own = (next, run.status, run.run.0) == (None, TaskStatus::Waiting, task.runs_count);
        task.wait.as_ref().filter(|_| is_own && task.status != TaskStatus::Ready)
    }

    /// The other runs that were unfinished at `at`, and that an overlap policy counts.
    pub(super) fn unfinished_at(&self, at: Timestamp) -> impl Iterator<Item = &RunView> {
        let counted =
            self.others.iter().filter(|it| was_queued(it) && it.cause != RunCause::Backfill);
        counted
            .filter(move |it| it.scheduled_for <= at && it.finished_at.is_none_or(|end| at < end))
    }
}

pub(super) fn span_at(answer: &Answer, at: Timestamp) -> Option<&Span> {
    answer.spans.iter().find(|it| (it.from..it.to).contains(&at))
}

/// Whether a run was not skipped as it was created.
fn was_queued(run: &RunView) -> bool {
    run.status != TaskStatus::Skipped || run.reason_code() == Some(ReasonCode::Replaced)
}
