//! Messages that the leader acts on only after a ReadIndex round has confirmed its leadership.

use alloc::vec::Vec;

use super::history::fit::HistoryCursor;
use crate::id::{SessionId, Token};

/// A message that waits for a ReadIndex round that began after the message arrived (P7.3, P9.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unconfirmed {
    Hello(SessionId),
    /// A worker's request to renew the leases of `tokens`.
    Heartbeat {
        session: SessionId,
        seq: u64,
        tokens: Vec<Token>,
    },
    /// A history cursor that does not match this node's state.
    Cursor(HistoryCursor),
}
