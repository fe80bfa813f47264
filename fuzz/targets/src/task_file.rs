//! Fuzzes task files. A task or queue that is read must survive `dtask export` and `dtask apply`.

use bytes::Bytes;
use dtask_cli::fuzzing::{read_queues, read_tasks, write_queue, write_task};
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use dtask_server::convert::views;
use serde_json::Value;

/// Treats the input as a file.
pub(crate) fn run(data: &[u8]) {
    let tasks = match read_tasks("tasks.yaml", data) {
        Ok(tasks) => tasks,
        Err(error) => {
            return assert!(error.contains("tasks.yaml"), "{error}");
        }
    };
    for task in &tasks {
        let text = write_task(task).expect("a valid task can be exported");
        let again = read_tasks("export.yaml", text.as_bytes());
        let again = again.unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(again.iter().map(meaning).collect::<Vec<_>>(), [meaning(task)], "{text}");
    }
    for queue in read_queues("tasks.yaml", data).expect("the file is valid") {
        let text = write_queue(&queue).expect("a valid queue can be exported");
        assert_eq!(read_queues("export.yaml", text.as_bytes()), Ok(vec![queue]), "{text}");
    }
}

/// A task with its defaults, and apart from it its payloads, as values if they are JSON.
pub(crate) type Meaning = (v1::Task, Vec<Result<Value, Bytes>>);

/// The form in which equal definitions compare equal, or `None` for an invalid task.
pub(crate) fn meaning(spec: &v1::TaskSpec) -> Option<Meaning> {
    let mut task = views::from_spec(new_task(spec.clone(), String::new).ok()?);
    (task.traceparent, task.tracestate) = Default::default();
    let payloads = task.steps.iter_mut().map(|step| &mut step.payload).chain([&mut task.payload]);
    let value = |bytes: Bytes| serde_json::from_slice(&bytes).map_err(|_| bytes.clone());
    let payloads = payloads.map(std::mem::take).map(value).collect();
    Some((task, payloads))
}
