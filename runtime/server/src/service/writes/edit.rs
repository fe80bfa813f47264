//! Updates, pauses and resumes a task.
//!
//! Omitted fields keep their values, so an update is a read-modify-write: it is merged with the
//! current task, and applies only if the revision is unchanged. On a conflict it is merged again.

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{ExpectedVersion, Mutation, Rejection, Request};
use dtask_core::id::Serial;
use dtask_core::state::MissedFires;
use dtask_proto::v1;

use crate::convert::edit::{check_note, merge_update, spec_of};
use crate::convert::spec::new_task;
use crate::convert::{new_payload, rejected, views};
use crate::service::{Api, NotServed, op};

/// The most attempts at one update while concurrent updates win.
const EDITS_MAX: u32 = 8;

impl Api {
    pub(in crate::service) async fn update_task(
        &self,
        mut request: v1::UpdateTaskRequest,
    ) -> Result<v1::Task, ApiError> {
        self.qualify_tasks("", request.task.as_mut_slice());
        let remedy = "submit a new task, or restart a cancelled schedule with `dtask task resume`";
        let updated =
            self.update(&request).await.map_err(|no| no.with_remedy(Reason::Terminal, remedy));
        self.or_forward::<op::UpdateTask>(updated, request).await
    }

    async fn update(&self, request: &v1::UpdateTaskRequest) -> Result<v1::Task, NotServed> {
        let id = request.task.as_ref().map_or("", |task| &*task.id);
        for _ in 0..EDITS_MAX {
            let current = views::task(self.read_task(id, false).await?);
            self.take_turn().await;
            let is = current.revision;
            let (wanted, stored) = (merge_update(current.clone(), request)?, spec_of(&current)?);
            new_payload::check(&wanted, Some(&stored))?;
            let task = new_task(wanted, String::new)?;
            // A request that is resent after a lost response finds its change applied, even if the
            // task has finished since.
            if new_task(stored, String::new)? == task {
                return Ok(current);
            }
            let other = request.incarnation.is_some_and(|expected| expected != current.incarnation);
            if other || request.revision.is_some_and(|expected| expected != is) {
                return Err(NotServed::Refused(rejected(Rejection::Revision { is })));
            }
            let expected =
                ExpectedVersion { serial: Some(Serial(current.incarnation)), revision: Some(is) };
            let mutation = Request::Mutate(Mutation::Update { task: Box::new(task), expected });
            match self.mutate_live(id, mutation).await {
                Err(NotServed::Refused(fault)) if fault.is(Reason::RevisionMismatch) => {}
                done => return done,
            }
        }
        Err(ApiError::busy("the task kept being changed by concurrent requests").into())
    }

    /// Holds a task's runs back, and stops its schedule from firing.
    pub(in crate::service) async fn pause_task(
        &self,
        request: &v1::PauseTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let (id, note) = (&*request.id, &*request.note);
        check_note(note)?;
        let mutation = Mutation::Pause { id: id.into(), note: note.into() };
        self.mutate_live(id, Request::Mutate(mutation)).await
    }

    /// Resumes a paused task, or revives a cancelled schedule.
    pub(in crate::service) async fn resume_task(
        &self,
        request: &v1::ResumeTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let (id, missed) = (&*request.id, missed_policy(request.missed, MissedFires::Skip)?);
        self.mutate(id, |past| Request::Mutate(Mutation::Resume { id: id.into(), missed, past }))
            .await
    }
}

/// Parses the policy for missed fire times. `default` applies if it is unspecified.
pub(in crate::service) fn missed_policy(
    number: i32,
    default: MissedFires,
) -> Result<MissedFires, ApiError> {
    match v1::Missed::try_from(number) {
        Ok(v1::Missed::Unspecified) => Ok(default),
        Ok(v1::Missed::Skip) => Ok(MissedFires::Skip),
        Ok(v1::Missed::Run) => Ok(MissedFires::Run),
        Err(_) => {
            let detail = format!("this node does not recognize the value {number}");
            Err(ApiError::invalid("missed", detail, "upgrade the node, or omit this field"))
        }
    }
}
