//! Cancels, triggers, retries and deletes a single task.
//!
//! If the task has finished and left memory, the node says so. Its row is then read from the
//! history database, and the request is sent again with that row (P8.5).

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{ArchivedTask, Mutation, Request};
use dtask_core::id::RunNumber;
use dtask_core::limits;
use dtask_core::spec::workflows::steps;
use dtask_core::state::view::TaskView;
use dtask_core::state::{Repeat, RerunKind, RunInput};
use dtask_proto::v1;
use tonic::Code;

use crate::convert::check::payload_error;
use crate::convert::new_payload;
use crate::convert::spec::invalid_fields;
use crate::convert::views;
use crate::service::durable::{WHILE_RUNNING, other_payload, unusable};
use crate::service::idempotency::checked_request_id;
use crate::service::reads::one::{CATCH_UP_MAX, optional};
use crate::service::reads::runs::repeated_run;
use crate::service::replies::Mutated;
use crate::service::{Api, NotServed, op};

/// The most times that one request rereads history. Another client may change the task each time.
const HISTORY_READS_MAX: u32 = 3;

impl Api {
    pub(in crate::service) async fn cancel_task(
        &self,
        request: &v1::CancelTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let mutation = Request::Mutate(Mutation::Cancel {
            id: request.id.as_str().into(),
            run: request.run.map(RunNumber),
            request: checked_request_id(&request.request_id)?,
            retry: request.retry,
        });
        match self.mutate_live(&request.id, mutation).await {
            Err(NotServed::Refused(fault)) => Ok(self.cancelled_before(request, fault).await?),
            done => done,
        }
    }

    /// Starts an additional run now.
    pub(in crate::service) async fn trigger_task(
        &self,
        request: &v1::TriggerTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let rerun = Rerun {
            id: &request.id,
            kind: RerunKind::Trigger,
            request_id: &request.request_id,
            is_resend: request.retry,
            overlap: request.overlap,
            payload: request.payload.clone(),
            all_steps: true,
            from_step: None,
        };
        self.rerun(rerun).await
    }

    /// Starts a run that repeats a finished one.
    pub(in crate::service) async fn retry_task(
        &self,
        request: &v1::RetryTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let kind =
            request.run.map_or(RerunKind::RetryLatest, |run| RerunKind::Retry(RunNumber(run)));
        let rerun = Rerun {
            id: &request.id,
            kind,
            request_id: &request.request_id,
            is_resend: request.retry,
            overlap: 0,
            payload: request.payload.clone(),
            all_steps: request.all_steps,
            from_step: Some(request.from_step.clone()).filter(|name| !name.is_empty()),
        };
        let remedy = "to run this task without it, use `dtask task trigger`";
        let run =
            self.rerun(rerun).await.map_err(|no| no.with_remedy(Reason::UpstreamUnknown, remedy));
        // If the run does not exist, say which runs do.
        if let Err(NotServed::Refused(error)) = &run
            && error.0.errors.iter().any(|wrong| wrong.field == "run")
        {
            self.check_run_exists(&request.id, request.run, false).await?;
        }
        run
    }

    pub(in crate::service) async fn delete_task(
        &self,
        request: &v1::DeleteTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let (id, cancel) = (&*request.id, request.cancel);
        let mutation = |past| Request::Mutate(Mutation::Delete { id: id.into(), cancel, past });
        let remedy = "cancel it first, or cancel and delete it in one step with `--cancel` or \
                      `?cancel=true`";
        let deleted = self.mutate(id, mutation).await;
        if matches!(&deleted, Err(NotServed::Refused(error)) if error.code() == Code::NotFound)
            && Box::pin(self.dismiss_missing_compensation(id)).await?
        {
            return Ok(v1::Task { id: id.into(), ..v1::Task::default() });
        }
        deleted.map_err(|no| no.with_remedy(Reason::Running, remedy))
    }

