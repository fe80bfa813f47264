//! Asks the leader, which alone knows the workers, why a ready task has not started (S27).

use std::collections::BTreeMap;

use dtask_proto::v1::{self, WaitCode};
use futures_util::future::join_all;

use super::one::DETAILS_MAX;
use crate::service::{Api, op};

/// The most requests to the leader for one page. Further groups of tasks get no reason.
const GROUPS_MAX: usize = 32;

impl Api {
    /// The reason for one task, or `None` if the leader does not reply. The request is a stale
    /// read, so the leader does not forward it again.
    pub(super) async fn wait_reason(&self, id: String) -> Option<v1::Wait> {
        let leader = self.leader_address().await?;
        let asked = self.forward::<op::GetStatus>(&leader, v1::GetTaskRequest { id, stale: true });
        tokio::time::timeout(DETAILS_MAX, asked).await.ok()?.ok()?.wait
    }

    /// Adds reasons to a page. Tasks with the same worker requirements wait for the same reason, so
    /// one of each group is looked up.
    pub(in crate::service) async fn add_reasons(&self, tasks: &mut [v1::Task]) {
        let mut groups = BTreeMap::<_, Vec<&mut v1::Task>>::new();
        for task in tasks {
            if task.status() == v1::TaskStatus::Ready && task.wait.is_none() {
                let v1::Task { queue, r#type, require, slots, broadcast, durable, .. } = &*task;
                let group =
                    (queue.clone(), r#type.clone(), require.clone(), *slots, *broadcast, *durable);
                groups.entry(group).or_default().push(task);
            }
        }
        let explain = async |tasks: Vec<&mut v1::Task>| {
            let Some(wait) = self.wait_reason(tasks[0].id.clone()).await else { return };
            let of_workers =
                [WaitCode::NoWorkerForType, WaitCode::NoWorkerForLabels, WaitCode::NoFreeSlot];
            if of_workers.contains(&wait.code()) {
                for task in tasks {
                    let since = task.updated_at;
                    task.wait = Some(v1::Wait { since, position: None, ..wait.clone() });
                }
            }
        };
        let mut asked = Vec::new();
        for tasks in groups.into_values().take(GROUPS_MAX) {
            asked.push(explain(tasks));
        }
        join_all(asked).await;
    }
}
