//! Checks whether a message's sender is a member, and handles the messages for nodes that are
//! bootstrapping or were removed.

use alloc::format;

use super::bootstrap::{self, Met};
use super::machine::{Consensus, Stage};
use super::membership::Standing;
use super::message::Body;
use crate::id::{ClusterId, Incarnation, NodeId};

impl Consensus {
    /// P4.1, P13.1: whether the sender is a member, or has joined since this node's membership was
    /// last updated. Refusing the latter could keep the only node with the newest entries from
    /// being elected.
    pub(super) fn is_member(
        &self,
        from: (NodeId, Incarnation),
        cluster: Option<ClusterId>,
    ) -> bool {
        let known = self.known(from, cluster);
        matches!(known, Some(Standing::Member | Standing::Unheard))
    }

    /// Whether the sender was removed from the cluster, which it may not know yet (P13.4).
    pub fn was_removed(&self, from: (NodeId, Incarnation), cluster: Option<ClusterId>) -> bool {
        self.known(from, cluster) == Some(Standing::Removed)
    }

    fn known(&self, from: (NodeId, Incarnation), cluster: Option<ClusterId>) -> Option<Standing> {
        let group = self.group().filter(|_| cluster.is_some() && cluster == self.cluster_id())?;
        Some(group.members.standing(from))
    }

    /// P13.4: tells a removed node to stop, but only once the removal is confirmed. Its vote may be
    /// needed until a majority knows that it was removed.
    pub(super) fn say_farewell(&mut self, to: NodeId) {
        let members = self.members();
        if members.is_confirmed() {
            let body = Body::Farewell { changes: members.changes };
            self.replies.push(self.envelope(to, body));
        }
    }

    pub(super) fn bid_farewell(&mut self, changes: u64) {
        let (id, members) = (self.config.id, self.members());
        if changes > members.changes || !members.has(id) {
            self.halt = Some(format!(
                "node {id} was removed from the cluster; to rejoin as a new node, empty the data \
                 directory and start it again"
            ));
        }
    }

    pub(super) fn meet(&mut self, from: (NodeId, Incarnation), voters: &[NodeId], ask: bool) {
        let met = match &mut self.stage {
            Stage::Introducing { bootstrap, .. } => bootstrap.meet(&self.config, from, voters, ask),
            Stage::Running(group) => bootstrap::meet_formed(&group.members, from, ask),
        };
        match met {
            Met::Noted => {}
            Met::Answer => {
                let answer = match &self.formed {
                    Some((_, founders)) => {
                        self.envelope(from.0, Body::Founded { founders: founders.clone() })
                    }
                    None => bootstrap::introduction(&self.config, from.0, false),
                };
                self.replies.push(answer);
            }
            Met::Reject(reason) => {
                let body = Body::Reject { reason: reason.into() };
                self.replies.push(self.envelope(from.0, body));
            }
            Met::Odd(line) => self.warn(line),
        }
    }

    /// Handles a rejection. Only a bootstrapping node halts, so that a peer cannot evict a member
    /// this way.
    pub(super) fn rejected(&mut self, from: NodeId, cluster: Option<ClusterId>, reason: &str) {
        let (id, named) = (self.config.id, self.config.describe(from));
        match self.stage {
            Stage::Introducing { .. } if self.config.voters.contains(&from) => {
                self.halt = Some(format!("{named} rejected this node: {reason}"));
            }
            // This node's own cluster knows it. The rejection was meant for another node with the
            // same id, but replies are addressed by id.
            Stage::Running(_) if cluster.is_some() && cluster == self.cluster_id() => {
                self.warn(format!(
                    "{named} is in contact with another node {id} that has a different data \
                     directory; give each node a unique --id"
                ));
            }
            Stage::Introducing { .. } | Stage::Running(_) => {
                self.warn(format!("{named} does not recognize this node: {reason}"));
            }
        }
    }
}
