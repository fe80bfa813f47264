//! Read checks for access tokens that are limited to some queues or task types (P12.4). Such a
//! token can read a task in its scope, and lists that are filtered to its scope.

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::TaskFilter;
use dtask_core::namespace;
use dtask_core::state::view::TaskView;
use tonic::Code;

use crate::edge::context::{RequestContext, TokenIdentity};

impl RequestContext {
    /// The caller's access token, if it is limited to some queues or task types.
    pub(crate) fn scoped_token(&self) -> Option<&TokenIdentity> {
        self.token().filter(|holder| holder.grant.is_scoped())
    }

    pub(crate) fn may_see(&self, queue: &str, kind: &str) -> bool {
        self.scoped_token().is_none_or(|holder| holder.grant.can_access(queue, kind))
    }

    /// Fails unless the caller may read this task and all its steps. Call it on the reply, because
    /// the task may have moved to another queue since the request arrived.
    pub(crate) fn check_visible(&self, task: &TaskView) -> Result<(), ApiError> {
        let Some(holder) = self.scoped_token() else { return Ok(()) };
        let sees = |queue: &str, kind: &str| holder.grant.can_access(queue, kind);
        if dtask_core::spec::workflows::steps::all_classes(&task.profile, &task.payload, sees) {
            return Ok(());
        }
        // The task's own queue and type are not named, because the caller may not read them.
        let queues = |queue: &str, _: &str| holder.grant.covers_queue(queue);
        let cause = match dtask_core::spec::workflows::steps::all_classes(
            &task.profile,
            &task.payload,
            queues,
        ) {
            true => "type",
            false => "queue",
        };
        Err(out_of_scope(
            holder,
            &format!("it cannot access this task, which uses another {cause}"),
        ))
    }

    /// Returns the queue filter for a stream of events, which is the namespace by default.
    pub(crate) fn restrict_events(&self, queue: String) -> Result<Option<String>, ApiError> {
        let queue = Some(queue).filter(|name| !name.is_empty()).or_else(|| self.all_queues());
        let Some(holder) = self.scoped_token() else { return Ok(queue) };
        if queue.as_ref().is_some_and(|name| holder.grant.covers_queue(name)) {
            return Ok(queue);
        }
        Err(out_of_scope(holder, "filter the events by a queue that the token allows"))
    }

    /// Whether a search by id prefix could match tasks outside the caller's scope.
    pub(crate) fn prefix_may_exceed_scope(&self) -> bool {
        self.scoped_token().is_some_and(|it| {
            !it.grant.scoped_kinds().is_empty()
                || self.all_queues().is_none_or(|all| !it.grant.covers_queue(&all))
        })
    }

    /// Restricts a list to the caller's namespace and scope. If the token allows several queues or
    /// types, the filter must already name one of them.
    pub(crate) fn restrict_filter(&self, filter: &mut TaskFilter) -> Result<(), ApiError> {
        let holder = self.scoped_token();
        if filter.queue.is_none() && holder.is_none_or(|it| it.grant.queues.is_empty()) {
            filter.queue = self.all_queues().map(Into::into);
        }
        let Some(holder) = holder else { return Ok(()) };
        let within = |wanted: &mut Option<Box<str>>, own: &[Box<str>]| match (&wanted, own) {
            (_, []) => true,
            (Some(wanted), own) => own.contains(wanted),
            (None, [only]) => {
                *wanted = Some(only.clone());
                true
            }
            (None, _) => false,
        };
        let named = filter.queue.as_ref().is_some_and(|it| holder.grant.covers_queue(it));
        let queue = named || within(&mut filter.queue, &holder.grant.queues);
        if within(&mut filter.kind, holder.grant.scoped_kinds()) && queue {
            return Ok(());
        }
        Err(out_of_scope(holder, "filter the list by a queue and type that the token allows"))
    }

    /// Returns the queue filter for a list of all tasks' executions. Their rows have no task type,
    /// so a token that is limited to types is refused.
    pub(crate) fn restrict_executions(
        &self,
        queue: Option<Box<str>>,
    ) -> Result<Option<Box<str>>, ApiError> {
        let mut filter = TaskFilter { queue, ..TaskFilter::default() };
        self.restrict_filter(&mut filter)?;
        match (filter.kind, self.scoped_token()) {
            (Some(_), Some(holder)) => Err(out_of_scope(
                holder,
                "it is restricted to task types, so it can list only the executions of one task",
            )),
            _ => Ok(filter.queue),
        }
    }

    /// The pattern that matches every queue in the request's namespace.
    fn all_queues(&self) -> Option<String> {
        self.namespace.as_ref().map(|namespace| namespace::qualify(namespace, namespace::WILDCARD))
    }
}

pub(crate) fn out_of_scope(holder: &TokenIdentity, why: &str) -> ApiError {
    let grant = &holder.grant;
    let list = |what: &str, words: &[Box<str>]| {
        (!words.is_empty()).then(|| format!("{what} {}", words.join(", ")))
    };
    let scope = [list("queue", &grant.queues), list("type", &grant.kinds)];
    let scope = scope.into_iter().flatten().collect::<Vec<_>>().join(" and ");
    let detail = format!("{} is limited to {scope}; {why}", holder.describe());
    ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail)
}
