//! Reads the graph of a workflow run: its steps, with their statuses.

use dtask_client::api::{ApiError, json};
use dtask_core::id::RunNumber;
use dtask_core::spec::workflows::steps::{self, WorkflowStep};
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, TaskStatus};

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
}
