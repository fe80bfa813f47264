//! Reads the outcomes of the finished tasks that a new task or a rerun depends on (P18.6).

use std::collections::BTreeMap;

use dtask_client::api::ApiError;
use dtask_core::limits;
use dtask_core::spec::{ArchivedUpstreams, NewTask, Profile, UpstreamOutcome, UpstreamResult};

use crate::service::Api;
use crate::service::reads::one::optional;

impl Api {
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

    pub(super) async fn upstream_outcomes(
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
        if fate != UpstreamOutcome::Failed {
            return Ok(Some(outcome));
        }
        let error = attempt.as_ref().map(|it| (&*it.error, &*it.error_class));
        Ok(Some(outcome.with_archived_error(&reason, error)))
    }
}
