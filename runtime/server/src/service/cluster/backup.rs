//! Streams a backup of everything that was committed before the request.

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::api::{Reply, Request};

use crate::convert::rejected;
use crate::host::inbox::ReplyStream;
use crate::service::Api;
use crate::service::replies::{BackupChunk, FromReply as _};

/// The pieces of a backup file, in order.
pub struct BackupReader(Option<ReplyStream>);

impl Api {
    /// Starts a backup of this node's state, once the node has caught up with the leader.
    pub async fn backup(&self) -> Result<BackupReader, ApiError> {
        let mut pieces =
            self.node.request_stream(Request::Backup, self.context.quota.clone()).await?;
        match pieces.next().await {
            Some(Reply::Rejected(why)) => Err(rejected(why)),
            Some(first) => {
                self.recheck_token()?;
                pieces.put_back(first);
                Ok(BackupReader(Some(pieces)))
            }
            None => Err(ApiError::stopping()),
        }
    }
}

impl BackupReader {
    /// The next piece, or `None` when the file is complete.
    pub async fn next(&mut self) -> Option<Result<Bytes, ApiError>> {
        let reply = self.0.as_mut()?.next().await;
        let piece = reply.ok_or_else(ApiError::stopping).and_then(BackupChunk::from_reply);
        if !matches!(piece, Ok(Some(_))) {
            self.0 = None;
        }
        piece.transpose()
    }
}
