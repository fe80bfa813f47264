//! The status of workers, nodes and the cluster, as returned to clients.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::consensus::{Membership, RaftRole};
use crate::id::{ClusterId, NodeId};
use crate::member::FeatureLevels;
use crate::state::JitterKey;
use crate::state::view::PauseView;
use crate::time::Timestamp;

/// The status of one worker process, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerView {
    pub name: Box<str>,
    /// Identifies this lifetime of the worker's process.
    pub instance: u64,
    pub slots: u32,
    pub running: u32,
    pub used_slots: u32,
    pub kinds: Vec<Box<str>>,
    /// The queues that the worker serves. An empty list means all.
    pub queues: Vec<Box<str>>,
    pub labels: Vec<Box<str>>,
    pub draining: bool,
    /// The worker has a session. Without one, it keeps its attempts until their leases expire.
    pub connected: bool,
    /// The worker has a session, but gets no new attempts because its heartbeats have stopped.
    pub unresponsive: bool,
    /// Milliseconds since the worker's last message.
    pub silent_ms: u64,
}

/// The status of the cluster, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterView {
    /// `None` until the cluster is formed.
    pub cluster: Option<ClusterId>,
    pub node: NodeId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    /// The digest of the state at `applied_index`.
    pub digest: u128,
    /// The epoch of the history database that the log names, or zero if it names none yet (P9.2).
    pub history_epoch: u64,
    /// This node runs with `--history none`, but no majority of the voters does.
    pub lacks_history: bool,
    /// The number of changes that the history database does not have yet.
    pub history_lag: u64,
    /// A lower bound on the age of the history backlog, as this node has observed it.
    pub history_age_ms: u64,
    /// Why history is not being written, and the remedy. Only the leader sets it.
    pub history_trouble: Box<str>,
    /// The history backlog is so large that new work is refused (P9.5).
    pub history_full: bool,
    /// The limit of the history backlog while this node leads (P9.5).
    pub outbox_bytes_max: u64,
    /// The newest change number.
    pub changes: u64,
    pub live_tasks: u64,
    /// The number of live tasks that are schedules with a next fire time.
    pub active_schedules: u64,
    /// The number of live tasks at which new ones are refused.
    pub live_tasks_max: u64,
    /// The capacity of the dedup table that is in effect.
    pub dedup_ids_max: u64,
    /// An id or key was evicted whose window is still open, and `strict_dedup` does not cover it.
    pub forgets_ids_early: bool,
    /// Namespaces that have used their memory quota and accept no new work, with that quota in bytes.
    pub full_namespaces: Vec<(Box<str>, u64)>,
    /// The number of attempts ever started: the newest fencing token, minus the jumps of restores.
    pub attempts_opened: u64,
    pub attempts_running: u64,
    /// The number of due schedules whose time zone this node does not know. Zero unless it leads.
    pub unknown_time_zones: u64,
    /// This node's fsync duration, if it is repeatedly too slow for a leader (P3.9).
    pub slow_sync_ms: Option<u64>,
    pub members: Membership,
    pub nodes: Vec<NodeView>,
    /// The replicated time: the timestamp of the latest applied entry.
    pub at: Timestamp,
    /// This node's wall clock, which `dtask dev --clock` replaces.
    pub now: Timestamp,
    /// The cluster's feature level (P15.1).
    pub level: u32,
    /// Set while the whole cluster is paused, so that nothing starts or fires.
    pub paused: Option<PauseView>,
    /// Lets the node compute when a past run was due. No reply to a client includes it.
    pub jitter_key: JitterKey,
}

/// The status of one member, as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    pub id: NodeId,
    pub grpc: Box<str>,
    pub http: Box<str>,
    pub role: RaftRole,
    /// The last log index known to be replicated to the member. Only the leader has it.
    pub match_index: Option<u64>,
    /// The member lacks entries that were committed 5 to 10 seconds ago. Only the leader sets it.
    pub behind: bool,
    /// Whether the member has responded recently. Only the leader knows this of other nodes.
    pub alive: Option<bool>,
    /// Milliseconds since the responding node last heard from it, if it ever has.
    pub silent_ms: Option<u64>,
    /// How far the member's wall clock is ahead of the voters' median, if that is known (P6.2).
    pub clock_offset_ms: Option<i64>,
    /// The feature levels that the member's binary supports, once it has announced them.
    pub levels: Option<FeatureLevels>,
    /// The member's state differs from the majority's, or from the responding node's (P5.3).
    pub diverged: bool,
}
