//! Checks whether a message's sender is a member, and handles the messages for nodes that are
//! bootstrapping or were removed.

use alloc::format;

use super::bootstrap::{self, IntroductionResponse};
use super::machine::{Consensus, ConsensusStage};
use super::membership::MemberStatus;
use super::message::EnvelopeBody;
use crate::cause::{HaltCause, Topic};
use crate::id::{ClusterId, Incarnation, NodeId};

impl Consensus {
    /// P4.1, P13.1: whether the sender is a member, or joined too recently for this node to know.
    /// Refusing the latter could keep the only node with the newest entries from being elected.
    pub(super) fn is_member(
        &self,
        from: (NodeId, Incarnation),
        cluster: Option<ClusterId>,
    ) -> bool {
        let known = self.sender_status(from, cluster);
        matches!(known, Some(MemberStatus::Member | MemberStatus::NotYetKnown))
    }

    /// Whether the sender was removed from the cluster, which it may not know yet (P13.4).
    pub fn was_removed(&self, from: (NodeId, Incarnation), cluster: Option<ClusterId>) -> bool {
        self.sender_status(from, cluster) == Some(MemberStatus::Removed)
    }

    fn sender_status(
        &self,
        from: (NodeId, Incarnation),
        cluster: Option<ClusterId>,
    ) -> Option<MemberStatus> {
        let group = self.group().filter(|_| cluster.is_some() && cluster == self.cluster_id())?;
        Some(group.members.status_of(from))
    }

    /// P13.4: tells a removed node to stop, but only once the removal is confirmed. Its vote may be
    /// needed until a majority knows that it was removed.
    pub(super) fn notify_removed(&mut self, to: NodeId) {
        let members = self.members();
        if members.is_confirmed() {
            let body = EnvelopeBody::Removed { changes: members.changes };
            self.replies.push(self.envelope(to, body));
        }
    }

    pub(super) fn on_removed(&mut self, changes: u64) {
        let (id, members) = (self.config.id, self.members());
        if changes > members.changes || !members.contains(id) {
            let reason = format!(
                "node {id} was removed from the cluster; to rejoin as a new node, empty the data \
                 directory and start it again"
            );
            self.halt = Some((HaltCause::Removed, reason));
        }
    }

    pub(super) fn on_introduction(
        &mut self,
        from: (NodeId, Incarnation),
        voters: &[NodeId],
        wants_reply: bool,
    ) {
        let response = match &mut self.stage {
            ConsensusStage::Bootstrapping { bootstrap, .. } => {
                bootstrap.on_introduction(&self.config, from, voters, wants_reply)
            }
            ConsensusStage::Running(group) => {
                bootstrap::on_introduction_after_bootstrap(&group.members, from, wants_reply)
            }
        };
        match response {
            IntroductionResponse::Ignore => {}
            IntroductionResponse::Reply => {
                let reply = match &self.formed {
                    Some((_, founders)) => {
                        self.envelope(from.0, EnvelopeBody::Founders { founders: founders.clone() })
                    }
                    None => bootstrap::introduction(&self.config, from.0, false),
                };
                self.replies.push(reply);
            }
            IntroductionResponse::Reject(reason) => {
                let body = EnvelopeBody::Reject { reason: reason.into() };
                self.replies.push(self.envelope(from.0, body));
            }
            IntroductionResponse::Warn(line) => self.warn(Topic::Identity, line),
        }
    }

    /// Only a bootstrapping node halts on a rejection, so that a peer cannot evict a member.
    pub(super) fn on_rejected(&mut self, from: NodeId, cluster: Option<ClusterId>, reason: &str) {
        let (id, named) = (self.config.id, self.config.describe(from));
        match self.stage {
            ConsensusStage::Bootstrapping { .. } if self.config.voters.contains(&from) => {
                let reason = format!("{named} rejected this node: {reason}");
                self.halt = Some((HaltCause::Rejected, reason));
            }
            // This node's own cluster knows it. The rejection was meant for another node with the
            // same id, but replies are addressed by id.
            ConsensusStage::Running(_) if cluster.is_some() && cluster == self.cluster_id() => {
                let line = format!(
                    "{named} is in contact with another node {id} that has a different data \
                     directory; give each node a unique --id"
                );
                self.warn(Topic::Identity, line);
            }
            ConsensusStage::Bootstrapping { .. } | ConsensusStage::Running(_) => {
                self.warn(
                    Topic::Identity,
                    format!("{named} does not recognize this node: {reason}"),
                );
            }
        }
    }
}
