//! A node's latest role, term and applied index, which any thread can read for response headers,
//! readiness checks and metrics. This module also logs the node's events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dtask_core::effect::{DIVERGED, Note};
use dtask_core::id::NodeId;

use super::metrics::Metrics;
use super::troubles::Troubles;
use crate::edge::authn::Authenticator;

/// The state that the event loop shares with the API services.
#[derive(Debug)]
pub struct NodeStatus {
    pub id: NodeId,
    leads: AtomicBool,
    leader: AtomicU64,
    term: AtomicU64,
    applied: AtomicU64,
    metrics: Metrics,
    troubles: Troubles,
    door: Arc<Authenticator>,
}

impl NodeStatus {
    /// Creates the status of a node without authentication.
    pub fn new(id: NodeId) -> Self {
        Self::behind(Authenticator::unauthenticated(), id)
    }

    pub fn behind(door: Arc<Authenticator>, id: NodeId) -> Self {
        Self {
            id,
            leads: AtomicBool::new(false),
            leader: AtomicU64::new(0),
            term: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            metrics: Metrics::new(),
            troubles: Troubles::default(),
            door,
        }
    }

    pub fn leads(&self) -> bool {
        self.leads.load(Ordering::Relaxed)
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

    pub const fn door(&self) -> &Arc<Authenticator> {
        &self.door
    }

    pub const fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The current problems between this node and its peers.
    pub const fn troubles(&self) -> &Troubles {
        &self.troubles
    }

    /// Logs an event of the node, and updates the status and the metrics.
    pub fn note(&self, note: &Note) {
        let node = self.id.0;
        match note {
            Note::Leading { term } => {
                self.leads.store(true, Ordering::Relaxed);
                self.leader.store(node, Ordering::Relaxed);
                self.term.store(*term, Ordering::Relaxed);
                tracing::info!(node, term, "became leader");
            }
            Note::Following { term, leader } => {
                self.leads.store(false, Ordering::Relaxed);
                self.leader.store(leader.map_or(0, |id| id.0), Ordering::Relaxed);
                self.term.store(*term, Ordering::Relaxed);
                tracing::info!(node, term, leader = leader.map(|id| id.0), "became follower");
            }
            Note::Formed { cluster } => {
                tracing::info!(
                    node,
                    cluster = format_args!("{:016x}", cluster.0),
                    "cluster formed"
                );
            }
            Note::Applied { index } => self.applied.store(*index, Ordering::Relaxed),
            Note::Attempts(samples) => self.metrics.sampled(samples),
            Note::LeaseExpired { token, task, worker } => {
                self.metrics.lease_expired();
                let token = token.0;
                tracing::warn!(
                    node, %task, %worker, token,
                    "lease expired because the worker did not renew it; check that the worker is \
                     running and can reach the leader"
                );
            }
            Note::Failed { task, run, attempts, why, untold } => {
                let (run, untold) = (run.0, (*untold > 0).then_some(*untold));
                let why = dtask_core::stored_text::display(why);
                tracing::info!(node, %task, run, attempts, why = &*why, untold, "task failed");
            }
            Note::Fenced { token } => {
                self.metrics.fenced();
                tracing::debug!(
                    node,
                    token = token.0,
                    "rejected a result with a stale fencing token"
                );
            }
            Note::SnapshotTaken { index } => tracing::info!(node, index, "snapshot taken"),
            Note::SnapshotInstalled { index } => tracing::info!(node, index, "snapshot installed"),
            Note::Diverged { index } => {
                self.metrics.violation();
                tracing::error!(node, index, "{DIVERGED}");
            }
            Note::HandsOn { to, why } => {
                let why = why.reason();
                tracing::warn!(node, to = to.0, why, "transferring leadership to another node");
            }
            Note::HistoryRefused { text } => tracing::error!(node, "{text}"),
            Note::Warning { text } => self.troubles.tell(text),
        }
    }
}
