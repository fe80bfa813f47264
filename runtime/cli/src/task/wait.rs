//! Waits for a task to finish, and reports its outcome.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dtask_client::api::markers::Marker;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_quote;
use dtask_core::stored_text::COMPENSATION_FAILED;
use dtask_proto::json::{duration, names};
use dtask_proto::v1::{self, TaskStatus};
use dtask_server::convert::failure_text;
use tokio::time::sleep;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};
use crate::show::tables;

/// The longest single wait request. A longer wait takes several, so that a lost node is noticed.
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(20);
/// The interval between checks of a task's wait reason.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for fetching the log of a failed attempt.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A task whose awaited run has finished.
#[derive(Debug)]
pub(crate) struct WaitOutcome {
    pub task: v1::Task,
    run: Option<u32>,
}

/// Waits until run `run`, or the latest run, has finished. Exits with status 7 after `timeout_ms`.
pub(crate) async fn until_done(
    client: &Client,
    id: &str,
    run: Option<u32>,
    timeout_ms: Option<i64>,
) -> Result<WaitOutcome, Failure> {
    let started = Instant::now();
    let total = timeout_ms.map(|ms| Duration::from_millis(ms.unsigned_abs()));
    loop {
        let left = total.map_or(MAX_REQUEST_WAIT, |total| {
            total.saturating_sub(started.elapsed()).min(MAX_REQUEST_WAIT)
        });
        let request = v1::WaitTaskRequest {
            id: id.to_owned(),
            run,
            timeout: Some(i64::try_from(left.as_millis()).unwrap_or(i64::MAX)),
            ..Default::default()
        };
        let answer = client
            .call_with_wait(left, ResendPolicy::Read, async |mut to| {
                to.tasks.wait_task(request.clone()).await
            })
            .await?;
        match answer {
            v1::WaitTaskResponse { done: true, task: Some(task), .. } => {
                return Ok(WaitOutcome { task, run });
            }
            v1::WaitTaskResponse { task, .. } => {
                if total.is_some_and(|total| started.elapsed() >= total) {
                    return Err(timed_out(id, timeout_ms, task.as_ref()));
                }
            }
        }
    }
}

/// Whether a run has finished, or does so within half a second.
pub(crate) async fn is_done(client: &Client, id: &str, run: u32) -> Result<bool, Failure> {
    match until_done(client, id, Some(run), Some(500)).await {
        Err(failure) if failure.code == code::WAIT_TIMED_OUT => Ok(false),
        ended => ended.map(|_| true),
    }
}

/// Prints the task's wait reason whenever it changes. Never returns, and leaves it to the caller's
/// own request to report cluster errors.
pub(crate) async fn report_wait_reason(client: &Client, id: &str, mut shown: String) -> Infallible {
    loop {
        sleep(POLL_INTERVAL).await;
        let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
        let asked = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.get_status(request.clone()).await)
            .await;
        let Ok(status) = asked else { continue };
        match status.wait.as_ref().map(crate::show::tables::wait_reason) {
            Some(why) if why != shown => {
                out::note(&format!("waiting: {why}"));
                shown = why;
            }
            Some(_) => {}
            None => shown.clear(),
        }
    }
}

fn timed_out(id: &str, timeout_ms: Option<i64>, task: Option<&v1::Task>) -> Failure {
    let span = duration::format(timeout_ms.unwrap_or_default());
    let failure =
        Failure::new(code::WAIT_TIMED_OUT, format!("task {id} did not finish within {span}"));
    match task.and_then(|task| task.wait.as_ref()) {
        Some(wait) if !wait.message.is_empty() => failure.hint(wait.message.clone()),
        _ => failure,
    }
}

/// Rewrites an "unreachable" failure that occurs after the task was accepted. "Nothing was changed"
/// would make the user submit it again.
pub(crate) fn after_accepted(id: &str, failure: Failure) -> Failure {
    if failure.code != code::UNREACHABLE {
        return failure;
    }
    Failure::new(code::UNKNOWN, format!("{}; task {id} was accepted", failure.message))
        .hint(format!("wait for it with `dtask task wait {id}`"))
}

