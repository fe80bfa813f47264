//! Creates the history writer and reader for the database in a node's options, and tells the node
//! which database that is.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dtask_core::api::{Reply, Request};
use dtask_core::node::{EPOCH_UNKNOWN, Input};
use dtask_history::read::HistoryRead;
use dtask_history::{PostgresReader, PostgresWriter, SqliteReader, SqliteWriter};

use super::config::HistoryChoice;
use crate::history::HistoryHandle;
use crate::history::none::NoHistory;
use crate::host::inbox::NodeHandle;
use crate::ports::HistorySink;

/// The database of a single node without `--history`, in its data directory.
const DEFAULT_FILE: &str = "history.db";
/// How often a node reads the epoch of its database, which an operator can replace at any time.
const EPOCH_INTERVAL: Duration = Duration::from_secs(2);
/// The interval until the first success, because a new cluster writes no history before that.
const FIRST_EPOCH_INTERVAL: Duration = Duration::from_millis(100);
/// The number of such early tries. A database that takes longer is probably down.
const FIRST_EPOCH_TRIES: u32 = 100;

pub(super) struct HistoryPorts {
    /// Used only while the node is the leader.
    pub(super) write: Box<dyn HistorySink>,
    /// `None` if there is no database.
    pub(super) read: Option<Arc<dyn HistoryRead>>,
}

/// Does not connect yet. The leader opens the database (P9.2).
pub(super) fn choose(
    choice: &HistoryChoice,
    data: &Path,
    node: NodeHandle,
) -> std::io::Result<HistoryPorts> {
    match choice {
        HistoryChoice::Unspecified => {
            choose(&HistoryChoice::Sqlite(data.join(DEFAULT_FILE)), data, node)
        }
        HistoryChoice::None => {
            Ok(HistoryPorts { write: Box::new(NoHistory::new(node)), read: None })
        }
        HistoryChoice::Sqlite(path) => Ok(HistoryPorts {
            write: Box::new(HistoryHandle::start(SqliteWriter::new(path.clone()), node)?),
            read: Some(Arc::new(SqliteReader::new(path)?)),
        }),
        HistoryChoice::Postgres(url) => Ok(HistoryPorts {
            write: Box::new(HistoryHandle::start(PostgresWriter::new(url.clone()), node)?),
            read: Some(Arc::new(PostgresReader::new(url.clone())?)),
        }),
    }
}

/// Reports the epoch of this node's database until the node stops. The leader uses a new database
/// only if a majority reports its epoch (P9.2).
pub(super) async fn report_epoch(node: NodeHandle, history: Option<Arc<dyn HistoryRead>>) {
    let mut epoch = if history.is_some() { EPOCH_UNKNOWN } else { 0 };
    let _or_stopped = node.send(Input::HistorySeen { epoch }).await;
    let Some(history) = history else { return };
    let mut early_tries = 0..FIRST_EPOCH_TRIES;
    while let Ok(Reply::Cluster(cluster)) = node.request(Request::Cluster).await {
        // A single node is its own majority.
        if cluster.nodes.len() > 1
            && let Ok(Some((_, found))) = history.claim().await
            && std::mem::replace(&mut epoch, found) != found
        {
            let _or_stopped = node.send(Input::HistorySeen { epoch }).await;
        }
        let is_early = epoch == EPOCH_UNKNOWN && early_tries.next().is_some();
        tokio::time::sleep(if is_early { FIRST_EPOCH_INTERVAL } else { EPOCH_INTERVAL }).await;
    }
}
