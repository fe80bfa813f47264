//! Prints an attempt's log. A broken stream resumes at its offset, so nothing repeats (P7.9).

use std::io::IsTerminal as _;
use std::time::Duration;

use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, TaskStatus};

use super::{fetch_task, wait};
use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer};

/// Selects the attempt whose log is read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogSelector {
    /// The run number, or `None` for the latest run.
    pub run: Option<u32>,
    /// The execution id, or `None` for the run's latest attempt.
    pub execution: Option<u64>,
}

/// A reader's position in a task's log output.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogCursor {
    /// The attempt being read, or `None` before the first chunk.
    pub execution: Option<u64>,
    /// The offset of the next byte.
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamEnd {
    /// The attempt has finished, and all its output was read.
    Finished,
    /// There is no more output for now: no attempt exists, or the reader is not following.
    Idle,
    /// The stream broke, and should be reopened at the cursor.
    Broken,
}

/// The interval between checks of a task that has no output yet.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints an attempt's log, as raw bytes or, for JSON and YAML, as chunks.
pub(crate) async fn print(
    client: &Client,
    out: &Printer,
    id: &str,
    selector: LogSelector,
    follow: bool,
) -> Result<(), Failure> {
    let mut cursor = LogCursor { execution: selector.execution, offset: 0 };
    loop {
        match read((client, out), id, selector, follow, &mut cursor).await? {
            StreamEnd::Finished => return Ok(()),
            StreamEnd::Idle if !follow || is_finished(client, id).await? => return Ok(()),
            StreamEnd::Idle => tokio::time::sleep(POLL_INTERVAL).await,
            StreamEnd::Broken => {}
        }
    }
}

/// Whether the log goes to a terminal as text.
pub(super) fn is_for_terminal(out: &Printer) -> bool {
    out.is_table() && std::io::stdout().is_terminal()
}

/// Prints the log of each attempt of a run, oldest first. The headings go to standard error.
pub(super) async fn print_run(
    client: &Client,
    out: &Printer,
    id: &str,
    run: Option<u32>,
) -> Result<(), Failure> {
    let Some(latest) = wait::last_execution(client, id, run).await? else {
        // This reports an unknown task or run.
        return print(client, out, id, LogSelector { run, execution: None }, false).await;
    };
    let run = Some(latest.run);
    let attempts = wait::executions(client, id, run).await?;
    let missing = u64::from(latest.attempt).saturating_sub(attempts.len() as u64);
    if missing > 0 {
        out::note(&format!("note: the history lacks {}", out::counted(missing, "attempt")));
    }
    for attempt in attempts {
        if out.is_table() && latest.attempt > 1 {
            out::note(&format!("==> attempt {} <==", attempt.attempt));
        }
        print(client, out, id, LogSelector { run, execution: Some(attempt.id) }, false).await?;
    }
    Ok(())
}

/// Points to the earlier attempts of a durable run. Errors are ignored, because the log was printed.
pub(super) async fn note_earlier_attempts(client: &Client, id: &str, run: Option<u32>) {
    if let Ok(Some(v1::Task { durable: true, .. })) = fetch_task(client, id).await
        && let Ok(Some(latest)) = wait::last_execution(client, id, run).await
        && latest.attempt > 1
    {
        out::note(&format!(
            "note: this is attempt {} of a durable run; pass --all-attempts for the output of its \
             earlier steps",
            latest.attempt
        ));
    }
}

/// Prints the log of a run's first or latest attempt and of each later one, until the run finishes.
/// Each wait of a durable run ends an attempt, so one attempt is only a part of the function.
pub(super) async fn follow_run(
    client: &Client,
    out: &Printer,
    id: &str,
    mut run: Option<u32>,
    from_first: bool,
) -> Result<(), Failure> {
    let (mut printed, mut is_done) = (None, false);
    loop {
        // This follows the check of the run, so that the attempt that finished it is not missed.
        let latest = wait::last_execution(client, id, run).await?;
        if let Some(latest) = latest.filter(|latest| Some(latest.id) > printed) {
            run = Some(latest.run);
            let attempts = match printed {
                None if !from_first => vec![latest],
                Some(_) | None => wait::executions(client, id, run).await?,
            };
            for attempt in attempts {
                if Some(attempt.id) > printed {
                    printed = Some(attempt.id);
                    print(client, out, id, LogSelector { run, execution: printed }, true).await?;
                }
            }
        }
        if is_done {
            return Ok(());
        }
        is_done = match run {
            Some(run) => wait::is_done(client, id, run).await?,
            None => {
                tokio::time::sleep(POLL_INTERVAL).await;
                is_finished(client, id).await?
            }
        };
    }
}

