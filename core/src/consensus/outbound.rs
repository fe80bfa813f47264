//! Tracks the snapshots that the leader is sending to followers.
//!
//! `MsgSnapshot` is sent only after the host has delivered every chunk. It is repeated until the
//! follower replies, which it does only after decoding the chunks (P10.2). A follower that has lost
//! chunks says so, and the transfer restarts.

use alloc::collections::BTreeMap;

use super::message::RaftMessage;
use super::turn::SendSnapshot;
use crate::id::NodeId;

/// Ticks between repeats of `MsgSnapshot` after delivery.
const REPEAT_TICKS: u64 = 10;
/// Ticks after which a silent follower is probed again. Decoding ten million tasks takes seconds.
const REPLY_TIMEOUT_TICKS: u64 = 600;

struct OutboundTransfer {
    message: RaftMessage,
    /// The ticks at which the chunks were delivered and the message was last sent.
    delivered: Option<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct OutboundSnapshots {
    to: BTreeMap<NodeId, OutboundTransfer>,
}

impl OutboundSnapshots {
    /// Starts a transfer of the snapshot that raft-rs's `message` describes.
    pub(super) fn begin(&mut self, to: NodeId, message: RaftMessage) -> Option<SendSnapshot> {
        let meta = message.snapshot.as_ref()?;
        let send = SendSnapshot { to, index: meta.index, term: meta.term };
        self.to.insert(to, OutboundTransfer { message, delivered: None });
        Some(send)
    }

    /// Records that all chunks were delivered, and returns the `MsgSnapshot` to send next.
    pub(super) fn delivered(&mut self, to: NodeId, tick: u64) -> Option<RaftMessage> {
        let outbound = self.to.get_mut(&to)?;
        outbound.delivered = Some((tick, tick));
        Some(outbound.message.clone())
    }

    /// Ends a transfer, successful or not. Returns whether there was one.
    pub(super) fn end(&mut self, to: NodeId) -> bool {
        self.to.remove(&to).is_some()
    }

    /// Whether the chunks were delivered and the follower's reply is pending.
    pub(super) fn awaits_reply(&self, to: NodeId) -> bool {
        self.to.get(&to).is_some_and(|outbound| outbound.delivered.is_some())
    }

    /// Handles a report that chunks of snapshot `index` were lost. Ends the transfer and returns
    /// true if that snapshot had been delivered.
    pub(super) fn lost(&mut self, to: NodeId, index: u64) -> bool {
        let this = self.to.get(&to).is_some_and(|outbound| {
            outbound.delivered.is_some()
                && outbound.message.snapshot.as_ref().is_some_and(|meta| meta.index == index)
        });
        this && self.end(to)
    }

    pub(super) fn clear(&mut self) {
        self.to.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.to.is_empty()
    }

    /// Drops the transfers for which `open` is false, because raft-rs has seen them succeed.
    pub(super) fn retain(&mut self, mut open: impl FnMut(NodeId) -> bool) {
        self.to.retain(|id, _| open(*id));
    }

    pub(super) fn resend_due(&mut self, tick: u64, mut send: impl FnMut(NodeId, RaftMessage)) {
        for (to, outbound) in &mut self.to {
            if let Some((_, last)) = &mut outbound.delivered
                && tick >= *last + REPEAT_TICKS
            {
                *last = tick;
                send(*to, outbound.message.clone());
            }
        }
    }

    /// Removes and returns one follower whose reply has timed out.
    pub(super) fn expired(&mut self, tick: u64) -> Option<NodeId> {
        let to = self.to.iter().find_map(|(to, outbound)| match outbound.delivered {
            Some((since, _)) if tick >= since + REPLY_TIMEOUT_TICKS => Some(*to),
            _ => None,
        })?;
        self.to.remove(&to);
        Some(to)
    }
}
