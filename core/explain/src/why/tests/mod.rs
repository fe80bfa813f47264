//! Tests of each kind of answer, on hand-made rows.

mod calendars;
mod children;
mod details;
mod durable;
mod gaps;
mod keys;
mod level_1;
mod overdue;
mod pauses;
mod timers;
mod times;
mod waits;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::ops::RangeInclusive;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::task::{Context, Poll, Waker};

use bytes::Bytes;
use dtask_core::id::{NodeId, RunNumber, Serial, Token};
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::text::parse_time;
use dtask_core::spec::{AttemptOutcome, Profile, Recurrence, Schedule, TaskDraft, TraceContext};
use dtask_core::state::outbox::{AttemptRow, AuditRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::{AttemptView, RunCause, RunView, TaskStatus, TaskView, WaitCode};
use dtask_core::state::{
    AuditAction, AuditEntry, JitterKey, LineDetail, LineReason, OwnPayload, ScheduleFields,
    SlotHolder, WaitEntry, WaitEvent,
};
use dtask_core::time::Timestamp;

use super::specs::Spec;
use super::{Answer, Question, Select, Source, WhyError, Window, explain, timezone};

const DAY: i64 = 86_400;

/// The time `seconds` after 02:30 on Tuesday, 22 December 2026, in Paris.
fn at(seconds: i64) -> Timestamp {
    paris("2026-12-22T02:30").plus_micros(seconds * 1_000_000)
}

fn paris(local: &str) -> Timestamp {
    parse_time("at", local, Some("Europe/Paris")).expect("a valid time")
}

fn one_off() -> TaskDraft<'static> {
    TaskDraft { id: "report", kind: "exec", queue: "reports", ..TaskDraft::default() }
}

fn cron(expr: &'static str) -> TaskDraft<'static> {
    TaskDraft { cron: Some(expr), timezone: Some("Europe/Paris"), ..one_off() }
}

fn every(seconds: i64) -> TaskDraft<'static> {
    TaskDraft { every_ms: Some(seconds * 1_000), ..one_off() }
}

fn task(draft: TaskDraft<'_>) -> TaskView {
    let new = draft.check().expect("a valid task");
    let recurrence = match new.schedule {
        Schedule::Recurring(recurrence) => Some(*recurrence),
        Schedule::Now | Schedule::At(_) => None,
    };
    TaskView {
        id: new.id,
        serial: 7,
        name: new.name,
        profile: Arc::new(new.profile),
        payload: Bytes::new(),
        priority: new.priority,
        created_at: if recurrence.is_some() { at(-10 * DAY) } else { at(0) },
        recurrence,
        at: None,
        status: TaskStatus::Waiting,
        wait: None,
        last_run: None,
        runs_count: 0,
        last_success_at: None,
        last_failure_at: None,
        consecutive_failures: 0,
        streak_start: None,
        progress: Default::default(),
        revision: 1,
        edited_at: None,
        updated_at: at(0),
        next_run_at: None,
        finished_at: None,
        paused: None,
        backfill: None,
        trace: TraceContext::default(),
    }
}

/// A task and its rows, which get change numbers in the order in which they are added.
struct History {
    task: TaskView,
    runs: Vec<RunRow>,
    attempts: Vec<AttemptRow>,
    waits: Vec<WaitRow>,
    audit: Vec<AuditRow>,
    journal: Vec<JournalRow>,
    gaps: Vec<RangeInclusive<u64>>,
    calendars: Calendars,
    upstreams: Vec<TaskView>,
    steps: Vec<Self>,
    jitter_key: JitterKey,
    changes: u64,
    rows_read: AtomicUsize,
}

