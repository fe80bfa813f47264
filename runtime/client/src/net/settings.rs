//! The sizes and timeouts of connections to nodes.

use std::time::Duration;

/// The HTTP/2 window size, which lets a full batch be sent without waiting for a window update.
pub const WINDOW_BYTES: u32 = 8 << 20;
/// The HTTP/2 frame size. At the default of 16 KiB, a log entry would take a dozen system calls.
pub const FRAME_BYTES: u32 = 128 << 10;
/// The connect timeout of nodes and workers.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The connect timeout of the CLI and the Rust SDK's client.
pub(super) const CLIENT_CONNECT_MAX: Duration = Duration::from_secs(2);
/// A connection that is silent this long is pinged, to detect a frozen process or a lost machine.
pub(super) const KEEP_ALIVE_AFTER: Duration = Duration::from_millis(500);
/// A pinged connection fails if it receives nothing for this much longer. At 1.5 times the longest
/// election timeout, an abandoned leader has been deposed, and a slow one keeps its workers.
pub(super) const KEEP_ALIVE_WAIT: Duration = Duration::from_millis(1_500);

/// The use of a long-lived connection, which selects the receiver's thread.
#[derive(Clone, Copy, Debug)]
pub(super) enum Traffic {
    Raft,
    Other,
}
