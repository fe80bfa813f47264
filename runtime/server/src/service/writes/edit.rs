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
use crate::convert::rejected;
use crate::convert::spec::new_task;
use crate::convert::views;
use crate::service::forward::TaskClient;
use crate::service::{Api, NotServed};

/// The most attempts at one update while concurrent updates win.
const EDITS_MAX: u32 = 8;

impl Api {
    pub async fn update_task(
        &self,
        mut request: v1::UpdateTaskRequest,
    ) -> Result<v1::Task, ApiError> {
        self.qualify_tasks(&mut String::new(), request.task.as_mut_slice());
        let remedy = "submit a new task, or restart a cancelled schedule with `dtask task resume`";
        let updated =
            self.update(&request).await.map_err(|no| no.with_remedy(Reason::Terminal, remedy));
        let forward = |mut client: TaskClient| async move {
            client.update_task(self.forwarded_request(request)).await
        };
        self.or_forward(updated, forward).await
    }

    async fn update(&self, request: &v1::UpdateTaskRequest) -> Result<v1::Task, NotServed> {
        let id = request.task.as_ref().map_or("", |task| &*task.id);
        for _ in 0..EDITS_MAX {
            let current = views::task(self.read_task(id, false).await?);
            self.take_turn().await;
            let is = current.revision;
            let task = new_task(merge_update(current.clone(), request)?, String::new)?;
            // A request that is resent after a lost response finds its change applied, even if the
            // task has finished since.
            if new_task(spec_of(&current)?, String::new)? == task {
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
    pub async fn pause_task(
        &self,
        mut request: v1::PauseTaskRequest,
    ) -> Result<v1::Task, ApiError> {
        self.qualify(&mut [&mut request.id]);
        let (id, note) = (&*request.id, &*request.note);
        let mutation = Request::Mutate(Mutation::Pause { id: id.into(), note: note.into() });
        let paused = match check_note(note) {
            Ok(()) => self.mutate_live(id, mutation).await,
            Err(wrong) => Err(wrong.into()),
        };
        let forward = |mut client: TaskClient| async move {
            client.pause_task(self.forwarded_request(request)).await
        };
        self.or_forward(paused, forward).await
    }

    /// Resumes a paused task, or revives a cancelled schedule.
    pub async fn resume_task(
        &self,
        mut request: v1::ResumeTaskRequest,
    ) -> Result<v1::Task, ApiError> {
        self.qualify(&mut [&mut request.id]);
        let id = &*request.id;
        let resumed = match missed_policy(request.missed, MissedFires::Skip) {
            Ok(missed) => {
                self.mutate(id, |past| {
                    Request::Mutate(Mutation::Resume { id: id.into(), missed, past })
                })
                .await
            }
            Err(wrong) => Err(wrong.into()),
        };
        let forward = |mut client: TaskClient| async move {
            client.resume_task(self.forwarded_request(request)).await
        };
        self.or_forward(resumed, forward).await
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