impl WaitOutcome {
    #[cfg(test)]
    pub(crate) const fn of(task: v1::Task) -> Self {
        Self { task, run: None }
    }

    pub(crate) fn status(&self) -> TaskStatus {
        let latest = self.task.last_run.as_ref();
        let of_run = latest.filter(|last| self.run.is_none_or(|run| last.run == run));
        of_run.map_or(self.task.status(), v1::Run::status)
    }

    /// Prints the result. Exits with status 1 if the task did not succeed.
    pub(crate) async fn show(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let page = last_execution_page(client, &self.task.id, self.run).await?;
        let execution = page.executions.into_iter().next();
        // Printing nothing would look like a result without output.
        let is_missing =
            execution.is_none() && page.partial && self.status() == TaskStatus::Succeeded;
        if is_missing {
            let failure = Failure::incomplete();
            let message = format!("task {} succeeded, but {}", self.task.id, failure.message);
            return Err(Failure { message, ..failure }
                .hint("read its output with `dtask task logs` once the database is back"));
        }
        let outcome = self.outcome(execution.as_ref());
        if let Some(marker) = marker(execution.as_ref()).filter(|_| outcome.is_ok()) {
            let hint =
                "to wait without reading the result, use `dtask task wait` instead of --wait";
            return Err(read_failure(code::REFUSED, &self.task.id, marker).hint(hint));
        }
        match (&execution, out.is_table()) {
            (Some(execution), true) => show_output(execution)?,
            (Some(execution), false) => out.show(execution, tables::execution)?,
            (None, true) => {}
            (None, false) => out.show(&self.task, tables::task)?,
        }
        if let (Err(_), Some(execution), true) = (&outcome, &execution, out.is_table()) {
            show_rest_of_log(client, execution).await;
        }
        outcome
    }

    /// Fails with exit code 1 and the reason, unless the task succeeded.
    pub(crate) fn outcome(&self, execution: Option<&v1::Execution>) -> Result<(), Failure> {
        let status = self.status();
        if status == TaskStatus::Succeeded {
            return Ok(());
        }
        let word = names::name::<TaskStatus>(status.into()).unwrap_or("is in an unknown state");
        // A durable run that ends during a wait has its own reason, and its last attempt did not fail.
        let is_suspended = |it: &&v1::Execution| {
            self.task.durable && it.status() == v1::ExecutionStatus::Interrupted
        };
        let why = execution.filter(|it| !is_suspended(it)).map(failure_text).unwrap_or_default();
        let why = match &self.task.last_run {
            Some(run) if why.is_empty() => run.reason.clone(),
            // Only the run's reason names its failed compensations.
            Some(run)
                if self.run.is_none_or(|awaited| awaited == run.run)
                    && run.reason.starts_with(COMPENSATION_FAILED) =>
            {
                run.reason.clone()
            }
            _ => why,
        };
        let id = &self.task.id;
        let (was, hint) = match status {
            TaskStatus::Cancelled | TaskStatus::Skipped => {
                ("was ", format!("run it again with `dtask task retry {}`", shell_quote(id)))
            }
            _ => {
                ("", format!("list its attempts with `dtask task executions {}`", shell_quote(id)))
            }
        };
        let mut message = format!("task {id} {was}{word}");
        if !why.is_empty() {
            message = format!("{message}: {why}");
        }
        Err(Failure::new(code::TASK_FAILED, message).hint(hint))
    }
}

/// The marker that an attempt has in place of its result.
pub(super) fn marker(execution: Option<&v1::Execution>) -> Option<Marker<'_>> {
    Marker::of(&execution?.output)
}

pub(super) fn read_failure(code: u8, id: &str, marker: Marker<'_>) -> Failure {
    Failure::new(code, format!("cannot read the result of task {id}: {marker}"))
}

/// Prints to stderr the part of an attempt's retained log that [`show_output`] leaves out.
pub(super) async fn show_rest_of_log(client: &Client, execution: &v1::Execution) {
    let log = fetch_retained(client, execution).await;
    let shown = log_without_output(&String::from_utf8_lossy(&log), &printed(execution));
    if !shown.is_empty() {
        out::note(&shown);
    }
}

