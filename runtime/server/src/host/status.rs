//! A node's latest role, term and applied index, which any thread can read for response headers,
//! readiness checks and metrics. This module also logs the node's events.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use dtask_core::effect::{DIVERGED, LogEvent};
use dtask_core::id::NodeId;
use dtask_core::spec::StrictDedup;

use super::failover::{ElectionWait, IncomingStreams};
use super::metrics::Metrics;
use super::troubles::Troubles;
use crate::edge::authn::Authenticator;

/// The state that the event loop shares with the API services.
#[derive(Debug)]
pub struct NodeStatus {
    pub id: NodeId,
    /// Orders the manual runs of a durable task and of its compensations. The index is a hash of
    /// the task's id.
    pub(crate) durable_reruns: [tokio::sync::Mutex<()>; 256],
    is_leader: AtomicBool,
    leader: AtomicU64,
    term: AtomicU64,
    applied: AtomicU64,
    metrics: Metrics,
    troubles: Troubles,
    streams: Arc<IncomingStreams>,
    election: ElectionWait,
    strict_dedup: RwLock<StrictDedup>,
    checks_chosen_ids: AtomicBool,
    peer_versions: RwLock<BTreeMap<NodeId, String>>,
    authenticator: Arc<Authenticator>,
}

impl NodeStatus {
    /// Creates the status of a node without authentication.
    pub fn new(id: NodeId) -> Self {
        Self::with_authenticator(Authenticator::unauthenticated(), id)
    }

    pub fn with_authenticator(authenticator: Arc<Authenticator>, id: NodeId) -> Self {
        Self {
            id,
            durable_reruns: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            is_leader: AtomicBool::new(false),
            leader: AtomicU64::new(0),
            term: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            metrics: Metrics::new(),
            troubles: Troubles::default(),
            streams: Arc::default(),
            election: ElectionWait::default(),
            strict_dedup: RwLock::default(),
            checks_chosen_ids: AtomicBool::new(false),
            peer_versions: RwLock::default(),
            authenticator,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed)
    }

    /// The current leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        match self.leader.load(Ordering::Relaxed) {
            0 => None,
            id => Some(NodeId(id)),
        }
    }

    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Relaxed)
    }

    pub const fn authenticator(&self) -> &Arc<Authenticator> {
        &self.authenticator
    }

    pub const fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub const fn troubles(&self) -> &Troubles {
        &self.troubles
    }

    pub const fn streams(&self) -> &Arc<IncomingStreams> {
        &self.streams
    }

    pub const fn election(&self) -> &ElectionWait {
        &self.election
    }

    /// If `peer` is the leader, makes writes and workers wait for its successor.
    pub(super) fn on_peer_dead(&self, peer: NodeId) {
        if self.leader() != Some(peer) || self.election.is_pending() {
            return;
        }
        self.election.begin(peer);
        // The event loop may have learned of a new leader since the check above.
        if self.leader().is_some_and(|leader| leader != peer) {
            return self.election.end_for(peer);
        }
        tracing::info!(
            node = self.id.0,
            leader = peer.0,
            "the leader refuses connections; an election starts early unless it returns"
        );
    }

    /// The version of DTask that a peer had when this node last connected to it.
    pub fn peer_version(&self, peer: NodeId) -> Option<String> {
        self.peer_versions.read().unwrap_or_else(PoisonError::into_inner).get(&peer).cloned()
    }

    pub(super) fn set_peer_version(&self, peer: NodeId, version: &str) {
        let mut versions = self.peer_versions.write().unwrap_or_else(PoisonError::into_inner);
        versions.insert(peer, version.to_owned());
    }

    /// Whether the setting `strict_dedup` covers any of these task ids.
    pub fn is_strict_for<'a>(&self, mut ids: impl Iterator<Item = &'a str>) -> bool {
        let strict = self.strict_dedup.read().unwrap_or_else(PoisonError::into_inner);
        ids.any(|id| strict.covers(id))
    }

    /// Whether a chosen id has been evicted early, so that submits with such ids may need history.
    pub fn checks_chosen_ids(&self) -> bool {
        self.checks_chosen_ids.load(Ordering::Relaxed)
    }

    /// Logs an event of the node, and updates the status and the metrics.
    pub fn record(&self, note: &LogEvent) {
        let node = self.id.0;
        match note {
            LogEvent::Leading { term } => {
                self.is_leader.store(true, Ordering::Relaxed);
                self.leader.store(node, Ordering::Relaxed);
                self.term.store(*term, Ordering::Relaxed);
                self.election.end();
                tracing::info!(node, term, "became leader");
            }
            LogEvent::Following { term, leader } => {
                self.is_leader.store(false, Ordering::Relaxed);
                self.leader.store(leader.map_or(0, |id| id.0), Ordering::Relaxed);
                self.term.store(*term, Ordering::Relaxed);
                if leader.is_some() {
                    self.election.end();
                }
                tracing::info!(node, term, leader = leader.map(|id| id.0), "became follower");
            }
            LogEvent::Formed { cluster } => {
                tracing::info!(
                    node,
                    cluster = format_args!("{:016x}", cluster.0),
                    "cluster formed"
                );
            }
            LogEvent::Applied { index } => self.applied.store(*index, Ordering::Relaxed),
            LogEvent::StrictDedup(value) => {
                *self.strict_dedup.write().unwrap_or_else(PoisonError::into_inner) = value.clone();
            }
            LogEvent::ChosenIdsChecked(it) => self.checks_chosen_ids.store(*it, Ordering::Relaxed),
            LogEvent::Attempts(samples) => self.metrics.sampled(samples),
            LogEvent::LeaseExpired { token, task, worker } => {
                self.metrics.lease_expired();
                let token = token.0;
                tracing::warn!(
                    node, %task, %worker, token,
                    "lease expired because the worker did not renew it; check that the worker is \
                     running and can reach the leader"
                );
            }
            LogEvent::RunFailed { task, run, attempts, why, suppressed: untold } => {
                let (run, untold) = (run.0, (*untold > 0).then_some(*untold));
                let why = dtask_core::stored_text::display(why);
                tracing::info!(node, %task, run, attempts, why = &*why, untold, "task failed");
            }
            LogEvent::Fenced { token } => {
                self.metrics.fenced();
                tracing::debug!(
                    node,
                    token = token.0,
                    "rejected a result with a stale fencing token"
                );
            }
            LogEvent::SnapshotTaken { index } => tracing::info!(node, index, "snapshot taken"),
            LogEvent::SnapshotInstalled { index } => {
                tracing::info!(node, index, "snapshot installed")
            }
            LogEvent::Diverged { index } => {
                self.metrics.violation();
                tracing::error!(node, index, "{DIVERGED}");
            }
            LogEvent::TransferringLeadership { to, why } => {
                let why = why.reason();
                tracing::warn!(node, to = to.0, why, "transferring leadership to another node");
            }
            LogEvent::HistoryRefused { text, .. } => tracing::error!(node, "{text}"),
            LogEvent::Warning { text, .. } => self.troubles.report_now(text),
        }
    }
}
