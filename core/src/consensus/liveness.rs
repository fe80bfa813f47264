//! Tracks which followers have recently responded to this node.
//!
//! raft-rs's `recent_active` cannot answer that: the leader clears it for every follower at each
//! quorum check, so a healthy follower looks dead until its next response arrives.

use alloc::collections::BTreeMap;

use raft::eraftpb::MessageType;

use crate::id::NodeId;

/// The tick of each peer's latest response, for peers that responded within the timeout.
pub(super) struct Liveness {
    timeout_ticks: u64,
    responded: BTreeMap<NodeId, u64>,
}

impl Liveness {
    pub(super) const fn new(timeout_ticks: usize) -> Self {
        Self { timeout_ticks: timeout_ticks as u64, responded: BTreeMap::new() }
    }

    /// Records a message of the current term. Only a response proves that the peer hears this node.
    pub(super) fn record(&mut self, from: NodeId, kind: MessageType, tick: u64) {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse, MsgRequestVoteResponse};
        if matches!(kind, MsgAppendResponse | MsgHeartbeatResponse | MsgRequestVoteResponse) {
            self.responded.insert(from, tick);
        }
    }

    pub(super) fn expire(&mut self, tick: u64) {
        self.responded.retain(|_, at| tick - *at <= self.timeout_ticks);
    }

    pub(super) fn is_alive(&self, peer: NodeId) -> bool {
        self.responded.contains_key(&peer)
    }
}
