//! Explains a run, or its absence. `dtask_explain::why` decides which rows it needs, and this module
//! reads them from the history database and from memory (P8.7).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::Request;
use dtask_core::id::RunNumber;
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::text::parse_time;
use dtask_core::state::outbox::{AttemptRow, AuditRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::{RunCause, RunView, TaskStatus, TaskView};
use dtask_core::state::{AuditAction, OwnPayload, SettingsRow};
use dtask_core::time::Timestamp;
use dtask_explain::why::{
    self, Answer, ChildQuery, Code, Question, Select, Source, Span, WhyError, Window,
};
use dtask_history::read::{
    AuditQuery, HistoryRead, JournalChildQuery, JournalQuery, QueryFuture, RESTORE_ACT,
    RejectedQuery, RunQuery, TimeWindow,
};
use dtask_proto::v1;

use super::one::no_such_run;
use crate::convert::spec::invalid_fields;
use crate::convert::views;
use crate::service::Api;
use crate::service::replies::LiveTask;

/// The change number of a row that is read from memory, and so cannot be before a gap.
const IN_MEMORY: u64 = u64::MAX;
/// The most restores that an answer reads.
const RESTORES_MAX: u32 = 1_000;

impl Api {
    pub(in crate::service) async fn explain_task(
        &self,
        request: v1::ExplainTaskRequest,
    ) -> Result<v1::ExplainTaskResponse, ApiError> {
        let live = Arc::new(self.task_to_explain(&request.id, request.stale).await?);
        let (task, view) = (&live.task, self.local_view().await?);
        let now = view.now.max(view.at);
        let select = select(&request, task, now)?;
        let (history, mut incomplete) = self.synced_history(request.stale).await?;
        let settings: SettingsRow = self.ask_local(Request::Settings { stale: true }).await?;
        // The setting may have been shorter before, and earlier releases do not record deletions.
        let mut audited_since = settings.audit_retention_ms().map(|ms| now.minus_ms(ms));
        let mut restores = Vec::new();
        if let Some(history) = history {
            let (target, action) = (Some("".into()), Some(RESTORE_ACT.into()));
            let query = AuditQuery { target, action, limit: RESTORES_MAX, ..AuditQuery::default() };
            let rows = self.rows_or_partial(history.audit(query).await, &mut incomplete);
            restores.extend(rows.iter().map(|row| (row.at, row.change)));
            let recorded = history.audited_since().await;
            audited_since = audited_since.max(self.rows_or_partial(recorded, &mut incomplete));
            let of_task = RejectedQuery::OfTask { id: task.id.clone(), run: None };
            let rejected = history.rejected_rows(of_task).await;
            incomplete |= !self.rows_or_partial(rejected, &mut incomplete).is_empty();
        }
        let mut question = Question {
            task,
            select,
            now,
            retained_since: runs_retained_since(&settings, task, now).max(audited_since),
            audited_since,
            restores: &restores,
            jitter_key: view.jitter_key,
            incomplete: incomplete || history.is_none(),
            confined: self.context.scoped_token().is_some(),
            namespace: self.context.namespace.as_deref().unwrap_or_default(),
            timezone: why::timezone(task),
        };
        self.take_turn().await;
        let mut rows = Rows { api: self, history, live: Arc::clone(&live) };
        let mut answer = why::explain(&rows, &question).await;
        if let Err(WhyError::Source(_)) = answer {
            // The database failed halfway, so its earlier rows must not count as complete.
            (rows.history, question.incomplete) = (None, true);
            answer = why::explain(&rows, &question).await;
        }
        answer.map(|answer| response(task, answer)).map_err(|error| match error {
            WhyError::Source(error) => error,
            WhyError::NoSuchRun => no_such_run(task, request.run.unwrap_or_default()),
            WhyError::Future => {
                let shown: String = request.at.chars().take(80).collect();
                let hint = "`dtask fires` and GET /v1/fires list the upcoming fire times";
                ApiError::invalid("at", format!("{shown:?} is in the future"), hint)
            }
        })
    }

    /// The task with its runs and attempts in memory, and with the leader's reason if it waits.
    async fn task_to_explain(&self, id: &str, stale: bool) -> Result<LiveTask, ApiError> {
        let Some(mut live) = self.live(id, stale).await? else {
            let mut task = self.stored(id).await?;
            // A stored `last_run` has no times. Only a one-off task's first run has no row with them.
            if task.last_run.take().is_some_and(|run| run.cause == RunCause::Submit) {
                task.last_run = self.only_run(id).await?;
            }
            let (runs, attempts, progress) = Default::default();
            return Ok(LiveTask { task, runs, attempts, progress });
        };
        if live.task.status == TaskStatus::Ready && live.task.wait.is_none() && !stale {
            live.task.wait = self.wait_reason(id.into()).await.and_then(views::leaders_wait);
        }
        Ok(live)
    }
}

/// The time before which the task's runs may have been deleted, if any.
fn runs_retained_since(row: &SettingsRow, task: &TaskView, now: Timestamp) -> Option<Timestamp> {
    match task.profile.conditions().retain_ms {
        Some(retain_ms) => (retain_ms != KEEP_FOREVER).then(|| now.minus_ms(retain_ms)),
        None => row.retention().and_then(|default| {
            Some(now.minus_ms(default.retain_ms)).filter(|limit| *limit > default.since)
        }),
    }
}

fn select(
    request: &v1::ExplainTaskRequest,
    task: &TaskView,
    now: Timestamp,
) -> Result<Select, ApiError> {
    let at = match (&*request.at, request.run) {
        ("", run) => return Ok(run.map_or(Select::Latest, |run| Select::Run(RunNumber(run)))),
        (at, None) => at,
        (_, Some(_)) => {
            return Err(ApiError::invalid("at", "cannot be combined with `run`", "pass only one"));
        }
    };
    // A date alone would mean midnight, and the answer would read as one about the whole day.
    if at
        .trim()
        .split('[')
        .next()
        .is_some_and(|local| local.parse::<jiff::civil::Date>().is_ok() && local.len() <= 10)
    {
        let (why, hint) = ("has no time of day", "add the time, as in 2026-03-17T02:30");
        return Err(ApiError::invalid("at", why, hint));
    }
    let time = match at.trim().strip_suffix(']').and_then(|rest| rest.split_once('[')) {
        Some((local, zone)) => parse_time("at", local, Some(zone)),
        // A date contains hyphens, and a relative time can only start with one.
        None if at.trim_start_matches('-').contains('-') => {
            parse_time("at", at, Some(why::timezone(task)))
        }
        None => when::parse_query_time("at", at, now),
    };
    time.map(Select::At).map_err(|wrong| invalid_fields(&[wrong]))
}

fn response(task: &TaskView, answer: Answer) -> v1::ExplainTaskResponse {
    let span = |span: Span| v1::RunSpan {
        from: span.from.as_micros(),
        to: span.to.as_micros(),
        code: span.code.name().into(),
        message: span.message(),
        actor: span.actor.unwrap_or_default().into(),
        tasks: span.tasks.into_iter().map(Into::into).collect(),
        possible: span.possible.into_iter().map(|code| Code::Wait(code).name().into()).collect(),
    };
    v1::ExplainTaskResponse {
        task_id: task.id.to_string(),
        summary: answer.summary,
        run: answer.run.map(|run| views::run(&task.id, run)),
        spans: answer.spans.into_iter().map(span).collect(),
        partial: answer.partial,
        timezone: answer.timezone.into(),
    }
}

/// The rows of one task: those of the history database, overlaid with those in memory.
struct Rows<'a> {
    api: &'a Api,
    history: Option<&'a dyn HistoryRead>,
    live: Arc<LiveTask>,
}

