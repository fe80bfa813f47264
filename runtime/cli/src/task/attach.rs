//! Reads an attached command's output with flow control: every byte once and in order, keeping
//! stdout and stderr apart, even across a change of node (P7.9).

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use futures_util::stream;
use tokio::sync::watch;

use super::logs::{LogCursor, StreamEnd};
use crate::client::Client;
use crate::failure::Failure;
use crate::show::out;

/// The time limit for the first chunk. A task may wait days for a worker.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// Prints one stream from `cursor` on, and adds the number of lost bytes to `missing`.
pub(crate) async fn read(
    client: &Client,
    id: &str,
    cursor: &mut LogCursor,
    missing: &mut u64,
) -> Result<StreamEnd, Failure> {
    let first = v1::AttachLogsRequest {
        task_id: id.to_owned(),
        execution_id: cursor.execution,
        offset: cursor.offset,
    };
    // The offset printed so far. Each retry of the call gets a new channel.
    let printed = Mutex::new(watch::Sender::new(cursor.offset));
    let mut chunks = client
        .call_with_wait(FOLLOW_TIMEOUT, ResendPolicy::Read, async |mut to| {
            let (sender, progress) = watch::channel(first.offset);
            *printed.lock().unwrap_or_else(PoisonError::into_inner) = sender;
            to.tasks.attach_logs(request_stream(first.clone(), progress)).await
        })
        .await?;
    let printed = printed.into_inner().unwrap_or_else(PoisonError::into_inner);
    loop {
        let chunk = match chunks.message().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return Ok(StreamEnd::Idle),
            Err(status) => {
                client.stream_failed(&status).await?;
                return Ok(StreamEnd::Broken);
            }
        };
        if cursor.execution != Some(chunk.execution_id) {
            *cursor = LogCursor { execution: Some(chunk.execution_id), offset: 0 };
        }
        *missing += chunk.offset.saturating_sub(cursor.offset);
        // Skip the bytes that an earlier stream delivered.
        let duplicate = cursor.offset.saturating_sub(chunk.offset);
        let duplicate = usize::try_from(duplicate).unwrap_or(usize::MAX).min(chunk.data.len());
        cursor.offset = cursor.offset.max(chunk.offset + chunk.data.len() as u64);
        if duplicate < chunk.data.len() {
            out::write_blocking(chunk.stderr, chunk.data.slice(duplicate..)).await?;
        }
        printed.send_replace(cursor.offset);
        if chunk.end {
            return Ok(StreamEnd::Finished);
        }
    }
}

/// The request stream: `first`, then an acknowledgement of each printed offset. Unsent
/// acknowledgements are coalesced.
fn request_stream(
    first: v1::AttachLogsRequest,
    progress: watch::Receiver<u64>,
) -> impl futures_util::Stream<Item = v1::AttachLogsRequest> {
    stream::unfold((Some(first), progress), |(first, mut progress)| async move {
        if let Some(first) = first {
            return Some((first, (None, progress)));
        }
        progress.changed().await.ok()?;
        let offset = *progress.borrow_and_update();
        Some((v1::AttachLogsRequest { offset, ..Default::default() }, (None, progress)))
    })
}
