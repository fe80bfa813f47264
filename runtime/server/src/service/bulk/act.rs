//! Applies a bulk action to the selected tasks of one page, and counts the outcomes.

use dtask_client::api::{ApiError, Reason};
use dtask_proto::v1::{self, Act};
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::archived::Batched;
use super::dependents::waves;
use super::erase::ErasedWorkflows;
use super::one::{CONCURRENCY, RETRY_MAX, is_unknown, retry_delay};
use super::response::{count_as_left, count_schedule, refuse};
use crate::service::Api;

impl Api {
    /// Changes the tasks of a page. An error is not specific to one task, so later pages would get
    /// it too.
    pub(super) async fn act_on_chosen(
        &self,
        request: &v1::ActOnTasksRequest,
        chosen: Vec<v1::Task>,
        erased: &mut ErasedWorkflows,
        response: &mut v1::ActOnTasksResponse,
    ) -> Result<(), ApiError> {
        let mut acted: Result<(), ApiError> = Ok(());
        let waves = match request.act() {
            Act::Cancel => waves(chosen),
            // A retry would otherwise meet the earlier failure of its upstream task.
            Act::Retry => waves(chosen).into_iter().rev().collect(),
            Act::Unspecified | Act::Delete | Act::Erase | Act::Pause | Act::Resume => vec![chosen],
        };
        for wave in waves {
            match &acted {
                Ok(()) => acted = self.act_together(request, wave, erased, response).await,
                // The action on these depends on that of the wave that has failed.
                Err(error) => wave.into_iter().for_each(|v1::Task { id, .. }| {
                    refuse(response, v1::RefusedTask { id, error: Some(error.0.clone()) });
                }),
            }
        }
        acted
    }

    async fn act_together(
        &self,
        request: &v1::ActOnTasksRequest,
        mut chosen: Vec<v1::Task>,
        erased: &mut ErasedWorkflows,
        response: &mut v1::ActOnTasksResponse,
    ) -> Result<(), ApiError> {
        if chosen.is_empty() {
            return Ok(());
        }
        erased.add(request.act(), &chosen);
        // Erasing a workflow erases its steps, so they need no action, and share its outcome.
        let steps = Vec::from_iter(chosen.extract_if(.., |task| erased.has_step(&task.id)));
        let batched = Box::pin(self.act_on_finished(request, &chosen)).await;
        let (mut actions, until) = (Vec::new(), Instant::now() + RETRY_MAX);
        for (task, batched) in chosen.into_iter().zip(batched) {
            actions.push(async move {
                // This future is large, and most tasks do not need it.
                let done = match batched {
                    Batched::Done => Ok(true),
                    Batched::Changed => Ok(false),
                    Batched::Skipped | Batched::Unknown => {
                        Box::pin(self.act_with_retries(request, &task, batched, until)).await
                    }
                };
                (done, task)
            });
        }
        let (mut actions, mut transient) = (stream::iter(actions).buffered(CONCURRENCY), None);
        while let Some((done, task)) = actions.next().await {
            let api_error = match done {
                Ok(true) => {
                    response.done += 1;
                    count_schedule(&task, response);
                    continue;
                }
                Ok(false) => {
                    erased.remove(&task.id);
                    count_as_left(response);
                    continue;
                }
                Err(api_error) => api_error,
            };
            erased.remove(&task.id);
            // The task finished between the read and the action.
            if task.finished_at.is_none() && api_error.is(Reason::Terminal) {
                count_as_left(response);
                continue;
            }
            // Keep an unknown outcome, so that the error never claims that nothing was done.
            if retry_delay(&api_error).is_some() && !transient.as_ref().is_some_and(is_unknown) {
                transient = Some(api_error.clone());
            }
            refuse(response, v1::RefusedTask { id: task.id, error: Some(api_error.0) });
        }
        let done = steps.iter().filter(|step| erased.has_step(&step.id)).count() as u32;
        response.done += done;
        // The refusal of their workflow gives the reason.
        response.refused += steps.len() as u32 - done;
        transient.map_or(Ok(()), Err)
    }
}
