//! Prints an attempt's log. A broken stream resumes at its offset, so nothing is printed twice
//! (P7.9).

use std::time::Duration;

use dtask_core::client::Repeat;
use dtask_proto::v1::{self, TaskStatus};

use crate::client::Client;
use crate::fail::Failure;
use crate::show::out::{self, Out};

/// Selects the attempt whose log is read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Which {
    /// The run number, or `None` for the latest run.
    pub run: Option<u32>,
    /// The execution id, or `None` for the run's latest attempt.
    pub execution: Option<u64>,
}

/// A reader's position in a task's log output.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Place {
    /// The attempt being read, or `None` before the first chunk.
    pub execution: Option<u64>,
    /// The offset of the next byte.
    pub offset: u64,
}

/// The reason why a log stream ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The attempt has finished, and all its output was read.
    End,
    /// There is no more output for now: no attempt exists, or the reader is not following.
    Nothing,
    /// The stream broke, and should be reopened at the cursor.
    Broken,
}

/// The time limit for the first chunk. A task may wait days for a worker.
pub(super) const FOLLOW_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The time limit for fetching the log of a failed attempt.
const KEPT_MAX: Duration = Duration::from_secs(2);
/// The interval between checks of a task that has no output yet.
const PAUSE: Duration = Duration::from_millis(200);

/// Prints an attempt's log, as raw bytes or, for JSON and YAML, as chunks.
pub(crate) async fn print(
    client: &Client,
    out: &Out,
    id: &str,
    which: Which,
    follow: bool,
) -> Result<(), Failure> {
    let mut place = Place { execution: which.execution, offset: 0 };
    loop {
        match read((client, out), id, which, follow, &mut place).await? {
            Stop::End => return Ok(()),
            Stop::Nothing if !follow || has_ended(client, id).await? => return Ok(()),
            Stop::Nothing => tokio::time::sleep(PAUSE).await,
            Stop::Broken => {}
        }
    }
}

/// Fetches the retained log of a finished attempt. Errors are ignored.
pub(crate) async fn kept(client: &Client, execution: &v1::Execution) -> Vec<u8> {
    let request = v1::StreamLogsRequest {
        task_id: execution.task_id.clone(),
        execution_id: Some(execution.id),
        ..v1::StreamLogsRequest::default()
    };
    let read = async {
        let pieces = client
            .call(Repeat::Read, async |mut to| to.tasks.stream_logs(request.clone()).await)
            .await;
        let mut pieces = pieces.ok()?;
        let mut log = Vec::new();
        while let Ok(Some(piece)) = pieces.message().await {
            log.extend_from_slice(&piece.data);
        }
        Some(log)
    };
    tokio::time::timeout(KEPT_MAX, read).await.ok().flatten().unwrap_or_default()
}

/// Whether a task has finished.
pub(crate) async fn has_ended(client: &Client, id: &str) -> Result<bool, Failure> {
    let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
    let status = client
        .call(Repeat::Read, async |mut to| to.tasks.get_status(request.clone()).await)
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
    (client, out): (&Client, &Out),
    id: &str,
    which: Which,
    follow: bool,
    place: &mut Place,
) -> Result<Stop, Failure> {
    let request = v1::StreamLogsRequest {
        task_id: id.to_owned(),
        execution_id: place.execution,
        run: which.run,
        offset: place.offset,
        follow,
    };
    // The response headers arrive with the first chunk, which a waiting task may not produce for
    // long.
    let wait = if follow { FOLLOW_MAX } else { Duration::ZERO };
    let mut pieces = client
        .call_with_wait(wait, Repeat::Read, async |mut to| {
            to.tasks.stream_logs(request.clone()).await
        })
        .await?;
    loop {
        match pieces.message().await {
            Ok(Some(piece)) => {
                print_piece(out, &piece, place)?;
                if piece.end {
                    return Ok(Stop::End);
                }
            }
            Ok(None) => return Ok(Stop::Nothing),
            Err(status) => {
                client.stream_failed(&status).await?;
                return Ok(Stop::Broken);
            }
        }
    }
}

fn print_piece(out: &Out, piece: &v1::LogChunk, place: &mut Place) -> Result<(), Failure> {
    if place.execution != Some(piece.execution_id) {
        *place = Place { execution: Some(piece.execution_id), offset: 0 };
    }
    if piece.offset > place.offset {
        out::note(&format!(
            "note: {} bytes of output were not retained",
            piece.offset - place.offset
        ));
    }
    // Skip the bytes that an earlier stream delivered.
    let known = usize::try_from(place.offset.saturating_sub(piece.offset)).unwrap_or(usize::MAX);
    let fresh = piece.data.get(known..).unwrap_or_default();
    place.offset = place.offset.max(piece.offset + piece.data.len() as u64);
    if !out.is_table() {
        return out.show(piece, |_| String::new());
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
        let out = Out::new(out::Format::Table);
        let mut place = Place::default();
        print_piece(&out, &piece(7, 0, ""), &mut place).expect("nothing is printed");
        assert_eq!((place.execution, place.offset), (Some(7), 0));
        place.offset = 10;
        // After a reconnect, a chunk with only known bytes does not move the cursor.
        print_piece(&out, &piece(7, 4, "abcdef"), &mut place).expect("nothing is printed");
        assert_eq!(place.offset, 10);
        // A retry is a new attempt, whose output starts at offset 0.
        print_piece(&out, &piece(8, 0, ""), &mut place).expect("nothing is printed");
        assert_eq!((place.execution, place.offset), (Some(8), 0));
    }
}
