//! Finds the steps that the retry of a workflow run can reuse, and reads their results (P18.5).

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::id::Token;
use dtask_core::limits;
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{ArchivedUpstreams, ReasonCode, UpstreamOutcome, UpstreamResult};
use dtask_core::state::RerunKind;
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, TaskStatus};

use crate::convert::spec::invalid_fields;
use crate::service::Api;
use crate::service::reads::one::optional;
use crate::service::reads::runs::repeated_run;

impl Api {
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
