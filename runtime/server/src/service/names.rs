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
        let Some(home) = &self.context.namespace else { return };
        for name in names.iter_mut().filter(|name| !name.is_empty()) {
            **name = namespace::whole(home, name);
        }
    }

    /// Qualifies the ids and names of new tasks. Their queues, steps and upstream tasks take the
    /// namespace from the id. A missing id is generated here, unless it derives from `request_id`.
    pub(super) fn qualify_tasks(&self, request_id: &mut String, tasks: &mut [v1::TaskSpec]) {
        let Some(home) = &self.context.namespace else { return };
        self.qualify(&mut [request_id]);
        for task in tasks {
            if task.id.is_empty() && request_id.is_empty() {
                task.id = fresh_id();
            }
            self.qualify(&mut [&mut task.id]);
            qualify_text(home, &mut task.name);
        }
    }

    pub(super) fn qualify_filter(&self, list: &mut v1::ListTasksRequest) {
        let Some(home) = &self.context.namespace else { return };
        self.qualify(&mut [&mut list.queue]);
        qualify_text(home, &mut list.name);
        qualify_text(home, &mut list.prefix);
    }

    /// Converts the names in a response to local names, and drops other namespaces' entries.
    pub(crate) fn localize<T: Any>(&self, mut response: T) -> T {
        if let Some(home) = &self.context.namespace {
            Home(home).answer(&mut response);
        }
        response
    }
}

/// Task names share an index with ids, so they are qualified too. A name is arbitrary text, and is
/// never treated as already qualified.
fn qualify_text(home: &str, text: &mut String) {
    if !text.is_empty() {
        *text = format!("{home}/{text}");
    }
}

/// Rewrites responses for clients in this namespace.
struct Home<'a>(&'a str);

impl Home<'_> {
    /// Response types that are not listed have no names, or describe the whole cluster.
    fn answer(&self, answer: &mut dyn Any) {
        if let Some(v1::SubmitTaskResponse { id, .. }) = answer.downcast_mut() {
            self.name(id);
        } else if let Some(v1::SubmitTasksResponse { results }) = answer.downcast_mut() {
            results.iter_mut().for_each(|it| self.each(it.accepted.as_mut_slice()));
        } else if let Some(task) = answer.downcast_mut::<v1::Task>() {
            let own = [&mut task.id, &mut task.name, &mut task.queue];
            own.into_iter().chain(&mut task.after_task).for_each(|name| self.name(name));
            task.steps.iter_mut().for_each(|step| self.name(&mut step.queue));
            self.each(task.last_run.as_mut_slice());
        } else if let Some(v1::GetStatusResponse { id, last_run, .. }) = answer.downcast_mut() {
            self.name(id);
            self.each(last_run.as_mut_slice());
        } else if let Some(v1::WaitTaskResponse { task, execution, .. }) = answer.downcast_mut() {
            self.each(execution.as_mut_slice());
            self.each(task.as_mut_slice());
        } else if let Some(v1::ListTasksResponse { tasks, .. }) = answer.downcast_mut() {
            self.each(tasks);
        } else if let Some(v1::ActOnTasksResponse { first, faults, .. }) = answer.downcast_mut() {
            first.iter_mut().for_each(|id| self.name(id));
            faults.iter_mut().for_each(|it| self.name(&mut it.id));
        } else if let Some(v1::Graph { task_id, steps, .. }) = answer.downcast_mut() {
            self.name(task_id);
            steps.iter_mut().for_each(|it| self.name(&mut it.task_id));
        } else if let Some(v1::Run { task_id, .. }) = answer.downcast_mut() {
            self.name(task_id);
        } else if let Some(v1::ListRunsResponse { runs, .. }) = answer.downcast_mut() {
            self.each(runs);
        } else if let Some(v1::Execution { task_id, task_name, queue, .. }) = answer.downcast_mut()
        {
            [task_id, task_name, queue].into_iter().for_each(|name| self.name(name));
        } else if let Some(v1::ListExecutionsResponse { executions, .. }) = answer.downcast_mut() {
            self.each(executions);
        } else if let Some(v1::Queue { name, .. }) = answer.downcast_mut() {
            self.name(name);
        } else if let Some(v1::ListQueuesResponse { queues }) = answer.downcast_mut() {
            queues.retain(|queue| namespace::of(&queue.name) == self.0);
            self.each(queues);
        } else if let Some(v1::ListWorkersResponse { workers }) = answer.downcast_mut() {
            workers.retain_mut(|worker| self.is_served_by(&mut worker.queues));
        }
    }

    /// Reduces a worker's queues to those in this namespace, where an empty list means all. Returns
    /// whether it serves any.
    fn is_served_by(&self, queues: &mut Vec<String>) -> bool {
        let all = namespace::covers(queues, &namespace::whole(self.0, namespace::ALL));
        queues.retain(|queue| !all && namespace::of(queue) == self.0);
        queues.iter_mut().for_each(|queue| self.name(queue));
        all || !queues.is_empty()
    }

    fn each(&self, parts: &mut [impl Any]) {
        parts.iter_mut().for_each(|part| self.answer(part));
    }

    fn name(&self, name: &mut String) {
        name.drain(..name.len() - namespace::short(self.0, name).len());
    }
}
