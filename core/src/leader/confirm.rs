//! Messages that the leader acts on only after a ReadIndex round has confirmed its leadership.

use alloc::vec::Vec;

use super::history::fit::HistoryCursor;
use crate::id::{SessionId, Token};

/// What only a confirmed leader may answer a worker (P7.3), or judge about history (P9.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Confirm {
    /// A new session.
    Hello(SessionId),
    /// A renewal.
    Heartbeat {
        /// Whose.
        session: SessionId,
        /// Its number.
        seq: u64,
        /// What the worker holds.
        tokens: Vec<Token>,
    },
    /// History's cursor stands above the node's changes.
    Cursor(HistoryCursor),
}
