//! The requests that the host and the log thread send to the snapshot thread.

use bytes::Bytes;

/// A request to the snapshot thread. `index` is the log index that the snapshot covers.
#[derive(Debug)]
pub(super) enum SnapshotJob {
    Write {
        index: u64,
        data: Bytes,
    },
    Finish {
        index: u64,
    },
    Abort {
        index: u64,
    },
    /// The log thread has added files to the kept log.
    Prune,
    /// The segments below this number have expired.
    Expire {
        first_segment: u64,
    },
}
