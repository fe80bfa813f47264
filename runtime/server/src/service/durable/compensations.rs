//! Keeps the manual retry of a compensation apart from a new run of its task, whose work it could
//! undo. Whichever is requested second is refused.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Request, TaskFilter};
use dtask_core::spec::role::{self, Role};
use dtask_core::state::view::{TaskStatus, TaskView};
use tokio::sync::MutexGuard;
use tonic::Code;

use crate::service::reads::one::optional;
use crate::service::replies::TaskPage;
use crate::service::{Api, NotServed};

impl Api {
    /// Checks the trigger or retry of a task. Only the leader serves that of a durable task or a
    /// compensation, because it orders the two, and because a journal can be long. Hold the
    /// guard until the run has been created, so that the other request sees that run.
    pub(in crate::service) async fn admit_rerun(
        &self,
        task: &TaskView,
        is_plain_retry: bool,
    ) -> Result<Option<MutexGuard<'_, ()>>, NotServed> {
        let is_compensation = Role::of(&task.id) == Role::Compensation;
        if !is_compensation && !task.profile.conditions().needs.durable {
            return Ok(None);
        }
        if !self.status.is_leader()
            && !self.context.forwarded
            && let Some(leader) = self.leader_address().await
        {
            return Err(NotServed::Forward(leader));
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(role::root_of(&task.id));
        let guard = self.status.durable_reruns[usize::from(hash as u8)].lock().await;
        let status = task.last_run.as_ref().map(|it| it.status);
        if is_compensation {
            self.check_compensation_is_current(task).await?;
        } else if !is_plain_retry && status != Some(TaskStatus::Succeeded) {
            self.check_no_compensation_is_retried(task).await?;
        }
        Ok(Some(guard))
    }

    /// This scans all tasks in memory. A plain retry, which a bulk action makes for each task,
    /// therefore calls it only if the journal leaves a doubt.
    pub(super) async fn check_no_compensation_is_retried(
        &self,
        task: &TaskView,
    ) -> Result<(), ApiError> {
        let prefix = format!("{}~undo.", task.id);
        let filter = Box::new(TaskFilter {
            statuses: vec![TaskStatus::Waiting, TaskStatus::Ready, TaskStatus::Running],
            prefix: Some(prefix.as_str().into()),
            ..TaskFilter::default()
        });
        let mut next = Some(0);
        while let Some(cursor) = next {
            let (filter, stale) = (filter.clone(), cursor > 0);
            let request = Request::Tasks { ids: None, filter, cursor, limit: 1, stale };
            let page: TaskPage = self.ask_local(request).await?;
            // The filter matches names too. The first run of a compensation is a part of its parent's.
            let is_retried = |it: &&TaskView| it.id.starts_with(&prefix) && it.runs_count > 1;
            if let Some(undo) = page.tasks.iter().find(is_retried) {
                let detail = format!(
                    "the retry of the compensation {} has not finished, and could undo the work of \
                     a new run; wait for it or cancel it",
                    undo.id
                );
                return Err(ApiError::new(Code::FailedPrecondition, Reason::Running, detail));
            }
            next = page.next;
        }
        Ok(())
    }

    /// Refuses to repeat a compensation once its task has run again, because it could undo that work.
    async fn check_compensation_is_current(&self, undo: &TaskView) -> Result<(), NotServed> {
        let Some(root) = optional(self.read_task(role::root_of(&undo.id), false).await)? else {
            return Ok(());
        };
        // No attempt of a run starts after one of its own compensations.
        let attempt = match root.last_run.as_ref().filter(|_| root.runs_count > 1) {
            Some(last) => self.latest_attempt(&root.id, Some(last.run)).await?,
            None => None,
        };
        let started = attempt.map(|it| it.opened_at);
        let is_latest = root.runs_count == 1 || started.is_some_and(|at| at <= undo.created_at);
        if is_latest && root.created_at <= undo.created_at {
            return Ok(());
        }
        let detail = format!(
            "{} may have run again since this compensation, which could undo that work",
            root.id
        );
        Err(ApiError::invalid(
            "id",
            detail,
            "if it is still needed, submit its type and payload as a new task",
        )
        .into())
    }
}
