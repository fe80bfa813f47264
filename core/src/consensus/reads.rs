//! Linearizable reads with ReadIndex (P3.7). One request confirms all reads that began before it.
//!
//! raft-rs silently drops a request if there is no leader or no commit in the term yet, so requests
//! are retried. Each retry has a new context, because reusing one could give a stale read.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

use super::turn::ReadId;
use crate::id::NodeId;
use crate::seeded_bugs::Bug;

/// Ticks before an unanswered ReadIndex request is retried.
const RETRY_TICKS: u64 = 4;

/// The reads that wait for a ReadIndex response.
pub(super) struct PendingReads {
    node: NodeId,
    /// Part of each context, so that a response from before a restart never matches.
    boot_count: u64,
    next_read: u64,
    last_request: u64,
    last_request_tick: u64,
    /// Each read, with the first request that can confirm it. Both are ascending.
    waiting: VecDeque<(ReadId, u64)>,
    due: bool,
    /// The boot count and number of the newest request of each node that this one took as leader.
    newest_taken: BTreeMap<u64, (u64, u64)>,
}

impl PendingReads {
    pub(super) const fn new(node: NodeId, boot_count: u64) -> Self {
        Self {
            node,
            boot_count,
            next_read: 1,
            last_request: 0,
            last_request_tick: 0,
            waiting: VecDeque::new(),
            due: false,
            newest_taken: BTreeMap::new(),
        }
    }

    pub(super) fn begin(&mut self) -> ReadId {
        let id = ReadId(self.next_read);
        self.next_read += 1;
        let first = self.last_request + u64::from(!Bug::ReadJoinsEarlierRound.is_on());
        self.waiting.push_back((id, first));
        self.due = true;
        id
    }

    /// Skips the retry delay, because a new leader or its first commit may let a request succeed.
    pub(super) fn retry_now(&mut self) {
        self.due = !self.waiting.is_empty();
    }

    /// Returns the context for a new ReadIndex request, if one is due.
    pub(super) fn next_request(&mut self, tick: u64) -> Option<Bytes> {
        if self.waiting.is_empty() || !(self.due || tick >= self.last_request_tick + RETRY_TICKS) {
            return None;
        }
        self.due = false;
        self.last_request += 1;
        self.last_request_tick = tick;
        let mut context = BytesMut::with_capacity(24);
        context.put_u64_le(self.node.0);
        context.put_u64_le(self.boot_count);
        context.put_u64_le(self.last_request);
        Some(context.freeze())
    }

    /// Handles a ReadIndex response, and appends the reads that it confirms to `out`.
    pub(super) fn on_response(&mut self, context: &[u8], index: u64, out: &mut Vec<(ReadId, u64)>) {
        let Some([node, boot_count, number]) = parse_context(context) else { return };
        if (node, boot_count) != (self.node.0, self.boot_count) {
            return;
        }
        while let Some(&(id, first)) = self.waiting.front() {
            if first > number {
                break;
            }
            self.waiting.pop_front();
            out.push((id, index));
        }
    }

    /// Whether the leader may take a request from another node. It must not take one twice: late
    /// heartbeat responses to the first copy would confirm every read queued before the second.
    pub(super) fn take_once(&mut self, context: &[u8], is_member: impl Fn(u64) -> bool) -> bool {
        let Some([node, boot_count, number]) = parse_context(context) else { return false };
        self.newest_taken.retain(|node, _| is_member(*node));
        let newest = self.newest_taken.entry(node).or_default();
        let is_new = (boot_count, number) > *newest;
        *newest = (boot_count, number).max(*newest);
        is_new && is_member(node)
    }
}

/// Returns the node, its boot count and the request's number.
fn parse_context(context: &[u8]) -> Option<[u64; 3]> {
    let (&[node, boot_count, number], []) = context.as_chunks() else { return None };
    Some([node, boot_count, number].map(u64::from_le_bytes))
}