    async fn rerun(&self, own: Rerun<'_>) -> Result<v1::Task, NotServed> {
        let Rerun { id, kind, request_id, is_resend: retry, .. } = own;
        let request = checked_request_id(request_id)?;
        let ignore_overlap = own.allows_overlap()?;
        let payload = Some(own.payload.clone()).filter(|payload| !payload.is_empty());
        if let Some(payload) = &payload {
            self.check_run_payload(id, payload).await?;
        }
        let task = optional(self.read_task(id, false).await)?;
        let is_plain_retry = !own.all_steps && own.from_step.is_none();
        let _admission = match &task {
            Some(task) => Box::pin(self.admit_rerun(task, is_plain_retry)).await?,
            None => None,
        };
        let (mut stored_run, mut no_journal) = (None, None);
        if let Some(task) = &task
            && kind != RerunKind::Trigger
            && let Some(repeat) = own.repeated_calls(task)?
        {
            let input = Box::pin(self.run_with_journal(
                task,
                repeated_run(task, kind),
                repeat,
                payload.is_some(),
            ))
            .await;
            no_journal = input.as_ref().err().cloned();
            stored_run = match repeat {
                // This takes over only events, and is the way out if history lacks the journal.
                Repeat::All => input.ok().filter(|it| it.journal.iter().any(|it| !it.is_empty())),
                Repeat::Failed | Repeat::From(_) => Some(input.unwrap_or_else(|_| unusable(task))),
            }
            .map(Box::new);
        }
        let (table, recalled) =
            Box::pin(self.rerun_inputs(task.as_ref(), kind, own.all_steps)).await?;
        let payload = payload.or(table);
        let mutation = |past, stored_run| {
            Request::Mutate(Mutation::Trigger {
                id: id.into(),
                kind,
                ignore_overlap,
                payload: payload.clone(),
                upstreams: recalled.clone(),
                request: request.clone(),
                retry,
                past,
                stored_run,
            })
        };
        if stored_run.is_some() {
            let done = self.mutate(id, |past| mutation(past, stored_run.clone())).await;
            let done = done.map_err(|no| no.with_remedy(Reason::Running, WHILE_RUNNING));
            return done.map_err(|no| match (no, no_journal) {
                (NotServed::Refused(it), Some(why)) if it.is(Reason::RunInputUnknown) => why.into(),
                (no, _) => no,
            });
        }
        // The leader knows recent runs. For an older one it refuses, and is asked again with the stored run.
        for _ in 0..=HISTORY_READS_MAX {
            match self.mutate(id, |past| mutation(past, stored_run.clone())).await {
                Err(NotServed::Refused(fault)) if fault.is(Reason::RunInputUnknown) => {
                    match Box::pin(self.stored_run(id, kind)).await? {
                        found if found == stored_run => return Err(fault.into()),
                        found => stored_run = found,
                    }
                }
                done => return done.map_err(|no| no.with_remedy(Reason::Running, WHILE_RUNNING)),
            }
        }
        Err(ApiError::busy("the task kept starting new runs; specify which run to retry").into())
    }

    /// The inputs of the run to be retried, from the history database.
    async fn stored_run(
        &self,
        id: &str,
        kind: RerunKind,
    ) -> Result<Option<Box<RunInput>>, ApiError> {
        let Some(history) = self.history().await? else { return Ok(None) };
        let task = self.read_task(id, false).await?;
        let run = repeated_run(&task, kind);
        let is_current = self.catch_up(history, false).await?;
        match history.run(id, task.serial, run).await.map_err(|away| self.history_failed(&away))? {
            Some(row) => Ok(Some(Box::new(RunInput::of(task.serial, &row.view, row.payload)))),
            None if is_current => Ok(None),
            None => Err(ApiError::history_unavailable()),
        }
    }

