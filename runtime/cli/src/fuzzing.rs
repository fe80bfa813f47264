//! Gives the fuzz targets access to the private parsers, with bytes in place of files. An error is
//! the text that the command would print.

use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::files::{calendar, queue, read, source, write};
pub use crate::forecast::fuzzing::read_model;
pub use crate::import::fuzzing::Imported;
use crate::import::fuzzing::{crontab, dkron, k8s};

/// An importer with its options.
#[derive(Clone, Copy, Debug)]
pub enum Format<'a> {
    /// `previous` has the tasks of `--keep-ids`.
    Crontab {
        system: Option<bool>,
        previous: &'a [v1::TaskSpec],
    },
    /// An iCalendar file or a list of dates. The result has no tasks.
    Calendar {
        now: Timestamp,
    },
    Dkron {
        now: Timestamp,
    },
    K8s {
        docker: bool,
        args_as_command: bool,
    },
}

/// Runs an importer on the content of a file.
pub fn import(format: Format<'_>, bytes: &[u8], timezone: &str) -> Result<Imported, String> {
    match format {
        Format::Crontab { system, previous } => crontab(bytes, timezone, system, previous),
        Format::Calendar { now } => {
            let file = import_calendar(bytes, &[], timezone, now)?;
            Ok(Imported { tasks: Vec::new(), file })
        }
        Format::Dkron { now } => dkron(bytes, timezone, now),
        Format::K8s { docker, args_as_command } => k8s(bytes, timezone, docker, args_as_command),
    }
}

/// Runs `dtask calendar import` with these options, and returns the calendar file.
pub fn import_calendar(
    bytes: &[u8],
    options: &[&str],
    timezone: &str,
    now: Timestamp,
) -> Result<String, String> {
    let rendered = crate::calendars::import_bytes(bytes, options, timezone, now);
    rendered.map(|it| it.file).map_err(|failure| failure.to_string())
}

/// Reads the calendars of a file as `dtask apply` does.
pub fn read_calendars(name: &str, bytes: &[u8]) -> Result<Vec<v1::Calendar>, String> {
    let read = read::definitions(&[source(name, bytes)?]);
    read.map(|it| it.calendars).map_err(|failure| failure.to_string())
}

/// Writes a calendar as `dtask export` does.
pub fn write_calendar(shown: &v1::Calendar) -> Result<String, String> {
    calendar::document(shown).map_err(|error| error.0.detail)
}

/// Reads the queues of a file as `dtask apply` does.
pub fn read_queues(name: &str, bytes: &[u8]) -> Result<Vec<v1::Queue>, String> {
    let read = read::definitions(&[source(name, bytes)?]);
    read.map(|it| it.queues).map_err(|failure| failure.to_string())
}

/// Writes a queue as `dtask export` does.
pub fn write_queue(shown: &v1::Queue) -> Result<String, String> {
    write::document_of(queue::fields(shown)).map_err(|error| error.0.detail)
}

/// Reads a task file as `dtask apply` does.
pub fn read_tasks(name: &str, bytes: &[u8]) -> Result<Vec<v1::TaskSpec>, String> {
    let tasks = read::declared(&[source(name, bytes)?]).map_err(|failure| failure.to_string())?;
    Ok(tasks.into_iter().map(|task| task.spec).collect())
}

/// Writes a task as `dtask export` does.
pub fn write_task(task: &v1::TaskSpec) -> Result<String, String> {
    write::fields(task).and_then(write::document_of).map_err(|error| error.0.detail)
}