impl History {
    /// The history of a cluster at feature level 1.
    fn at_level_1(draft: TaskDraft<'_>) -> Self {
        Self {
            task: task(draft),
            runs: Vec::new(),
            attempts: Vec::new(),
            waits: Vec::new(),
            audit: Vec::new(),
            journal: Vec::new(),
            gaps: Vec::new(),
            calendars: Calendars::new(),
            upstreams: Vec::new(),
            steps: Vec::new(),
            jitter_key: JitterKey::default(),
            changes: 0,
            rows_read: AtomicUsize::new(0),
        }
    }

    /// The history of a cluster at feature level 3, which records no backlogs of its leader.
    fn at_level_3(draft: TaskDraft<'_>) -> Self {
        let mut history = Self::at_level_1(draft);
        history.leader(-20 * DAY, None, -20 * DAY);
        history
    }

    fn new(draft: TaskDraft<'_>) -> Self {
        let mut history = Self::at_level_3(draft);
        history.wait(-20 * DAY, WaitEvent::Overdue { is_behind: false });
        history
    }

    /// Gives the schedule `longest` seconds of jitter, and finds a key with which the run for
    /// second 0 is due at `second`, to within a ten-thousandth of the jitter.
    fn jitter(&mut self, longest: u64, second: i64) {
        self.task.recurrence.as_mut().expect("it recurs").details.jitter_ms = longest * 1_000;
        let wanted = at(second)..at(second).plus_micros(longest as i64 * 100);
        let due = |key: &JitterKey| key.due_time(Serial(self.task.serial), at(0), longest * 1_000);
        self.jitter_key =
            (0..).map(JitterKey).find(|key| wanted.contains(&due(key))).expect("a key");
    }

    fn change(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }

    fn gap(&mut self) {
        let lost = self.change();
        self.gaps.push(lost..=lost);
    }

    fn wait(&mut self, second: i64, event: WaitEvent) {
        let number = self.change();
        self.waits.push(WaitRow { number, entry: WaitEntry { at: at(second), event } });
    }

    fn leader(&mut self, second: i64, overdue: Option<i64>, active: i64) {
        let (node, overdue_since, last_active_at) = (NodeId(2), overdue.map(at), at(active));
        self.wait(
            second,
            WaitEvent::Leader { node, overdue_since, last_active_at, is_stall: false },
        );
    }

    /// Adds the rows of a leader that was behind with due times.
    fn overdue(&mut self, from: i64, to: i64) {
        self.wait(from, WaitEvent::Overdue { is_behind: true });
        self.wait(to, WaitEvent::Overdue { is_behind: false });
    }

    fn line(&mut self, second: i64, reason: impl Into<Option<LineReason>>) {
        let line = Spec::current(&self.task).line;
        self.wait(second, WaitEvent::Line { line, reason: reason.into() });
    }

    fn act(&mut self, second: i64, action: AuditAction, target: &str, detail: &str) {
        let (at, by, target, detail) = (at(second), "ops".into(), target.into(), detail.into());
        let entry =
            AuditEntry { at, by, action, target, detail, before: None, after: None, bulk: None };
        let number = self.change();
        self.audit.push(AuditRow { number, entry });
    }

    fn fields(&self) -> Option<Box<ScheduleFields>> {
        let Profile { kind, queue, key, .. } = (*self.task.profile).clone();
        let recurrence: Recurrence = self.task.recurrence.clone()?;
        let (incarnation, revision) = (self.task.serial, self.task.revision);
        let (priority, needs) = (self.task.priority, self.task.profile.conditions().needs.clone());
        let fields =
            ScheduleFields { incarnation, revision, kind, queue, key, priority, needs, recurrence };
        Some(Box::new(fields))
    }

    fn edit(&mut self, second: i64, draft: TaskDraft<'_>) {
        let (before, new) = (self.fields(), task(draft));
        (self.task.profile, self.task.recurrence) = (new.profile, new.recurrence);
        (self.task.revision, self.task.edited_at) = (self.task.revision + 1, Some(at(second)));
        self.act(second, AuditAction::Update, "report", "revision");
        let after = self.fields();
        let row = self.audit.last_mut().expect("it was just added");
        (row.entry.before, row.entry.after) = (before, after);
    }

