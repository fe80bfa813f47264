//! Backups on their way to callers: the file is read as fast as it is taken.

use bytes::Bytes;
use dtask_core::ask::{Rejection, Reply};

use super::inbox::Reader;
use super::peers::snapshot::read_piece;
use crate::ports::SnapshotRead;

/// Sends `head` and the file, then the end; a caller that is gone ends it.
pub(super) async fn give(to: Reader, head: Bytes, file: Option<Box<dyn SnapshotRead>>) {
    let Some(mut file) = file else {
        // A newer one has taken its place in this very moment.
        let reason = "the snapshot has just been replaced; try again".into();
        let refused = Reply::Rejected(Rejection::Unavailable { reason });
        to.give(refused).await;
        return;
    };
    let mut data = head;
    while to.give(Reply::Copy { data, end: false }).await {
        match read_piece(file).await {
            Ok((rest, piece)) if !piece.is_empty() => (file, data) = (rest, piece),
            Ok(_) => {
                let end = Reply::Copy { data: Bytes::new(), end: true };
                to.give(end).await;
                return;
            }
            Err(error) => {
                let reason = error.message().into();
                let failed = Reply::Rejected(Rejection::Unavailable { reason });
                to.give(failed).await;
                return;
            }
        }
    }
}
