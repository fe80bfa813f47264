//! Creates the history writer and reader for the database in a node's options.

use std::sync::Arc;

use dtask_history::read::HistoryRead;
use dtask_history::{PostgresReader, PostgresWriter, SqliteReader, SqliteWriter};

use super::config::HistoryChoice;
use crate::history::HistoryHandle;
use crate::history::none::NoHistory;
use crate::host::inbox::NodeHandle;
use crate::ports::HistorySink;

pub(super) struct HistoryPorts {
    /// Used only while the node is the leader.
    pub(super) write: Box<dyn HistorySink>,
    /// `None` if there is no database.
    pub(super) read: Option<Arc<dyn HistoryRead>>,
}

/// Does not connect yet. The leader opens the database (P9.2).
pub(super) fn choose(choice: &HistoryChoice, node: NodeHandle) -> std::io::Result<HistoryPorts> {
    if matches!(choice, HistoryChoice::Unspecified) {
        tracing::warn!(
            "this node has no history database, so finished tasks and their logs are soon \
             forgotten; pass --history sqlite:PATH for a single node, a PostgreSQL URL for \
             several, or --history none"
        );
    }
    match choice {
        HistoryChoice::None | HistoryChoice::Unspecified => {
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
