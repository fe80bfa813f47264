//! Adds the progress of running attempts to executions. Only the leader has it, and it is omitted
//! if the leader does not reply.

use std::collections::BTreeMap;

use dtask_proto::v1::{self, ExecutionStatus};

use super::one::DETAILS_MAX;
use crate::convert::views;
use crate::service::{Api, op};

type ByExecution = BTreeMap<u64, v1::Progress>;

impl Api {
    pub(super) async fn add_progress(&self, id: &str, all: &mut [v1::Execution], stale: bool) {
        if all.iter().all(|execution| execution.status() != ExecutionStatus::Running) {
            return;
        }
        let known = if stale || self.status.is_leader() {
            self.local_progress(id).await
        } else {
            self.leaders_progress(id).await
        };
        let Some(mut known) = known else { return };
        for execution in all.iter_mut().filter(|it| it.status() == ExecutionStatus::Running) {
            execution.progress = known.remove(&execution.id);
        }
    }

    async fn local_progress(&self, id: &str) -> Option<ByExecution> {
        let live = self.live(id, true).await.ok()??;
        // An attempt may have finished since it was read.
        let finished = live.attempts.into_iter().filter_map(|it| Some((it.token, *it.progress?)));
        let each = live.progress.into_iter().chain(finished);
        Some(each.map(|(token, view)| (token.0, views::progress(view))).collect())
    }

    /// The request is a stale read, so the leader does not forward it again.
    async fn leaders_progress(&self, id: &str) -> Option<ByExecution> {
        let leader = self.leader_address().await?;
        let request = v1::ListExecutionsRequest {
            task_id: id.to_owned(),
            status: vec![ExecutionStatus::Running.into()],
            page_size: Some(1_000),
            stale: true,
            view: v1::View::Brief.into(),
            ..v1::ListExecutionsRequest::default()
        };
        let asked = self.forward::<op::ListExecutions>(&leader, request);
        let list = tokio::time::timeout(DETAILS_MAX, asked).await.ok()?.ok()?;
        Some(list.executions.into_iter().filter_map(|it| Some((it.id, it.progress?))).collect())
    }
}
