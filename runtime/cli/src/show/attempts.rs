//! The table of attempts, and how lists name the tasks that they mention.

use dtask_proto::v1::{self, ExecutionStatus};
use dtask_server::convert::failure_text;

use super::out::table;
use super::tables::{format_time, name, own_name, took};

/// The most items that one table cell lists.
const LISTED_MAX: usize = 3;

pub(crate) fn executions(executions: &[v1::Execution]) -> String {
    let rows = executions.iter().map(|execution| {
        [
            execution.id.to_string(),
            execution.task_id.clone(),
            own_name(&execution.task_id, &execution.task_name),
            task_type(&execution.r#type),
            execution.queue.clone(),
            format!("{}/{}", execution.run, execution.attempt),
            execution.worker_id.clone(),
            name::<ExecutionStatus>(execution.status),
            execution.exit_code.map(|code| code.to_string()).unwrap_or_default(),
            format_time(execution.started_at),
            took(execution.started_at, execution.finished_at),
            failure_text(execution),
        ]
    });
    table(
        [
            "ID",
            "TASK",
            "NAME",
            "TYPE",
            "QUEUE",
            "RUN/ATTEMPT",
            "WORKER",
            "STATUS",
            "EXIT",
            "STARTED",
            "TOOK",
            "ERROR",
        ],
        rows,
    )
}

/// The type of a run's or an attempt's task. History loses it when another task takes the same id.
pub(crate) fn task_type(kind: &str) -> String {
    if kind.is_empty() { "(unknown)" } else { kind }.to_owned()
}

/// The first few tasks, each as `ID` or `ID (NAME)`.
pub(crate) fn tasks(tasks: &[v1::AffectedTask]) -> String {
    let named = tasks.iter().map(|v1::AffectedTask { id, name, .. }| {
        if name.is_empty() || name == id { id.clone() } else { format!("{id} ({name})") }
    });
    first_few(&named.collect::<Vec<_>>())
}

/// The first few items of a list, and an ellipsis if there are more.
pub(crate) fn first_few(items: &[String]) -> String {
    let more = (items.len() > LISTED_MAX).then_some("…");
    let listed = items.iter().take(LISTED_MAX).map(String::as_str).chain(more);
    listed.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempt_whose_task_id_was_reused_shows_that_its_type_is_unknown() {
        let shown = |kind: &str| {
            executions(&[v1::Execution { r#type: kind.into(), ..v1::Execution::default() }])
        };
        assert!(shown("").contains("(unknown)"));
        assert!(shown("mail").contains("mail") && !shown("mail").contains("(unknown)"));
    }
}
