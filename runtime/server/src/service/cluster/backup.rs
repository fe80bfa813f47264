//! Streams a backup of everything that was committed before the request.

use bytes::Bytes;
use dtask_client::api::Fault;
use dtask_core::ask::{Reply, Request};

use crate::convert::rejected;
use crate::host::inbox::Pieces;
use crate::service::{Api, odd};

/// The pieces of a backup file, in order.
pub struct BackupReader(Option<Pieces>);

impl Api {
    /// Starts a backup of this node's state, once the node has caught up with the leader.
    pub async fn backup(&self) -> Result<BackupReader, Fault> {
        let mut pieces = self.node.follow(Request::Backup, self.context.quota.clone()).await?;
        match pieces.next().await {
            Some(Reply::Rejected(why)) => Err(rejected(why)),
            Some(first) => {
                self.still_welcome()?;
                pieces.put_back(first);
                Ok(BackupReader(Some(pieces)))
            }
            None => Err(Fault::stopping()),
        }
    }
}

impl BackupReader {
    /// The next piece, or `None` when the file is complete.
    pub async fn next(&mut self) -> Option<Result<Bytes, Fault>> {
        let reply = self.0.as_mut()?.next().await;
        let piece = match reply {
            Some(Reply::Copy { end: true, .. }) => {
                self.0 = None;
                return None;
            }
            Some(Reply::Copy { data, end: false }) => return Some(Ok(data)),
            Some(Reply::Rejected(why)) => Err(rejected(why)),
            Some(reply) => Err(odd(&reply)),
            None => Err(Fault::stopping()),
        };
        self.0 = None;
        Some(piece)
    }
}