    /// Validates a run's own payload by the rules of the task's type. If the task does not exist,
    /// the mutation itself reports that.
    async fn check_run_payload(&self, id: &str, payload: &Bytes) -> Result<(), ApiError> {
        let (bytes, max) = (payload.len(), limits::PAYLOAD_BYTES_MAX);
        if bytes > max {
            let hint = "store the data elsewhere and pass a reference to it";
            return Err(ApiError::invalid(
                "payload",
                format!("has {bytes} bytes, but the limit is {max}"),
                hint,
            ));
        }
        let of_steps = || {
            ApiError::invalid(
                "payload",
                "a workflow run cannot have a payload, because each step has its own",
                "update the workflow's steps instead",
            )
        };
        if steps::is_table(payload) {
            return Err(of_steps());
        }
        let read = v1::GetTaskRequest { id: id.to_owned(), stale: false };
        let Ok(task) = self.call::<op::GetTask>(read).await else { return Ok(()) };
        if task.r#type == steps::KIND {
            return Err(of_steps());
        }
        if task.broadcast && bytes > limits::BROADCAST_PAYLOAD_BYTES_MAX {
            let detail = format!(
                "has {bytes} bytes, but the limit for a broadcast task is {}",
                limits::BROADCAST_PAYLOAD_BYTES_MAX
            );
            return Err(ApiError::invalid(
                "payload",
                detail,
                "store the data elsewhere and pass a reference to it",
            ));
        }
        let kind = &task.r#type;
        let wrong = payload_error(kind, payload).or_else(|| new_payload::error(kind, payload));
        wrong.map_or(Ok(()), |wrong| Err(invalid_fields(&[wrong])))
    }

    /// Sends a mutation. If the task has left memory, sends it again with its stored row (P8.5).
    pub(super) async fn mutate(
        &self,
        id: &str,
        mutation: impl Fn(Option<Box<ArchivedTask>>) -> Request,
    ) -> Result<v1::Task, NotServed> {
        let mut archived = None;
        for _ in 0..=HISTORY_READS_MAX {
            let (stored, as_of) = match self.ask(mutation(archived.take())).await? {
                Mutated::Task(view) => return Ok(views::task(*view)),
                Mutated::Repeated { stored } => {
                    return Ok(views::task(self.repeated(id, stored).await?));
                }
                Mutated::NotLive { stored, ended } => (stored, ended),
            };
            let (view, before_gap) = self.finished_row(id, stored).await?;
            archived = Some(Box::new(ArchivedTask { view, as_of, before_gap }));
        }
        Err(ApiError::busy("the task kept being changed by concurrent requests").into())
    }

    /// The row of a finished task that left memory at or before change `stored`, and whether
    /// history has a gap after that row.
    pub(in crate::service) async fn finished_row(
        &self,
        id: &str,
        stored: u64,
    ) -> Result<(TaskView, bool), ApiError> {
        self.require_history(stored).await?;
        let view = self.stored(id).await?;
        // The database may have been restored just before that read, with its gap not yet recorded.
        self.require_history(stored).await?;
        let before_gap = match self.history_reader() {
            Some(history) => {
                history.is_before_gap(id).await.map_err(|away| self.history_failed(&away))?
            }
            None => false,
        };
        // An unfinished row is outdated, unless a gap lost the outcome, which the leader reports.
        if !view.status.is_terminal() && !before_gap {
            return Err(ApiError::history_unavailable());
        }
        Ok((view, before_gap))
    }

    /// Fails unless history has change `stored`. A database that is unreachable, or was restored
    /// and has not caught up, proves nothing (P8.6).
    async fn require_history(&self, stored: u64) -> Result<(), ApiError> {
        match self.history_reader() {
            Some(history) if !history.covers(stored, CATCH_UP_MAX).await => {
                Err(ApiError::history_unavailable())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Sends a mutation that applies only to an unfinished task.
    pub(super) async fn mutate_live(
        &self,
        id: &str,
        mutation: Request,
    ) -> Result<v1::Task, NotServed> {
        self.mutate_live_view(id, mutation).await.map(views::task)
    }

    /// Like [`Self::mutate_live`], but returns the node's own view of the task.
    pub(super) async fn mutate_live_view(
        &self,
        id: &str,
        mutation: Request,
    ) -> Result<TaskView, NotServed> {
        match self.ask(mutation).await {
            Ok(Mutated::Task(view)) => Ok(*view),
            Ok(Mutated::Repeated { stored }) => Ok(self.repeated(id, stored).await?),
            Ok(Mutated::NotLive { .. }) => Err(self.not_live(id).await.into()),
            // The node knows only live tasks, so check history for a finished one.
            Err(NotServed::Refused(fault)) if fault.code() == Code::NotFound => {
                // History briefly keeps a deleted task's row, but `read_task` accounts for that.
                match self.read_task(id, false).await {
                    Err(missing) if missing.code() == Code::NotFound => Err(missing.into()),
                    Ok(_) | Err(_) => Err(self.not_live(id).await.into()),
                }
            }
            Err(no) => Err(no),
        }
    }

    /// The final state of a task, as the response to a repeated request (P8.3).
    async fn repeated(&self, id: &str, stored: u64) -> Result<TaskView, ApiError> {
        self.require_history(stored).await?;
        self.stored(id).await
    }

    /// The error for a task that is not in memory: it has finished, or does not exist.
    pub(in crate::service) async fn not_live(&self, id: &str) -> ApiError {
        match self.stored(id).await {
            Ok(TaskView { status, .. }) => ApiError::new(
                Code::FailedPrecondition,
                Reason::Terminal,
                format!("the task has already finished with status {}", views::status_name(status)),
            ),
            Err(error) => error,
        }
    }
}

/// A request to trigger or retry a task.
struct Rerun<'a> {
    id: &'a str,
    kind: RerunKind,
    /// The idempotency key. Empty means none.
    request_id: &'a str,
    /// The client has sent this request before, and does not know its outcome.
    is_resend: bool,
    /// Rerun every step. Otherwise a workflow or a durable task reuses results.
    all_steps: bool,
    /// The first call of a durable task that runs again.
    from_step: Option<String>,
    /// The raw `v1::Overlap` value.
    overlap: i32,
    /// Empty means the task's own payload.
    payload: Bytes,
}

impl Rerun<'_> {
    /// The calls that a retry makes again, if the task is durable.
    fn repeated_calls(&self, task: &TaskView) -> Result<Option<Repeat<'_>>, ApiError> {
        let is_durable = task.profile.conditions().needs.durable;
        let invalid = |detail, hint| Err(ApiError::invalid("from_step", detail, hint));
        match &self.from_step {
            Some(_) if self.all_steps => {
                invalid("cannot be combined with `all_steps`", "omit one of them")
            }
            Some(_) if !is_durable => invalid("applies only to durable tasks", "omit it"),
            None if is_durable && !self.all_steps && !self.payload.is_empty() => {
                Err(other_payload("the recorded results are those of another payload"))
            }
            Some(name) => Ok(Some(Repeat::From(name))),
            None => {
                Ok(is_durable.then_some(if self.all_steps { Repeat::All } else { Repeat::Failed }))
            }
        }
    }

    /// Whether the run may overlap other runs of the task.
    fn allows_overlap(&self) -> Result<bool, ApiError> {
        match v1::Overlap::try_from(self.overlap) {
            Ok(v1::Overlap::Unspecified) => Ok(false),
            Ok(v1::Overlap::Allow) => Ok(true),
            Ok(_) | Err(_) => {
                let detail = "only `allow` is supported, because a manual run is never skipped";
                let hint = "use `allow` to start it alongside other runs, or omit this field";
                Err(ApiError::invalid("overlap", detail, hint))
            }
        }
    }
}
