//! Names the permission that an access token lacks for a write. `State::apply` has the last word,
//! but its refusal carries no reason.

use std::cell::RefCell;

use dtask_client::api::{ApiError, Reason};
use dtask_core::namespace;
use dtask_core::spec::access::MissingAccess;
use dtask_core::spec::conditions::NOTIFY_KIND;
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{NewTask, Profile};
use tonic::Code;

use super::out_of_scope;
use crate::edge::context::RequestContext;

impl RequestContext {
    /// Fails unless the caller may create this task or give it this spec.
    pub(crate) fn check_new_task(&self, task: &NewTask) -> Result<(), ApiError> {
        if self.token().is_none() {
            return Ok(());
        }
        self.check_id(&task.id)?;
        self.check_start(&task.profile, &task.payload)
    }

    /// Fails unless the caller may use this task id or request id.
    pub(crate) fn check_id(&self, id: &str) -> Result<(), ApiError> {
        match self.token().filter(|holder| !holder.grant.covers_id(id)) {
            Some(holder) => {
                Err(out_of_scope(holder, &format!("id {id:?} is in another namespace")))
            }
            None => Ok(()),
        }
    }

    /// Fails unless the caller may start a task and all its steps.
    pub(crate) fn check_start(&self, task: &Profile, payload: &[u8]) -> Result<(), ApiError> {
        let Some(holder) = self.token() else { return Ok(()) };
        let missing = RefCell::new(None);
        steps::all_profiles(task, payload, |part| {
            let Some(access) = MissingAccess::to_start(&holder.grant, part) else { return true };
            let of = if std::ptr::eq(part, task) { "" } else { ", which a step uses" };
            missing.replace(Some(match access {
                MissingAccess::Queue => format!("queue {:?}{of}", part.queue),
                MissingAccess::Kind => format!("task type {:?}{of}", part.kind),
                MissingAccess::AllKinds => "all task types, which `overlap` needs on a one-off \
                                            task because it replaces tasks of any type"
                    .to_owned(),
                MissingAccess::NotifyKind => {
                    format!("task type {NOTIFY_KIND:?}, which `notify` needs")
                }
                MissingAccess::NotifyQueue(queue) => {
                    format!("queue {queue:?}, which `notify` needs")
                }
                MissingAccess::HookKind(kind) => format!("task type {kind:?}, which is a hook"),
                MissingAccess::HookQueue(queue) => {
                    format!("queue {queue:?}, which is `hook_queue`")
                }
            }));
            false
        });
        let Some(missing) = missing.into_inner() else { return Ok(()) };
        if holder.grant.is_scoped() {
            return Err(out_of_scope(holder, &format!("it does not allow {missing}")));
        }
        let detail = format!(
            "{} does not allow {missing}; the types `exec` and `http` must be listed \
             with --type when a token is created",
            holder.describe()
        );
        Err(ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail))
    }

    /// Fails unless the caller may access all tasks of a namespace, as it must to change a calendar.
    pub(crate) fn check_whole_namespace(&self, name: &str) -> Result<(), ApiError> {
        let Some(holder) = self.scoped_token() else { return Ok(()) };
        let all = namespace::qualify(name, namespace::WILDCARD);
        let grant = &holder.grant;
        if !name.is_empty() && grant.scoped_kinds().is_empty() && grant.covers_queue(&all) {
            return Ok(());
        }
        let why = "changing a calendar needs a token for all queues and types of its namespace";
        Err(out_of_scope(holder, why))
    }

    /// Fails unless the caller may pause or limit a whole queue.
    pub(crate) fn check_queue(&self, queue: &str) -> Result<(), ApiError> {
        self.check_whole_queue("changing", queue)
    }

    /// Fails unless the caller may access all tasks of a queue. `action` names the request.
    pub(crate) fn check_whole_queue(&self, action: &str, queue: &str) -> Result<(), ApiError> {
        let Some(holder) = self.scoped_token() else { return Ok(()) };
        if !holder.grant.covers_queue(queue) {
            return Err(out_of_scope(holder, &format!("it does not allow queue {queue:?}")));
        }
        if !holder.grant.scoped_kinds().is_empty() {
            let why = format!("{action} queue {queue:?} needs a token that allows all task types");
            return Err(out_of_scope(holder, &why));
        }
        Ok(())
    }
}
