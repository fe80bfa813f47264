//! Runs an importer on bytes, for the fuzz targets.

use dtask_core::time::Timestamp;
use dtask_proto::v1;

use super::report::Report;
use super::{crontab, dkron, k8s};
use crate::failure::Failure;
use crate::files::input;

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    /// The converted jobs, including invalid ones and those with a repeated id.
    pub tasks: Vec<v1::TaskSpec>,
    /// The task file.
    pub file: String,
}

pub(crate) fn crontab(
    bytes: &[u8],
    timezone: &str,
    system: Option<bool>,
    previous: &[v1::TaskSpec],
) -> Result<Imported, String> {
    let options = crontab::Options { timezone, system, prefix: "", previous };
    render(crontab::import(&text(bytes)?, &options))
}

pub(crate) fn dkron(bytes: &[u8], timezone: &str, now: Timestamp) -> Result<Imported, String> {
    render(dkron::import(&text(bytes)?, timezone, now))
}

pub(crate) fn k8s(
    bytes: &[u8],
    timezone: &str,
    docker: bool,
    args_as_command: bool,
) -> Result<Imported, String> {
    let options = k8s::ContainerOptions { docker, args_as_command };
    render(k8s::import(&text(bytes)?, timezone, options))
}

fn text(bytes: &[u8]) -> Result<String, String> {
    input::decode(bytes).map_err(|error| error.to_string())
}

fn render(report: Result<Report, Failure>) -> Result<Imported, String> {
    let mut report = report.map_err(|failure| failure.to_string())?;
    let tasks = report.entries_mut().iter().filter_map(|entry| entry.task.clone().ok()).collect();
    let (rendered, _) = report.render().map_err(|failure| failure.to_string())?;
    Ok(Imported { tasks, file: rendered.file })
}
