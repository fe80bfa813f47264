//! How workers, nodes and the cluster stand, as callers see them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::consensus::{Membership, Role};
use crate::id::{ClusterId, NodeId};
use crate::member::Levels;
use crate::state::view::PauseView;
use crate::time::Timestamp;

/// A worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerView {
    /// Its name.
    pub name: Box<str>,
    /// This life of its process.
    pub instance: u64,
    /// How many attempts it runs at once.
    pub slots: u32,
    /// How many it runs.
    pub running: u32,
    /// The slots that those attempts occupy.
    pub used_slots: u32,
    /// Its types.
    pub kinds: Vec<Box<str>>,
    /// Its queues; empty means all.
    pub queues: Vec<Box<str>>,
    /// Its labels.
    pub labels: Vec<Box<str>>,
    /// It takes no new attempts.
    pub draining: bool,
    /// It has a session; one without keeps its attempts until their leases end.
    pub connected: bool,
    /// It has a session, but gets no new attempts because its heartbeats have stopped.
    pub unresponsive: bool,
    /// Milliseconds since its last heartbeat.
    pub silent_ms: u64,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterView {
    /// `None` until formed.
    pub cluster: Option<ClusterId>,
    /// The node asked.
    pub node: NodeId,
    /// Who leads.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// Raft's commit index.
    pub commit_index: u64,
    /// The index that this node's state stands at.
    pub applied_index: u64,
    /// The digest of that state.
    pub digest: u128,
    /// The epoch of the history database that the log names; zero until it names one (P9.2).
    pub history_epoch: u64,
    /// Changes that history does not have yet.
    pub history_lag: u64,
    /// For how long one of them has waited, at least, as far as this node has seen.
    pub history_age_ms: u64,
    /// Why they wait and what to do, where somebody said so: on the leader.
    pub history_trouble: Box<str>,
    /// So much waits for history that new work is refused (P9.5).
    pub history_full: bool,
    /// What may wait for history before new work is refused and old changes leave unstored (P9.5),
    /// in bytes, while this node leads.
    pub outbox_bytes_max: u64,
    /// The newest change number.
    pub changes: u64,
    /// Live tasks in memory.
    pub live_tasks: u64,
    /// How many of them are schedules with a next fire time.
    pub active_schedules: u64,
    /// Namespaces that take nothing new.
    pub full_namespaces: Vec<Box<str>>,
    /// Attempts that were ever opened (the newest token's number, less what a restore raised).
    pub attempts_opened: u64,
    /// Attempts that have not ended.
    pub attempts_running: u64,
    /// Schedules that are due and wait for a leader whose program knows their time zone, while this
    /// node leads.
    pub unknown_calendars: u64,
    /// What this node's syncs take, when that is too long for a leader again and again (P3.9).
    pub slow_sync_ms: Option<u64>,
    /// Who belongs to it.
    pub members: Membership,
    /// One row a member.
    pub nodes: Vec<NodeView>,
    /// Replicated time.
    pub at: Timestamp,
    /// The feature level that the cluster is at (P15.1).
    pub level: u32,
    /// Nothing starts and nothing fires.
    pub paused: Option<PauseView>,
}

/// A member as the node asked sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Its id.
    pub id: NodeId,
    /// gRPC `host:port`, empty until announced.
    pub grpc: Box<str>,
    /// HTTP `host:port`, empty until announced.
    pub http: Box<str>,
    /// Its role, as far as the node asked knows.
    pub role: Role,
    /// Where its log matches (the leader knows).
    pub match_index: Option<u64>,
    /// It lacks what was agreed five to ten seconds ago (the leader knows).
    pub behind: bool,
    /// It was heard of within an election timeout (the leader knows).
    pub alive: Option<bool>,
    /// Milliseconds since the responding node last heard from it, if it ever has.
    pub silent_ms: Option<u64>,
    /// How far its wall clock is ahead of the voters' median, in milliseconds, as far as the node
    /// asked has heard (P6.2).
    pub clock_offset_ms: Option<i64>,
    /// The feature levels that its program knows, once it has announced them.
    pub levels: Option<Levels>,
    /// Its state differs from the majority's, or from that of the node asked (P5.3).
    pub diverged: bool,
}