pub(crate) async fn is_finished(client: &Client, id: &str) -> Result<bool, Failure> {
    let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
    let status = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.get_status(request.clone()).await)
        .await?;
    Ok(match status.status() {
        TaskStatus::Waiting | TaskStatus::Ready | TaskStatus::Running | TaskStatus::Pending => {
            false
        }
        TaskStatus::Succeeded
        | TaskStatus::Failed
        | TaskStatus::Cancelled
        | TaskStatus::Skipped
        | TaskStatus::Unspecified => true,
    })
}

/// Prints one stream from `cursor` on.
async fn read(
    (client, out): (&Client, &Printer),
    id: &str,
    selector: LogSelector,
    follow: bool,
    cursor: &mut LogCursor,
) -> Result<StreamEnd, Failure> {
    let request = v1::StreamLogsRequest {
        task_id: id.to_owned(),
        execution_id: cursor.execution,
        run: selector.run,
        offset: cursor.offset,
        follow,
    };
    let mut chunks = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.stream_logs(request.clone()).await)
        .await?;
    loop {
        match chunks.message().await {
            Ok(Some(chunk)) => {
                print_chunk(out, &chunk, cursor)?;
                if chunk.end {
                    return Ok(StreamEnd::Finished);
                }
            }
            Ok(None) => return Ok(StreamEnd::Idle),
            Err(status) => {
                client.stream_failed(&status).await?;
                return Ok(StreamEnd::Broken);
            }
        }
    }
}

fn print_chunk(out: &Printer, chunk: &v1::LogChunk, cursor: &mut LogCursor) -> Result<(), Failure> {
    if cursor.execution != Some(chunk.execution_id) {
        *cursor = LogCursor { execution: Some(chunk.execution_id), offset: 0 };
    }
    if chunk.offset > cursor.offset {
        out::note(&format!(
            "note: {} bytes of output were not retained",
            chunk.offset - cursor.offset
        ));
    }
    // Skip the bytes that an earlier stream delivered.
    let duplicate =
        usize::try_from(cursor.offset.saturating_sub(chunk.offset)).unwrap_or(usize::MAX);
    let fresh = chunk.data.get(duplicate..).unwrap_or_default();
    cursor.offset = cursor.offset.max(chunk.offset + chunk.data.len() as u64);
    if !out.is_table() {
        return out.show(chunk, |_| String::new());
    }
    if fresh.is_empty() { Ok(()) } else { out::raw(fresh) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(execution_id: u64, offset: u64, data: &'static str) -> v1::LogChunk {
        v1::LogChunk { execution_id, offset, data: data.into(), ..v1::LogChunk::default() }
    }

    #[test]
    fn cursor_resumes_at_its_offset() {
        let out = Printer::new(out::Format::Table);
        let mut cursor = LogCursor::default();
        print_chunk(&out, &piece(7, 0, ""), &mut cursor).expect("nothing is printed");
        assert_eq!((cursor.execution, cursor.offset), (Some(7), 0));
        cursor.offset = 10;
        // After a reconnect, a chunk with only known bytes does not move the cursor.
        print_chunk(&out, &piece(7, 4, "abcdef"), &mut cursor).expect("nothing is printed");
        assert_eq!(cursor.offset, 10);
        // A retry is a new attempt, whose output starts at offset 0.
        print_chunk(&out, &piece(8, 0, ""), &mut cursor).expect("nothing is printed");
        assert_eq!((cursor.execution, cursor.offset), (Some(8), 0));
    }
}
