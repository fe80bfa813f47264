//! Reads the history that workflows and dependencies need: the outcomes of a run's steps, the steps
//! that a retry can reuse (P18.5), and the outcomes of a new task's upstream tasks (P18.6).

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason, json};
use dtask_core::id::{RunNumber, Token};
use dtask_core::limits;
use dtask_core::member::LEVEL_4;
use dtask_core::spec::workflows::steps::{self, WorkflowStep};
use dtask_core::spec::{
    ArchivedUpstreams, NewTask, Profile, ReasonCode, UpstreamOutcome, UpstreamResult,
};
use dtask_core::state::RerunKind;
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, TaskStatus};

use crate::convert::spec::invalid_fields;
use crate::service::{Api, op};

impl Api {
    /// The steps of a workflow run, with their statuses.
    pub(in crate::service) async fn graph(
        &self,
        request: v1::GetGraphRequest,
    ) -> Result<v1::Graph, ApiError> {
        let task = self.read_task(&request.id, false).await?;
        if let Some(graph) = self.started_graph(&task, request.run).await? {
            return Ok(graph);
        }
        if !task.profile.has_steps() {
            let detail = format!("task {} is not a workflow, so it has no steps", task.id);
            let is_durable = task.profile.conditions().needs.durable;
            let hint =
                if is_durable { "list its journal instead" } else { "list its executions instead" };
            return Err(ApiError::invalid("id", detail, hint));
        }
        let planned = steps::read(&task.payload).unwrap_or_default().into_iter();
        let steps = planned.map(|WorkflowStep { name, after, .. }| v1::StepState {
            name: name.into(),
            after: after.into_iter().map(Into::into).collect(),
            status: TaskStatus::Waiting.into(),
            ..v1::StepState::default()
        });
        Ok(v1::Graph { task_id: request.id, run: None, steps: steps.collect() })
    }