/// Fetches the retained log of a finished attempt. Errors are ignored.
async fn fetch_retained(client: &Client, execution: &v1::Execution) -> Vec<u8> {
    let request = v1::StreamLogsRequest {
        task_id: execution.task_id.clone(),
        execution_id: Some(execution.id),
        ..v1::StreamLogsRequest::default()
    };
    let read = async {
        let chunks = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.stream_logs(request.clone()).await)
            .await;
        let mut chunks = chunks.ok()?;
        let mut log = Vec::new();
        while let Ok(Some(chunk)) = chunks.message().await {
            log.extend_from_slice(&chunk.data);
        }
        Some(log)
    };
    tokio::time::timeout(FETCH_TIMEOUT, read).await.ok().flatten().unwrap_or_default()
}

/// Removes the already printed output from a command's log, which contains it too. Lines are
/// matched from the end, because truncation keeps the end of both.
fn log_without_output(log: &str, output: &[u8]) -> String {
    let output = String::from_utf8_lossy(output);
    let mut printed = output.lines().rev().peekable();
    let mut rest: Vec<&str> =
        log.lines().rev().filter(|line| printed.next_if_eq(line).is_none()).collect();
    rest.reverse();
    rest.join("\n")
}

/// The latest attempt of a task, or of one of its runs.
pub(crate) async fn last_execution(
    client: &Client,
    id: &str,
    run: Option<u32>,
) -> Result<Option<v1::Execution>, Failure> {
    Ok(last_execution_page(client, id, run).await?.executions.into_iter().next())
}

async fn last_execution_page(
    client: &Client,
    id: &str,
    run: Option<u32>,
) -> Result<v1::ListExecutionsResponse, Failure> {
    let request = v1::ListExecutionsRequest {
        task_id: id.to_owned(),
        run,
        order_by: "id desc".to_owned(),
        page_size: Some(1),
        view: v1::View::Full.into(),
        ..v1::ListExecutionsRequest::default()
    };
    client
        .call(ResendPolicy::Read, async |mut to| to.tasks.list_executions(request.clone()).await)
        .await
}

/// All attempts of a task, or of one of its runs, oldest first.
pub(crate) async fn executions(
    client: &Client,
    id: &str,
    run: Option<u32>,
) -> Result<Vec<v1::Execution>, Failure> {
    let mut all = Vec::new();
    let mut request = v1::ListExecutionsRequest {
        task_id: id.to_owned(),
        run,
        page_size: Some(1_000),
        view: v1::View::Brief.into(),
        ..v1::ListExecutionsRequest::default()
    };
    loop {
        let page = client
            .call(ResendPolicy::Read, async |mut to| {
                to.tasks.list_executions(request.clone()).await
            })
            .await?;
        all.extend(page.executions);
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

/// Prints a handler's result. Text ends with a newline, and binary data is unchanged.
pub(super) fn show_output(execution: &v1::Execution) -> Result<(), Failure> {
    let bytes = printed(execution);
    if bytes.is_empty() {
        return Ok(());
    }
    out::raw(&bytes)?;
    if bytes.ends_with(b"\n") || str::from_utf8(&bytes).is_err() { Ok(()) } else { out::raw(b"\n") }
}

/// Returns a handler's result, unquoted if it is a JSON string, or nothing for a marker.
fn printed(v1::Execution { output, .. }: &v1::Execution) -> Bytes {
    if Marker::of(output).is_some() {
        return Bytes::new();
    }
    serde_json::from_slice::<String>(output).map_or_else(|_| output.clone(), Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_output_is_removed_from_the_log() {
        assert_eq!(log_without_output("one\nwarning\ntwo\n", b"one\ntwo"), "warning");
        assert_eq!(log_without_output("warning\nlost\n", b"one\ntwo"), "warning\nlost");
        assert_eq!(log_without_output("two\n", b"one\ntwo\n"), "", "the log has less of it");
        assert_eq!(log_without_output("", b"{\"n\":1}"), "");
    }
}
