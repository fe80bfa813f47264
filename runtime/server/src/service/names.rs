//! Translates between local and qualified names (P12.10). Inside a namespace, clients use local
//! names. An operation qualifies them first, as its row in `operations` says, and the front ends
//! localize its response. Nodes exchange qualified names.
//!
//! This is not access control: a name that is missed here is refused, or shown qualified. Scopes
//! are checked in `edge::authz` and in `State::apply`.

use dtask_client::api::ApiError;
use dtask_core::namespace;
use dtask_core::spec::NewTask;
use dtask_proto::v1;

use super::{Api, fresh_id};
use crate::convert::keys;

impl Api {
    /// Qualifies names, such as those of queues. Empty names stay empty.
    pub(super) fn qualify(&self, names: &mut [&mut String]) {
        let Some(space) = &self.context.namespace else { return };
        for name in names.iter_mut().filter(|name| !name.is_empty()) {
            **name = namespace::qualify(space, name);
        }
    }

    /// Qualifies a task id, for which a client may send a step key.
    pub(super) fn qualify_id(&self, id: &mut String) {
        keys::resolve_task_id(id);
        self.qualify(&mut [id]);
    }

    /// Qualifies a request id. A step key becomes one of at most `max` characters.
    pub(super) fn qualify_request_id(&self, id: &mut String, max: usize) {
        if keys::is_step_key(id) {
            let prefix = self.context.namespace.as_ref().map_or(0, |space| space.len() + 1);
            *id = keys::request_id(id.as_bytes(), max.saturating_sub(prefix));
        }
        self.qualify(&mut [id]);
    }

    /// Qualifies the ids and names of new tasks. Their queues, steps and upstream tasks take the
    /// namespace from the id. A missing id is generated here, unless it derives from `request_id`.
    pub(super) fn qualify_tasks(&self, request_id: &str, tasks: &mut [v1::TaskSpec]) {
        tasks.iter_mut().for_each(keys::resolve_spec);
        let Some(space) = &self.context.namespace else { return };
        for task in tasks {
            if task.id.is_empty() && request_id.is_empty() {
                (task.id, task.id_generated) = (fresh_id(), true);
            }
            self.qualify(&mut [&mut task.id]);
            qualify_text(space, &mut task.name);
        }
    }

    /// Refuses a new task whose id selects a namespace that the request does not name. The task
    /// would escape the pause, the limits and the workers of the queue that it asks for.
    /// `queue_names_it` says whether that queue, as it was submitted, has the id's namespace.
    pub(super) fn check_id_namespace(
        &self,
        task: &NewTask,
        queue_names_it: bool,
    ) -> Result<(), ApiError> {
        let is_named = self.context.namespace.is_some() || self.context.may_have_had_namespace;
        let (id, queue) = (&task.id, &task.profile.queue);
        if queue_names_it || is_named || !id.contains('/') {
            return Ok(());
        }
        let detail = format!("the slash in {id:?} would move the task to the queue {queue:?}");
        let hint = format!(
            "use an id or request id such as {:?}, or name the queue {queue:?} if you mean \
             that namespace",
            id.replace('/', ":")
        );
        Err(ApiError::invalid("id", detail, hint))
    }

    pub(super) fn qualify_filter(&self, list: &mut v1::ListTasksRequest) {
        let Some(space) = &self.context.namespace else { return };
        self.qualify(&mut [&mut list.queue]);
        qualify_text(space, &mut list.name);
        qualify_text(space, &mut list.prefix);
    }

    /// Converts the names in a response to local names, and drops other namespaces' entries.
    pub(crate) fn localize<T: Localize>(&self, mut response: T) -> T {
        if let Some(space) = &self.context.namespace {
            response.localize(space);
        }
        response
    }
}

/// Task names share an index with ids, so they are qualified too. A name is arbitrary text, and is
/// never treated as already qualified.
fn qualify_text(space: &str, text: &mut String) {
    if !text.is_empty() {
        *text = format!("{space}/{text}");
    }
}

/// A response, or a part of one, whose names can be made local to a namespace.
pub(crate) trait Localize {
    fn localize(&mut self, space: &str);
}

/// Implements [`Localize`] for each message, given its fields that contain qualified names.
macro_rules! localize {
    ($($message:ident [$($field:ident),*])*) => {$(
        impl Localize for v1::$message {
            fn localize(&mut self, _space: &str) {
                $(self.$field.localize(_space);)*
            }
        }
    )*};
}

localize! {
    SubmitTaskResponse [id]
    SubmitTasksResponse [results]
    SubmitResult [accepted]
    Task [id, name, queue, hook_queue, after_task, calendars, steps, last_run]
    Step [queue]
    GetStatusResponse [id, last_run]
    WaitTaskResponse [task, execution]
    ListTasksResponse [tasks]
    ActOnTasksResponse [first, schedules, faults]
    RefusedTask [id]
    Graph [task_id, steps]
    StepState [task_id]
    ListJournalResponse [changes]
    JournalChange [child_id]
    Run [task_id]
    ListRunsResponse [runs]
    // `dtask_explain` has already made the names in the spans local.
    ExplainTaskResponse [task_id, run]
    Execution [task_id, task_name, queue]
    ListExecutionsResponse [executions]
    Queue [name]
    Calendar [name, schedules]
    WatchEventsResponse [events]
    Event [task_id, queue]

    // These have no names, or describe the whole cluster.
    SendEventResponse []
    AccessToken [] CreateTokenResponse [] ListTokensResponse []
    ListSessionsResponse [] EndSessionResponse []
    Cluster [] Settings [] RetentionPreview [] JoinResponse []
    ExplainCronResponse [] ListFiresResponse [] CountFiresResponse []
    LatestRunsResponse [] ListBadRunsResponse [] ListErrorsResponse []
    ListTroublesResponse [] ListAuditResponse [] GetStatsResponse []
}

impl Localize for v1::ListQueuesResponse {
    fn localize(&mut self, space: &str) {
        self.queues.retain(|queue| namespace::of(&queue.name) == space);
        self.queues.localize(space);
    }
}

impl Localize for v1::ListCalendarsResponse {
    fn localize(&mut self, space: &str) {
        self.calendars.retain(|calendar| namespace::of(&calendar.name) == space);
        self.calendars.localize(space);
    }
}

/// Keeps the workers that serve the namespace, and their queues in it. An empty list means all.
impl Localize for v1::ListWorkersResponse {
    fn localize(&mut self, space: &str) {
        let pattern = namespace::qualify(space, namespace::WILDCARD);
        self.workers.retain_mut(|v1::Worker { queues, .. }| {
            let all = namespace::matches_any(queues, &pattern);
            queues.retain(|queue| !all && namespace::of(queue) == space);
            queues.localize(space);
            all || !queues.is_empty()
        });
    }
}

impl Localize for String {
    fn localize(&mut self, space: &str) {
        self.drain(..self.len() - namespace::local_name(space, self).len());
    }
}

impl<T: Localize> Localize for Vec<T> {
    fn localize(&mut self, space: &str) {
        self.iter_mut().for_each(|part| part.localize(space));
    }
}

impl<T: Localize> Localize for Option<T> {
    fn localize(&mut self, space: &str) {
        self.iter_mut().for_each(|part| part.localize(space));
    }
}
