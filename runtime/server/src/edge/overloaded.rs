//! The reasons for which the edge refuses a request with `QUEUE_FULL`, and their messages.

use dtask_client::api::{ApiError, Reason};
use dtask_core::limits::{REQUESTS_BYTES_MAX, TOKEN_HELD_BYTES_MAX};
use tonic::Code;

use super::account::TOKEN_REQUEST_BYTES_MAX;

/// The limit that made the node refuse a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overloaded {
    /// This many connections have active requests.
    Connections(usize),
    /// The node's limit on request bytes.
    Bytes,
    /// The token's limit on request bytes.
    Share,
    /// The token has nearly used up its memory quota.
    Held,
    /// The token has this many log and event streams.
    Streams(usize),
}

impl From<Overloaded> for ApiError {
    fn from(limit: Overloaded) -> Self {
        let detail = match limit {
            Overloaded::Connections(count) => format!(
                "this node has reached its limit of {count} client connections with requests in \
                 progress; retry later, or use another node"
            ),
            Overloaded::Share => format!(
                "this access token has reached its quota of {} MiB for requests in progress; retry \
                 later",
                TOKEN_REQUEST_BYTES_MAX >> 20
            ),
            Overloaded::Held => format!(
                "requests in progress and unread responses use nearly all of this access token's \
                 {} MiB memory quota; retry later, or give each client its own token",
                TOKEN_HELD_BYTES_MAX >> 20
            ),
            Overloaded::Streams(count) => format!(
                "this access token has reached its quota of {count} log and event streams on this \
                 node; use another node, or give each client its own token"
            ),
            Overloaded::Bytes => format!(
                "this node has reached its limit of {} MiB for requests in progress; retry later",
                REQUESTS_BYTES_MAX >> 20
            ),
        };
        Self::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
    }
}
