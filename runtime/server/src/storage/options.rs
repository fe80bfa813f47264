//! The identity and the size limits with which a Raft log is opened or created.

use dtask_core::id::{GroupId, Incarnation, NodeId};
use dtask_core::limits;

/// The size of a new log's first segment, which is small so that the first start is fast.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 4 << 20;

/// The default of `--keep-log`: about a million small runs.
pub const KEEP_LOG_BYTES_DEFAULT: u64 = 1 << 30;

/// The default free space below which kept files are deleted. It leaves room for a large snapshot.
const KEEP_RESERVE_BYTES: u64 = 2 << 30;

/// The expected owner of a data directory, and the sizes of its files.
#[derive(Clone, Debug)]
pub struct RaftLogOptions {
    pub group: GroupId,
    /// The node's id, or 0 to accept the id that the directory has.
    pub node: NodeId,
    /// The other nodes that `--peer` lists. Opening the directory of one of them is an error.
    pub others: Vec<NodeId>,
    pub segment_bytes: u64,
    /// The size limit of the kept log. 0 keeps nothing.
    pub keep_bytes: u64,
    /// Kept files are deleted while the disk has less free space than this.
    pub keep_reserve_bytes: u64,
}

impl RaftLogOptions {
    /// Uses the only Raft group and the default sizes.
    pub const fn new(node: NodeId, others: Vec<NodeId>) -> Self {
        Self {
            group: GroupId(1),
            node,
            others,
            segment_bytes: limits::SEGMENT_BYTES,
            keep_bytes: KEEP_LOG_BYTES_DEFAULT,
            keep_reserve_bytes: KEEP_RESERVE_BYTES,
        }
    }
}

pub(super) fn fresh_incarnation() -> Incarnation {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    Incarnation((high ^ low).max(1))
}
