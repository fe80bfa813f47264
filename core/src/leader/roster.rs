//! Replicates each node's addresses and supported feature levels, and raises the cluster's level.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::draft::Drafts;
use super::origin::Origin;
use crate::id::NodeId;
use crate::limits;
use crate::member::{self, LEVEL_FLOOR, NodeInfo};
use crate::seeded_bugs::Bug;
use crate::state::{Command, RaiseLevel, State};
use crate::time::Timestamp;

/// The cluster's members, and their announcements that are not in the log yet.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    members: Vec<NodeId>,
    announcements: BTreeMap<NodeId, NodeInfo>,
    /// A `RaiseLevel` command is in flight.
    raising: bool,
}

impl Roster {
    /// Records a node's addresses and levels, which it repeats until they are replicated (P3.6).
    pub(crate) fn on_announcement(&mut self, node: NodeId, member: NodeInfo) {
        let fits = member.grpc.len().max(member.http.len()) <= limits::ADDRESS_BYTES_MAX;
        if fits && !member.grpc.is_empty() {
            self.announcements.insert(node, member);
        }
    }

    /// Updates the member list, and clears the addresses of removed nodes (P13.4).
    pub(crate) fn set_members(&mut self, members: Vec<NodeId>, state: &State) {
        let gone = state.members().filter(|id| !members.contains(id));
        self.announcements.extend(gone.map(|id| (id, NodeInfo::default())));
        self.members = members;
    }

    /// P15.3: raises the cluster's feature level once every member supports the next one. `apply`
    /// checks again, because a node may be rolled back. The command must come first in its entry.
    pub(super) fn plan_level(&mut self, at: Timestamp, state: &State, drafts: &mut Drafts) {
        if !self.raising && state.may_raise(state.level() + 1, &self.members) {
            self.raise(at, self.members.clone(), state, drafts);
        }
    }

    /// P15.4: raises a level below the floor once a majority of the voters supports the floor.
    ///
    /// If all members had to, one dead node would keep the cluster from serving, and from removing
    /// that node. If fewer sufficed, one node that was upgraded by mistake would halt the others.
    pub(super) fn plan_floor(&mut self, voters: &[NodeId], state: &State, drafts: &mut Drafts) {
        let to = state.level() + 1;
        let is_ready = |id: &NodeId| {
            state
                .member(*id)
                .is_some_and(|it| it.levels.max >= LEVEL_FLOOR && it.levels.supports(to))
        };
        let ready: Vec<NodeId> = voters.iter().copied().filter(is_ready).collect();
        let has_majority = 2 * ready.len() > voters.len()
            || Bug::FloorRaisedWithoutMajority.is_on() && !ready.is_empty();
        if !self.raising && has_majority {
            self.raise(state.at(), ready, state, drafts);
        }
    }

    fn raise(&mut self, at: Timestamp, members: Vec<NodeId>, state: &State, drafts: &mut Drafts) {
        self.raising = true;
        let to = state.level() + 1;
        let command = Command::RaiseLevel(RaiseLevel { to, release: member::release(to), members });
        drafts.push(at, &command, Origin::RaiseLevel);
    }

    pub(super) const fn on_raise_settled(&mut self) {
        self.raising = false;
    }

    pub(super) fn plan_addresses(&mut self, at: Timestamp, state: &State, drafts: &mut Drafts) {
        for (node, member) in core::mem::take(&mut self.announcements) {
            let known = state.member(node);
            if known.map_or(member.grpc.is_empty(), |known| *known == member) {
                continue;
            }
            let NodeInfo { grpc, http, levels } = &member;
            let command = Command::SetAddresses { node, grpc, http, levels: *levels };
            drafts.push(at, &command, Origin::Addresses);
        }
    }
}
