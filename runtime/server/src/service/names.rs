//! Inside a namespace callers say and hear short names. A call makes them whole before it does anything else,
//! and both doors shorten what it answers; between nodes they are whole (P12.10).
//!
//! Nobody is kept out by this: a name that is forgotten here is refused, or shown whole. Passes are judged
//! by `reach` and in `apply`.

use std::any::Any;

use dtask_core::namespace;
use dtask_proto::v1;

use super::fresh_id;
use crate::edge::auth;

/// Makes ids, request ids or queues whole. What was left out stays so.
pub(super) fn lengthen(names: &mut [&mut String]) {
    let Some(home) = auth::namespace() else { return };
    for name in names.iter_mut().filter(|name| !name.is_empty()) {
        **name = namespace::whole(&home, name);
    }
}

/// The same for tasks, whose queues, steps and upstreams follow their ids. An id that is left out is made of
/// the request's, if there is one.
pub(super) fn lengthen_tasks(request_id: &mut String, tasks: &mut [v1::TaskSpec]) {
    let Some(home) = auth::namespace() else { return };
    lengthen(&mut [request_id]);
    for task in tasks {
        if task.id.is_empty() && request_id.is_empty() {
            task.id = fresh_id();
        }
        lengthen(&mut [&mut task.id]);
        lengthen_text(&home, &mut task.name);
    }
}

/// The same for what a list asks for.
pub(super) fn lengthen_filter(list: &mut v1::ListTasksRequest) {
    let Some(home) = auth::namespace() else { return };
    lengthen(&mut [&mut list.queue]);
    lengthen_text(&home, &mut list.name);
    lengthen_text(&home, &mut list.prefix);
}

/// A task's name stands beside ids in one index. It is any text, so it is never taken for a whole one.
fn lengthen_text(home: &str, text: &mut String) {
    if !text.is_empty() {
        *text = format!("{home}/{text}");
    }
}

/// An answer as its caller is to hear it.
pub fn shortened<T: Any>(mut answer: T) -> T {
    if let Some(home) = auth::namespace() {
        Home(&home).answer(&mut answer);
    }
    answer
}

/// The namespace of whoever asks.
struct Home<'a>(&'a str);

impl Home<'_> {
    /// Answers that are not named here have no names, or are about the whole cluster.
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

    /// Leaves of a worker's queues those that are here; none means all.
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
