//! Updates, pauses and resumes a task.
//!
//! Fields that a request omits keep their values, so an update is a read-modify-write: it is merged
//! with the current task here, and applies only if the revision is unchanged. On a conflict it is
//! merged again.

use dtask_client::api::{Fault, Reason};
use dtask_core::ask::{Mutation, Rejection, Request, Seen};
use dtask_core::id::Serial;
use dtask_core::state::Missed;
use dtask_proto::v1;

use crate::convert::edit::{check_note, edited, spec_of};
use crate::convert::rejected;
use crate::convert::spec::new_task;
use crate::convert::views;
use crate::service::forward::Tasks;
use crate::service::{Api, No};

/// How often one update is attempted while concurrent updates win.
const EDITS_MAX: u32 = 8;

impl Api {
    pub async fn update_task(&self, mut request: v1::UpdateTaskRequest) -> Result<v1::Task, Fault> {
        self.qualify_tasks(&mut String::new(), request.task.as_mut_slice());
        let remedy = "submit a new task, or restart a cancelled schedule with `dtask task resume`";
        let updated = self.update(&request).await.map_err(|no| no.with(Reason::Terminal, remedy));
        let forward =
            |mut client: Tasks| async move { client.update_task(self.signed(request)).await };
        self.or_leader(updated, forward).await
    }

    async fn update(&self, request: &v1::UpdateTaskRequest) -> Result<v1::Task, No> {
        let id = request.task.as_ref().map_or("", |task| &*task.id);
        for _ in 0..EDITS_MAX {
            let held = views::task(self.view(id, false).await?);
            self.turns.wait().await;
            let is = held.revision;
            let task = new_task(edited(held.clone(), request)?, String::new)?;
            // A request that is resent after a lost response finds its change applied, even if the
            // task has finished since.
            if new_task(spec_of(&held)?, String::new)? == task {
                return Ok(held);
            }
            let other = request.incarnation.is_some_and(|seen| seen != held.incarnation);
            if other || request.revision.is_some_and(|seen| seen != is) {
                return Err(No::Refused(rejected(Rejection::Revision { is })));
            }
            let seen = Seen { serial: Some(Serial(held.incarnation)), revision: Some(is) };
            let question = Request::Mutate(Mutation::Update { task: Box::new(task), seen });
            match self.act_on_live(id, question).await {
                Err(No::Refused(fault)) if fault.is(Reason::RevisionMismatch) => {}
                done => return done,
            }
        }
        Err(Fault::busy("the task kept being changed by concurrent requests").into())
    }

    /// Holds a task's runs back, and stops its schedule from firing.
    pub async fn pause_task(&self, mut request: v1::PauseTaskRequest) -> Result<v1::Task, Fault> {
        self.qualify(&mut [&mut request.id]);
        let (id, note) = (&*request.id, &*request.note);
        let question = Request::Mutate(Mutation::Pause { id: id.into(), note: note.into() });
        let paused = match check_note(note) {
            Ok(()) => self.act_on_live(id, question).await,
            Err(wrong) => Err(wrong.into()),
        };
        let forward =
            |mut client: Tasks| async move { client.pause_task(self.signed(request)).await };
        self.or_leader(paused, forward).await
    }

    /// Resumes a paused task, or revives a cancelled schedule.
    pub async fn resume_task(&self, mut request: v1::ResumeTaskRequest) -> Result<v1::Task, Fault> {
        self.qualify(&mut [&mut request.id]);
        let id = &*request.id;
        let resumed = match missed(request.missed, Missed::Skip) {
            Ok(missed) => {
                self.act(id, |past| {
                    Request::Mutate(Mutation::Resume { id: id.into(), missed, past })
                })
                .await
            }
            Err(wrong) => Err(wrong.into()),
        };
        let forward =
            |mut client: Tasks| async move { client.resume_task(self.signed(request)).await };
        self.or_leader(resumed, forward).await
    }
}

/// Parses the policy for missed fire times. `default` applies if it is unspecified.
pub(in crate::service) fn missed(number: i32, usual: Missed) -> Result<Missed, Fault> {
    match v1::Missed::try_from(number) {
        Ok(v1::Missed::Unspecified) => Ok(usual),
        Ok(v1::Missed::Skip) => Ok(Missed::Skip),
        Ok(v1::Missed::Run) => Ok(Missed::Run),
        Err(_) => {
            let detail = format!("this node does not recognize the value {number}");
            Err(Fault::invalid("missed", detail, "upgrade the node, or omit this field"))
        }
    }
}