impl<'a> Rows<'a> {
    /// Runs a history query. It has no rows if there is no database.
    async fn read<'q, T>(
        &self,
        query: impl FnOnce(&'a dyn HistoryRead) -> QueryFuture<'q, Vec<T>>,
    ) -> Result<Vec<T>, ApiError> {
        let Some(history) = self.history else { return Ok(Vec::new()) };
        query(history).await.map_err(|away| self.api.history_failed(&away))
    }

    /// What was read about another task, unless it is gone or outside the caller's scope.
    fn visible<T>(&self, found: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
        match found {
            Err(error) if error.is(Reason::HistoryUnavailable) && self.history.is_some() => {
                Err(error)
            }
            found => Ok(found.ok()),
        }
    }
}

impl Source for Rows<'_> {
    type Error = ApiError;

    async fn runs(&self, through: RunNumber, limit: u32) -> Result<Vec<RunRow>, ApiError> {
        let LiveTask { task, runs: live, .. } = &*self.live;
        let after = Some((task.serial, RunNumber(through.0.saturating_add(1))));
        let (task_id, newest_first) = (task.id.clone(), true);
        let query = RunQuery { task_id, newest_first, after, limit, ..RunQuery::default() };
        let stored = self.read(|history| history.runs(query)).await?;
        let live = live.iter().filter(|view| view.run <= through).map(|view| RunRow {
            number: IN_MEMORY,
            task_id: task.id.clone(),
            incarnation: task.serial,
            queue: task.profile.queue.clone(),
            kind: task.profile.kind.clone(),
            view: view.clone(),
            payload: OwnPayload::Unrecorded,
        });
        let rows = stored.into_iter().filter(|row| row.incarnation == task.serial).chain(live);
        let rows: BTreeMap<_, _> = rows.map(|row| (row.view.run, row)).collect();
        Ok(rows.into_values().rev().take(limit as usize).collect())
    }

    async fn attempts(&self, run: &RunView, limit: u32) -> Result<Vec<AttemptRow>, ApiError> {
        let LiveTask { task, attempts: live, .. } = &*self.live;
        let stored = self
            .read(|history| history.run_attempts(&task.id, task.serial, run.run, run.token, limit))
            .await?;
        // The database was read after memory, so it may have attempts that `run` does not count.
        let stored = stored
            .into_iter()
            .filter(|row| run.status.is_terminal() || row.view.attempt <= run.attempts);
        let mut rows: BTreeMap<_, _> = stored.map(|row| (row.view.token, row)).collect();
        for view in live.iter().filter(|view| view.run == run.run) {
            // The task may have moved to another queue since this attempt, and the stored row knows.
            let queue = rows.get(&view.token).map_or(&task.profile.queue, |row| &row.queue).clone();
            let (task_id, incarnation, view) = (task.id.clone(), task.serial, view.clone());
            let row =
                AttemptRow { number: IN_MEMORY, task_id, incarnation, run: run.run, queue, view };
            rows.insert(row.view.token, row);
        }
        Ok(rows.into_values().take(limit as usize).collect())
    }

    async fn journal(&self, run: RunNumber, limit: u32) -> Result<Vec<JournalRow>, ApiError> {
        let (task_id, incarnation) = (self.live.task.id.clone(), self.live.task.serial);
        let query = JournalQuery { task_id, incarnation, run, after: 0, limit, with_values: false };
        self.read(|history| history.journal_waits(query)).await
    }

    async fn child(&self, query: ChildQuery<'_>) -> Result<Vec<JournalRow>, ApiError> {
        let (task_id, incarnation) = (self.live.task.id.clone(), self.live.task.serial);
        let ChildQuery { run, scope, before, settled_by } = query;
        let query = JournalChildQuery {
            task_id,
            incarnation,
            run,
            scope: scope.into(),
            before,
            settled_by,
        };
        self.read(|history| history.journal_child(query)).await
    }

    async fn creation(&self) -> Result<Option<JournalRow>, ApiError> {
        let (id, at) = (self.live.task.id.clone(), self.live.task.created_at);
        Ok(self.read(|history| history.journal_creation(id.into(), at)).await?.pop())
    }

    async fn waits(&self, line: &str, window: Window) -> Result<Vec<WaitRow>, ApiError> {
        self.read(|history| history.waits(line, time_window(window))).await
    }

    async fn audit(
        &self,
        target: &str,
        actions: &[AuditAction],
        window: Window,
    ) -> Result<Vec<AuditRow>, ApiError> {
        self.read(|history| history.audit_around(target, actions, time_window(window))).await
    }

    async fn calendars(&self) -> Result<Option<Calendars>, ApiError> {
        self.api.calendars(true).await.map(Some)
    }

    async fn gaps(&self) -> Result<Vec<RangeInclusive<u64>>, ApiError> {
        self.read(|history| history.gaps(why::GAPS_MAX)).await
    }

    async fn upstream(&self, id: &str) -> Result<Option<TaskView>, ApiError> {
        self.visible(self.api.read_task(id, true).await)
    }

    async fn steps(&self, run: RunNumber) -> Result<Vec<Box<str>>, ApiError> {
        let graph = self.visible(self.api.started_graph(&self.live.task, Some(run.0)).await)?;
        let steps = graph.flatten().into_iter().flat_map(|graph| graph.steps);
        Ok(steps.filter(|it| !it.task_id.is_empty()).map(|it| it.task_id.into()).collect())
    }

    async fn step(&self, id: &str) -> Result<Option<(TaskView, Self)>, ApiError> {
        let live = self.visible(self.api.task_to_explain(id, true).await)?;
        let of_step = RejectedQuery::OfTask { id: id.into(), run: None };
        let is_stored = self.read(|history| history.rejected_rows(of_step)).await?.is_empty();
        let rows = |live: LiveTask| (live.task.clone(), Self { live: Arc::new(live), ..*self });
        Ok(live.filter(|_| is_stored).map(rows))
    }
}

const fn time_window(Window { from, to, limit }: Window) -> TimeWindow {
    TimeWindow { from, to, limit }
}
