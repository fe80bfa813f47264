//! Gives some of the simulated clients' tasks a trace context and tags.

use dtask_core::spec::{NewTask, Schedule, Trace};

/// Adds tags to every 4th task, and a trace context to every 3rd unless it is a schedule.
pub(super) fn with_context(mut task: NewTask, number: u64) -> NewTask {
    if number.is_multiple_of(4) {
        task.profile.about.tags = vec![("tenant".into(), (number % 3).to_string().into())];
    }
    if number.is_multiple_of(3) && !matches!(task.schedule, Schedule::Recurring(_)) {
        task.trace = trace(number, if number.is_multiple_of(2) { "sim=1" } else { "" });
    }
    task
}

/// The task as a later request repeats it. That request belongs to another trace.
pub(super) fn for_repeat(task: NewTask) -> NewTask {
    if task.trace.is_empty() { task } else { NewTask { trace: trace(1, "sim=repeat"), ..task } }
}

fn trace(number: u64, state: &str) -> Trace {
    Trace::parse(&format!("00-{number:032x}-{number:016x}-01"), state).expect("the number is not 0")
}
