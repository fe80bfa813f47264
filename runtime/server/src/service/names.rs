//! Translates between local and qualified names (P12.10). Inside a namespace, clients use local
//! names. An operation qualifies them first, and the front ends localize its response. Nodes
//! exchange qualified names.
//!
//! This is not access control: a name that is missed here is refused, or shown qualified. Scopes
//! are checked in `edge::authz` and in `State::apply`.

use std::any::Any;

use dtask_core::namespace;
use dtask_proto::v1;

use super::{Api, fresh_id};

impl Api {
    /// Qualifies task ids, request ids or queue names. Empty names stay empty.
    pub(super) fn qualify(&self, names: &mut [&mut String]) {
        let Some(space) = &self.context.namespace else { return };
        for name in names.iter_mut().filter(|name| !name.is_empty()) {
            **name = namespace::qualify(space, name);
        }
    }

    /// Qualifies the ids and names of new tasks. Their queues, steps and upstream tasks take the
    /// namespace from the id. A missing id is generated here, unless it derives from `request_id`.
    pub(super) fn qualify_tasks(&self, request_id: &mut String, tasks: &mut [v1::TaskSpec]) {
        let Some(space) = &self.context.namespace else { return };
        self.qualify(&mut [request_id]);
        for task in tasks {
            if task.id.is_empty() && request_id.is_empty() {
                task.id = fresh_id();
            }
            self.qualify(&mut [&mut task.id]);
            qualify_text(space, &mut task.name);
        }
    }

    pub(super) fn qualify_filter(&self, list: &mut v1::ListTasksRequest) {
        let Some(space) = &self.context.namespace else { return };
        self.qualify(&mut [&mut list.queue]);
        qualify_text(space, &mut list.name);
        qualify_text(space, &mut list.prefix);
    }

    /// Converts the names in a response to local names, and drops other namespaces' entries.
    pub(crate) fn localize<T: Any>(&self, mut response: T) -> T {
        if let Some(space) = &self.context.namespace {
            Localizer(space).localize(&mut response);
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

/// Rewrites responses for clients in this namespace.
struct Localizer<'a>(&'a str);

impl Localizer<'_> {
    /// Response types that are not listed have no names, or describe the whole cluster.
    fn localize(&self, response: &mut dyn Any) {
        if let Some(v1::SubmitTaskResponse { id, .. }) = response.downcast_mut() {
            self.name(id);
        } else if let Some(v1::SubmitTasksResponse { results }) = response.downcast_mut() {
            results.iter_mut().for_each(|it| self.each(it.accepted.as_mut_slice()));
        } else if let Some(task) = response.downcast_mut::<v1::Task>() {
            let own = [&mut task.id, &mut task.name, &mut task.queue];
            own.into_iter().chain(&mut task.after_task).for_each(|name| self.name(name));
            task.steps.iter_mut().for_each(|step| self.name(&mut step.queue));
            self.each(task.last_run.as_mut_slice());
        } else if let Some(v1::GetStatusResponse { id, last_run, .. }) = response.downcast_mut() {
            self.name(id);
            self.each(last_run.as_mut_slice());
        } else if let Some(v1::WaitTaskResponse { task, execution, .. }) = response.downcast_mut() {
            self.each(execution.as_mut_slice());
            self.each(task.as_mut_slice());
        } else if let Some(v1::ListTasksResponse { tasks, .. }) = response.downcast_mut() {
            self.each(tasks);
        } else if let Some(bulk) = response.downcast_mut::<v1::ActOnTasksResponse>() {
            bulk.first.iter_mut().chain(&mut bulk.schedules).for_each(|id| self.name(id));
            bulk.faults.iter_mut().for_each(|it| self.name(&mut it.id));
        } else if let Some(v1::Graph { task_id, steps, .. }) = response.downcast_mut() {
            self.name(task_id);
            steps.iter_mut().for_each(|it| self.name(&mut it.task_id));
        } else if let Some(v1::Run { task_id, .. }) = response.downcast_mut() {
            self.name(task_id);
        } else if let Some(v1::ExplainTaskResponse { task_id, run, .. }) = response.downcast_mut() {
            self.name(task_id);
            self.each(run.as_mut_slice());
        } else if let Some(v1::ListRunsResponse { runs, .. }) = response.downcast_mut() {
            self.each(runs);
        } else if let Some(v1::Execution { task_id, task_name, queue, .. }) =
            response.downcast_mut()
        {
            [task_id, task_name, queue].into_iter().for_each(|name| self.name(name));
        } else if let Some(v1::ListExecutionsResponse { executions, .. }) = response.downcast_mut()
        {
            self.each(executions);
        } else if let Some(v1::Queue { name, .. }) = response.downcast_mut() {
            self.name(name);
        } else if let Some(v1::ListQueuesResponse { queues }) = response.downcast_mut() {
            queues.retain(|queue| namespace::of(&queue.name) == self.0);
            self.each(queues);
        } else if let Some(v1::ListWorkersResponse { workers }) = response.downcast_mut() {
            workers.retain_mut(|worker| self.is_served_by(&mut worker.queues));
        }
    }

    /// Reduces a worker's queues to those in this namespace, where an empty list means all. Returns
    /// whether it serves any.
    fn is_served_by(&self, queues: &mut Vec<String>) -> bool {
        let all = namespace::matches_any(queues, &namespace::qualify(self.0, namespace::WILDCARD));
        queues.retain(|queue| !all && namespace::of(queue) == self.0);
        queues.iter_mut().for_each(|queue| self.name(queue));
        all || !queues.is_empty()
    }

    fn each(&self, parts: &mut [impl Any]) {
        parts.iter_mut().for_each(|part| self.localize(part));
    }

    fn name(&self, name: &mut String) {
        name.drain(..name.len() - namespace::local_name(self.0, name).len());
    }
}
