//! Streams a backup to a client. The snapshot file is read only as fast as the client receives it.

use bytes::Bytes;
use dtask_core::api::{Rejection, Reply};

use super::inbox::StreamSender;
use super::peers::snapshot::read_piece;
use crate::ports::SnapshotRead;

/// Sends `head`, the contents of the file and an end marker. Stops early if the client disconnects.
pub(super) async fn stream_backup(
    to: StreamSender,
    head: Bytes,
    file: Option<Box<dyn SnapshotRead>>,
) {
    let Some(mut file) = file else {
        // A newer snapshot has just replaced the file.
        let reason = "the snapshot has just been replaced; try again".into();
        let refused = Reply::Rejected(Rejection::Unavailable { reason });
        to.send(refused).await;
        return;
    };
    let mut data = head;
    while to.send(Reply::BackupChunk { data, end: false }).await {
        match read_piece(file).await {
            Ok((rest, piece)) if !piece.is_empty() => (file, data) = (rest, piece),
            Ok(_) => {
                let end = Reply::BackupChunk { data: Bytes::new(), end: true };
                to.send(end).await;
                return;
            }
            Err(error) => {
                let reason = error.message().into();
                let failed = Reply::Rejected(Rejection::Unavailable { reason });
                to.send(failed).await;
                return;
            }
        }
    }
}