    /// Adds an attempt of the next run, with the times at which it was queued, opened and ended.
    fn attempt(&mut self, ready: Option<i64>, opened: i64, end: i64, outcome: AttemptOutcome) {
        let (number, run) = (self.change(), RunNumber(self.task.runs_count + 1));
        let view = AttemptView {
            token: Token(number),
            run,
            attempt: 1 + self.attempts.iter().filter(|row| row.run == run).count() as u16,
            worker: "w2".into(),
            outcome: Some(outcome),
            stop_requested: false,
            output: Bytes::new(),
            tail: Bytes::new(),
            error: Box::default(),
            exit_code: None,
            scheduled_for: at(0),
            ready_at: ready.map(at),
            opened_at: at(opened),
            started_at: Some(at(opened)),
            finished_at: Some(at(end)),
            progress: None,
            retry_delay_ms: None,
            backoff: None,
            error_class: Default::default(),
        };
        let (task_id, incarnation, queue) = (self.task.id.clone(), 7, "reports".into());
        self.attempts.push(AttemptRow { number, task_id, incarnation, run, queue, view });
    }

    /// Adds a run with the attempts that were added for it.
    fn run(
        &mut self,
        due: i64,
        end: Option<i64>,
        status: TaskStatus,
        reason: &str,
    ) -> &mut RunView {
        self.task.runs_count += 1;
        let (number, run) = (self.change(), RunNumber(self.task.runs_count));
        let last = self.attempts.last().map(|row| &row.view).filter(|view| view.run == run);
        let view = RunView {
            run,
            cause: if self.task.recurrence.is_some() {
                RunCause::Schedule
            } else {
                RunCause::Submit
            },
            scheduled_for: at(due),
            moved_from: None,
            status,
            reason: reason.into(),
            attempts: last.map_or(0, |view| view.attempt),
            retry_of: None,
            token: last.map(|view| view.token),
            started_at: last.map(|view| view.opened_at),
            finished_at: end.map(at),
        };
        let (task_id, queue, payload) = (self.task.id.clone(), "".into(), OwnPayload::Unrecorded);
        self.runs.push(RunRow {
            number,
            task_id,
            incarnation: 7,
            queue,
            kind: "".into(),
            view,
            payload,
        });
        &mut self.runs.last_mut().expect("it was just added").view
    }

    /// Adds a run that succeeds with its next attempt.
    fn success(&mut self, due: i64, ready: Option<i64>, opened: i64, end: i64) -> &mut RunView {
        self.attempt(ready, opened, end, AttemptOutcome::Succeeded);
        self.run(due, Some(end), TaskStatus::Succeeded, "")
    }

    fn question(&self, select: Select) -> Question<'_> {
        Question {
            task: &self.task,
            select,
            now: at(200 * DAY),
            retained_since: None,
            audited_since: None,
            restores: &[],
            jitter_key: self.jitter_key,
            incomplete: false,
            confined: false,
            namespace: "",
            timezone: timezone(&self.task),
        }
    }

    fn try_ask(&self, question: &Question<'_>) -> Result<Answer, WhyError<Infallible>> {
        let source = self;
        let answer = core::pin::pin!(explain(&source, question));
        match answer.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => answer,
            Poll::Pending => panic!("this source never waits"),
        }
    }

    fn ask(&self, select: Select) -> Answer {
        self.try_ask(&self.question(select)).expect("a valid question")
    }

    fn count<T>(&self, rows: Vec<T>) -> Result<Vec<T>, Infallible> {
        self.rows_read.fetch_add(rows.len(), Ordering::Relaxed);
        Ok(rows)
    }
}

