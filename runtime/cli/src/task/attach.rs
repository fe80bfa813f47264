//! Reads an attached command's output with flow control: every byte once and in order, keeping
//! stdout and stderr apart, even across a change of node (P7.9).

use std::sync::{Mutex, PoisonError};

use dtask_core::client::Repeat;
use dtask_proto::v1;
use futures_util::stream;
use tokio::sync::watch;

use super::logs::{FOLLOW_MAX, Place, Stop};
use crate::client::Client;
use crate::fail::Failure;
use crate::show::out;

/// Prints one stream from `cursor` on, and adds the number of lost bytes to `missing`.
pub(crate) async fn read(
    client: &Client,
    id: &str,
    place: &mut Place,
    missing: &mut u64,
) -> Result<Stop, Failure> {
    let first = v1::AttachLogsRequest {
        task_id: id.to_owned(),
        execution_id: place.execution,
        offset: place.offset,
    };
    // The offset printed so far. Each retry of the call gets a new channel.
    let printed = Mutex::new(watch::Sender::new(place.offset));
    let mut pieces = client
        .call_with_wait(FOLLOW_MAX, Repeat::Read, async |mut to| {
            let (sender, progress) = watch::channel(first.offset);
            *printed.lock().unwrap_or_else(PoisonError::into_inner) = sender;
            to.tasks.attach_logs(says(first.clone(), progress)).await
        })
        .await?;
    let printed = printed.into_inner().unwrap_or_else(PoisonError::into_inner);
    loop {
        let piece = match pieces.message().await {
            Ok(Some(piece)) => piece,
            Ok(None) => return Ok(Stop::Nothing),
            Err(status) => {
                client.stream_failed(&status).await?;
                return Ok(Stop::Broken);
            }
        };
        if place.execution != Some(piece.execution_id) {
            *place = Place { execution: Some(piece.execution_id), offset: 0 };
        }
        *missing += piece.offset.saturating_sub(place.offset);
        // Skip the bytes that an earlier stream delivered.
        let known = place.offset.saturating_sub(piece.offset);
        let known = usize::try_from(known).unwrap_or(usize::MAX).min(piece.data.len());
        place.offset = place.offset.max(piece.offset + piece.data.len() as u64);
        if known < piece.data.len() {
            out::raw_apart(piece.stderr, piece.data.slice(known..)).await?;
        }
        printed.send_replace(place.offset);
        if piece.end {
            return Ok(Stop::End);
        }
    }
}

/// The request stream: `first`, then an acknowledgement of each printed offset. Unsent
/// acknowledgements are coalesced.
fn says(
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