    /// The graph of a run that has started. A workflow run is stored as one execution without a
    /// worker, whose output is the graph.
    pub(in crate::service) async fn started_graph(
        &self,
        task: &TaskView,
        run: Option<u32>,
    ) -> Result<Option<v1::Graph>, ApiError> {
        let request = v1::ListExecutionsRequest {
            task_id: task.id.to_string(),
            run,
            order_by: "id desc".into(),
            page_size: Some(1),
            view: v1::View::Full.into(),
            ..Default::default()
        };
        let mut list = self.call::<op::ListExecutions>(request).await?;
        let newest = list.executions.pop();
        // A partial list may lack the newest execution, unless that one is still running.
        if list.partial
            && newest.as_ref().is_none_or(|it| it.status() != v1::ExecutionStatus::Running)
        {
            let latest = self.latest_attempt(&task.id, run.map(RunNumber)).await?;
            if latest.map(|it| it.token.0) != newest.as_ref().map(|it| it.id) {
                return Err(ApiError::history_unavailable());
            }
        }
        match newest {
            Some(it) if it.worker_id.is_empty() && !it.output.is_empty() => {
                let mut graph: v1::Graph = json::read(&it.output)?;
                for step in &mut graph.steps {
                    step.reason = dtask_core::stored_text::display(&step.reason).into_owned();
                }
                Ok(Some(v1::Graph { task_id: it.task_id, run: Some(it.run), ..graph }))
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Returns a rerun's step table, which marks the reused steps, and its upstream outcomes.
    pub(in crate::service) async fn rerun_inputs(
        &self,
        task: Option<&TaskView>,
        kind: RerunKind,
        all_steps: bool,
    ) -> Result<(Option<Bytes>, ArchivedUpstreams), ApiError> {
        // If the task does not exist, the rerun itself reports that.
        let Some(task) = task else { return Ok(Default::default()) };
        let run = repeated_run(task, kind).0;
        let table = if all_steps { None } else { self.retry_table(task, run).await? };
        Ok((table, self.upstream_outcomes(&task.profile, &mut BTreeMap::new()).await?))
    }

    /// The step table for a retry, or `None` if it reuses no step.
    async fn retry_table(&self, task: &TaskView, run: u32) -> Result<Option<Bytes>, ApiError> {
        let table = steps::read(&task.payload).ok().filter(|_| *task.profile.kind == *steps::KIND);
        let Some(mut table) = table.filter(|_| (1..=task.runs_count).contains(&run)) else {
            return Ok(None);
        };
        let Some(graph) = self.last_attempted_graph(task, run).await? else { return Ok(None) };
        // The leader refuses to retry a run in progress, or recognizes the request as a repeat. If
        // the run finishes first, the empty table makes the retry fail, so no step that has just
        // succeeded runs again.
        let is_unfinished = |it: &v1::StepState| {
            matches!(it.status(), TaskStatus::Waiting | TaskStatus::Ready | TaskStatus::Running)
        };
        if graph.steps.iter().any(is_unfinished) {
            return Ok(steps::table(&[]).ok());
        }
        let is_good = |it: &&v1::StepState| {
            it.status() == TaskStatus::Succeeded
                || it.status() == TaskStatus::Skipped && it.reason == ReasonCode::NotNeeded.as_str()
        };
        let good: BTreeMap<&str, _> =
            graph.steps.iter().filter(is_good).map(|it| (&*it.name, it)).collect();
        let taken = steps::reusable_steps(&table, |name| good.contains_key(name));
        // A retry of a successful run reruns every step.
        if taken.is_empty() || taken.len() == table.len() {
            return Ok(None);
        }
        let rest = table.iter().filter(|step| !taken.contains(&step.name));
        let wanted: Vec<Box<str>> = rest.flat_map(|step| step.after.clone()).collect();
        let mut budget =
            limits::PAYLOAD_BYTES_MAX.saturating_sub(task.payload.len() + 16 * taken.len());
        for step in table.iter_mut().filter(|step| taken.contains(&step.name)) {
            let Some(token) = good[&*step.name].execution_id.map(Token) else { continue };
            let result = match wanted.contains(&step.name) && budget > 0 {
                true => self.result_of(&good[&*step.name].task_id, Some(token)).await?,
                false => None,
            };
            let end =
                UpstreamResult::new(UpstreamOutcome::Succeeded, Some(token), result.as_deref());
            (step.work.reused_result, step.work.payload) =
                (Some(end.within(&mut budget)), Bytes::new());
        }
        steps::table(&table).map(Some).map_err(|error| invalid_fields(&[error]))
    }

    /// The graph of a run. If that run was a retry that started no step, this is the graph of the
    /// run that it retried.
    async fn last_attempted_graph(
        &self,
        task: &TaskView,
        mut run: u32,
    ) -> Result<Option<v1::Graph>, ApiError> {
        loop {
            let graph = self.started_graph(task, Some(run)).await?;
            if graph
                .iter()
                .flat_map(|it| &it.steps)
                .any(|step| !step.task_id.is_empty() || step.status() != TaskStatus::Cancelled)
            {
                return Ok(graph);
            }
            let stored = optional(self.run(&task.id, run, false).await)?;
            let Some(stored) = stored.filter(|stored| stored.attempts == 0 || graph.is_some())
            else {
                let detail =
                    format!("the history does not record which steps of run {run} succeeded");
                return Err(ApiError::invalid(
                    "all_steps",
                    detail,
                    "set `all_steps` to run every step again",
                ));
            };
            let Some(earlier) = stored.retry_of.filter(|earlier| *earlier < run) else {
                return Ok(None);
            };
            run = earlier;
        }
    }

    /// Gives tasks the outcomes of their finished upstream tasks. Returns whether any is new.
    pub(in crate::service) async fn load_upstreams(
        &self,
        tasks: &mut [NewTask],
    ) -> Result<bool, ApiError> {
        let (mut known, mut changed) = (BTreeMap::new(), false);
        // The budget is shared, so that many dependents of one large result still fit in a batch.
        let mut left = limits::INFLIGHT_BYTES_MAX / 4;
        for task in tasks {
            let ends = self.upstream_outcomes(&task.profile, &mut known).await?;
            changed |= ends.len() > task.archived_upstreams.len();
            task.archived_upstreams =
                ends.into_iter().map(|(id, end)| (id, end.within(&mut left))).collect();
            for (_, end) in &mut task.archived_upstreams {
                end.error_class.take_if(|class| class.len() > left);
                left -= end.error_class().len();
            }
        }
        Ok(changed)
    }

    async fn upstream_outcomes(
        &self,
        task: &Profile,
        known: &mut BTreeMap<Box<str>, Option<UpstreamResult>>,
    ) -> Result<ArchivedUpstreams, ApiError> {
        let (mut ends, mut budget) = (Vec::new(), limits::UPSTREAM_BYTES_PER_RUN_MAX);
        for id in &task.conditions().after {
            if !known.contains_key(id) {
                known.insert(id.clone(), self.outcome_of(id).await?);
            }
            ends.extend(known[id].as_ref().map(|end| (id.clone(), end.within(&mut budget))));
        }
        Ok(ends)
    }

    async fn outcome_of(&self, id: &str) -> Result<Option<UpstreamResult>, ApiError> {
        let Some(task) = optional(self.read_task(id, false).await)? else { return Ok(None) };
        let (run, reason) = task.last_run.map(|run| (run.run, run.reason)).unzip();
        let reason = reason.unwrap_or_default();
        let Some(fate) = task.status.fate(&reason) else { return Ok(None) };
        let attempt = self.latest_attempt(id, run).await?;
        let (token, output) = attempt.as_ref().map(|it| (it.token, &*it.output)).unzip();
        let outcome = UpstreamResult::new(fate, token, output);
        if fate != UpstreamOutcome::Failed || self.cluster().await?.level < LEVEL_4 {
            return Ok(Some(outcome));
        }
        let error = attempt.as_ref().map(|it| (&*it.error, &*it.error_class));
        Ok(Some(outcome.with_archived_error(&reason, error)))
    }

    async fn result_of(&self, task: &str, token: Option<Token>) -> Result<Option<Bytes>, ApiError> {
        let Some(token) = token else { return Ok(None) };
        // The step may have run in a queue that the workflow has since left, and that is outside
        // the caller's scope.
        if optional(self.check_task_scope(task).await)?.is_none() {
            return Ok(None);
        }
        Ok(self.full_attempt(task, token).await?.map(|attempt| attempt.output))
    }
}

/// The run that a retry repeats.
pub(in crate::service) const fn repeated_run(task: &TaskView, kind: RerunKind) -> RunNumber {
    match kind {
        RerunKind::Retry(run) => run,
        RerunKind::RetryLatest | RerunKind::Trigger => RunNumber(task.runs_count),
    }
}

pub(in crate::service) fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.is(Reason::NotFound) => Ok(None),
        other => other.map(Some),
    }
}