/// Each span as `FROM..TO CODE: MESSAGE`, in seconds.
fn spans(answer: &Answer) -> Vec<String> {
    let second = |time: Timestamp| (time.as_micros() - at(0).as_micros()) / 1_000_000;
    let spans = answer.spans.iter();
    spans
        .map(|it| {
            format!("{}..{} {}: {}", second(it.from), second(it.to), it.code.name(), it.message())
        })
        .collect()
}

fn reason(code: WaitCode) -> LineReason {
    LineReason { detail: Some(LineDetail::default()), ..LineReason::new(code) }
}

/// A reason with all of `limit` in use.
fn full(code: WaitCode, limit: u32, holders: &[(&str, u32)]) -> LineReason {
    let holders = holders.iter().map(|&(task, slots)| SlotHolder { task: task.into(), slots });
    LineReason { used: limit, limit, holders: holders.collect(), ..reason(code) }
}

/// The rows that a window selects from rows of one kind.
fn select<T: Clone>(rows: &[&T], window: Window, time: fn(&T) -> Timestamp) -> Vec<T> {
    let before = rows.iter().rfind(|row| time(row) < window.from);
    let inside = rows.iter().filter(|row| (window.from..=window.to).contains(&time(row)));
    let after = rows.iter().find(|row| time(row) > window.to);
    let rows = before.into_iter().chain(inside.take(window.limit as usize)).chain(after);
    rows.map(|row| (*row).clone()).collect()
}

impl Source for &History {
    type Error = Infallible;

    async fn runs(&self, through: RunNumber, limit: u32) -> Result<Vec<RunRow>, Infallible> {
        let runs = &self.runs[..self.runs.partition_point(|row| row.view.run <= through)];
        self.count(runs.iter().rev().take(limit as usize).cloned().collect())
    }

    async fn attempts(&self, run: &RunView, limit: u32) -> Result<Vec<AttemptRow>, Infallible> {
        let attempts = self.attempts.iter().filter(|row| row.run == run.run);
        self.count(attempts.take(limit as usize).cloned().collect())
    }

    async fn journal(&self, run: RunNumber, limit: u32) -> Result<Vec<JournalRow>, Infallible> {
        let was_durable = self.task.profile.conditions().needs.durable || self.task.revision > 1;
        assert!(was_durable, "a plain task has no journal");
        let rows = self.journal.iter().filter(|row| row.change.run == run);
        self.count(rows.take(limit as usize).cloned().collect())
    }

    async fn waits(&self, line: &str, window: Window) -> Result<Vec<WaitRow>, Infallible> {
        let rows = self.waits.iter().filter(|row| row.entry.event.line() == line);
        self.count(select(&Vec::from_iter(rows), window, |row| row.entry.at))
    }

    async fn audit(
        &self,
        target: &str,
        actions: &[AuditAction],
        window: Window,
    ) -> Result<Vec<AuditRow>, Infallible> {
        let rows = actions.iter().flat_map(|action| {
            let rows = self.audit.iter().filter(|row| row.entry.action == *action);
            let rows: Vec<_> = rows.filter(|row| *row.entry.target == *target).collect();
            select(&rows, window, |row| row.entry.at)
        });
        self.count(rows.collect())
    }

    async fn calendars(&self) -> Result<Option<Calendars>, Infallible> {
        Ok(Some(self.calendars.clone()))
    }

    async fn gaps(&self) -> Result<Vec<RangeInclusive<u64>>, Infallible> {
        self.count(self.gaps.clone())
    }

    async fn upstream(&self, id: &str) -> Result<Option<TaskView>, Infallible> {
        Ok(self.upstreams.iter().find(|task| *task.id == *id).cloned())
    }

    async fn steps(&self, _: RunNumber) -> Result<Vec<Box<str>>, Infallible> {
        Ok(self.steps.iter().map(|step| step.task.id.clone()).collect())
    }

    async fn step(&self, id: &str) -> Result<Option<(TaskView, Self)>, Infallible> {
        Ok(self.steps.iter().find(|step| *step.task.id == *id).map(|it| (it.task.clone(), it)))
    }
}
