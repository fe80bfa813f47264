//! Membership changes (P13): machines join, are removed and lose their disks. The operator requests
//! one change at a time and retries it until its outcome is known. A second operator may interfere.

use std::collections::BTreeSet;

use dtask_core::api::{Joined, MembershipRequest, Rejection, Reply, Request};
use dtask_core::effect::HaltCause;
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::log::{LogIdentity, LogWriter};
use dtask_core::member::{FeatureLevels, NodeInfo};
use dtask_core::rng::Rng;

use super::World;
use super::call::ClientCall;
use super::client::Purpose;
use super::disk::Disk;
use super::event::{OperatorAction, SimEvent};
use super::log_thread::{GROUP, perform};
use super::trace::Probe;
use crate::check::durable::DiskModel;
use crate::check::members::{MemberRole, MemberTable};
use crate::check::{Verdict, hold};

/// L10's time limit. A learner must keep up for some seconds before it votes, and two may have to.
const SEAT_MICROS: u64 = 60_000_000;
/// How many entries a voter may lag when another voter's disk is lost.
const BEHIND_MAX: u64 = 100;
/// The timeout of the operator's requests.
const TIMEOUT_MICROS: u64 = 5_000_000;

/// The state of the operator that changes the membership.
#[derive(Debug)]
pub(super) struct MembershipOperator {
    rng: Rng,
    /// The request in progress.
    request: Option<Request>,
    /// Machines that never return with their old identity, because their disk was wiped.
    lost: BTreeSet<usize>,
    /// A second operator has requested a removal whose outcome is unknown.
    rival: bool,
    /// The port on which all nodes listen.
    port: u32,
    /// How many node ids existed when the port last changed. Every node is configured with their
    /// addresses.
    pub(super) moved: usize,
}

impl MembershipOperator {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { rng, request: None, lost: BTreeSet::new(), rival: false, port: 7171, moved: 0 }
    }

    pub(super) fn address(&self, id: NodeId) -> Box<str> {
        format!("n{id}:{}", self.port).into()
    }
}

impl World {
    pub(super) const fn has_membership_changes(&self) -> bool {
        self.config.members.change_every > 0
    }

    /// Starts a random membership change, unless the previous one is still in progress.
    pub(super) fn change_membership(&mut self) {
        let formed = self.nodes[..self.config.nodes]
            .iter()
            .enumerate()
            .all(|(place, node)| node.image.is_formed() || self.membership.lost.contains(&place));
        if self.membership.request.is_some() || !formed {
            return;
        }
        let table = self.chain.members().now();
        let members: Vec<usize> =
            table.all(MemberRole::Voter).chain(table.all(MemberRole::Learner)).collect();
        let dead = members.iter().copied().find(|place| self.is_lost(*place));
        let rng = &mut self.membership.rng;
        let (what, pick) = (rng.below(11), rng.below(members.len() as u64) as usize);
        let (life, seats, any) =
            (Incarnation(rng.next_u64() | 1), 1 + rng.below(5), rng.chance(1, 2));
        let place = members[pick];
        let remove = |place: usize| {
            Request::Members(MembershipRequest::Remove { node: NodeId(place as u64 + 1) })
        };
        self.membership.request = match (what, dead) {
            (0..=4, Some(dead)) => Some(remove(dead)),
            (0..=4, None) if table.assigned_ids() < self.nodes.len() => {
                let place = table.assigned_ids();
                let grpc = self.membership.address(NodeId(place as u64 + 1));
                let levels = self.releases.now[place];
                let member = Box::new(NodeInfo { grpc, http: "".into(), levels });
                Some(Request::Members(MembershipRequest::Join {
                    incarnation: life,
                    previous_id: NodeId(0),
                    member,
                }))
            }
            (5 | 6, _) if self.can_remove(&table, place) => Some(remove(place)),
            (7, None) if self.can_wipe(&table, place) => {
                self.wipe_disk(place);
                None
            }
            (8, _) => Some(Request::Members(MembershipRequest::Seats { count: seats as u32 })),
            (9, _) => {
                let to = any.then_some(NodeId(place as u64 + 1));
                Some(Request::Transfer { to })
            }
            (10, _) if any => {
                self.move_all_nodes(table.assigned_ids());
                None
            }
            _ => None,
        };
        self.send_membership_request();
        if dead.is_none() && self.membership.request.is_some() && self.membership.rng.chance(1, 12)
        {
            self.membership.rival = true;
            self.probes.hit(Probe::TwoOperators);
            self.send_probe(place, remove(members[(pick + 1) % members.len()]));
        }
    }

    /// Restarts all machines at addresses that differ from the committed ones (P13.6).
    fn move_all_nodes(&mut self, given: usize) {
        (0..self.nodes.len()).for_each(|who| self.crash_and_restart(who));
        self.membership.port += 1;
        self.membership.moved = given;
        self.probes.hit(Probe::Moved);
    }

    /// Whether the node's disk is gone, or no machine ever had this id.
    fn is_lost(&self, place: usize) -> bool {
        // A founder exists before it has received the other founders' incarnations.
        let born = place < self.config.nodes
            || self.nodes.get(place).is_some_and(|node| node.image.is_formed());
        !born || self.nodes[place].is_corrupt || self.membership.lost.contains(&place)
    }

    /// Whether the other voters keep a quorum without this node. Crashed nodes count, since they
    /// restart.
    fn can_remove(&self, table: &MemberTable, place: usize) -> bool {
        let rest: Vec<usize> =
            table.all(MemberRole::Voter).filter(|voter| *voter != place).collect();
        let living = rest.iter().filter(|voter| !self.is_lost(**voter)).count();
        living > rest.len() / 2
    }

    /// Whether the node's disk may be wiped. Only one is wiped at a time, never with only 2 voters
    /// or while another voter lags far behind, and never that of a sole founder, which would form a
    /// new cluster.
    pub(super) fn can_wipe(&self, table: &MemberTable, place: usize) -> bool {
        let members = || table.all(MemberRole::Voter).chain(table.all(MemberRole::Learner));
        let near = |who: usize| self.nodes[who].applied + BEHIND_MAX >= self.chain.len();
        (self.config.nodes > 1 || place > 0)
            && table.all(MemberRole::Voter).all(|voter| voter == place || near(voter))
            && table.is_confirmed()
            && !self.membership.rival
            && self.membership.request.is_none()
            && members().all(|place| !self.is_lost(place) && self.nodes[place].image.is_formed())
            && members().any(|member| member == place)
            && table.all(MemberRole::Voter).count() > 2
    }

    /// Whether enough voters are up and near the end of the log to commit.
    pub(super) fn majority_keeps_up(&self) -> bool {
        let table = self.chain.members().now();
        let keeps_up = |who: &usize| {
            let host = self.nodes.get(*who).filter(|host| host.faults.stalled_until <= self.at);
            host.is_some_and(|host| host.is_up() && host.applied + BEHIND_MAX >= self.chain.len())
        };
        2 * table.all(MemberRole::Voter).filter(keeps_up).count()
            > table.all(MemberRole::Voter).count()
    }

    /// Restarts a machine with an empty disk and its original node id.
    fn wipe_disk(&mut self, who: usize) {
        self.node_crash(who, true);
        self.membership.lost.insert(who);
        let host = &mut self.nodes[who];
        host.disk = Disk::default();
        host.lost = Some(std::mem::take(&mut host.image));
        host.applied = 0;
        self.note(who as u32 + 1, "loses its disk", [0, 0, 0]);
        // A machine that joined is not restarted, because it would have to join again.
        if who < self.config.nodes {
            self.agenda.push(self.at + 1_000_000, SimEvent::Fault(OperatorAction::Restart(who)));
        }
    }

    /// Sends the current request to a random node.
    fn send_membership_request(&mut self) {
        let Some(request) = self.membership.request.clone() else { return };
        let node = self.membership.rng.below(self.nodes.len() as u64) as usize;
        let call = ClientCall::new(0, Purpose::Member, request, node, self.at);
        self.call(call, Some(TIMEOUT_MICROS));
    }

    pub(super) fn retry_membership_request(&mut self) {
        if !self.healed {
            self.send_membership_request();
        }
    }

    /// Handles a reply, or `None` after a timeout.
    pub(super) fn on_membership_reply(&mut self, call: &ClientCall, reply: Option<&Reply>) {
        if self.healed || self.membership.request.as_ref() != Some(&call.request) {
            return;
        }
        let verdict = match (&call.request, reply) {
            (
                Request::Members(MembershipRequest::Join { incarnation, .. }),
                Some(Reply::Joined(joined)),
            ) => {
                self.join_machine(*incarnation, joined);
                Ok(())
            }
            (Request::Members(MembershipRequest::Remove { node }), Some(Reply::Applied { .. })) => {
                self.on_removed(node.0 as usize - 1)
            }
            (_, Some(Reply::Applied { .. } | Reply::Rejected(Rejection::Invalid { .. }))) => Ok(()),
            (Request::Transfer { .. }, Some(_)) => Ok(()),
            (_, reply) => {
                if let Some(Reply::Rejected(Rejection::QuorumAtRisk { .. })) = reply {
                    self.probes.hit(Probe::RemovalRefused);
                }
                let at = self.at + 1 + self.membership.rng.below(1_000_000);
                return self.agenda.push(at, SimEvent::MembershipRetry);
            }
        };
        self.membership.request = None;
        if let Err(violation) = verdict {
            self.violate(violation);
        }
    }

    /// Starts a machine with an empty disk that the cluster has admitted.
    fn join_machine(&mut self, incarnation: Incarnation, joined: &Joined) {
        let who = joined.id.0 as usize - 1;
        let Some(host) = self.nodes.get_mut(who) else { return };
        let identity = LogIdentity { group: GROUP, node: NodeId(0), incarnation };
        for op in LogWriter::create(identity, self.config.segment_bytes) {
            perform(&mut host.disk, &op);
        }
        let Ok(Some(found)) = self.find_log(who) else {
            return self.fail("S25", "a newly created log is not found".into());
        };
        let facts = (joined.cluster, joined.founders.clone());
        let host = &mut self.nodes[who];
        for op in LogWriter::join(&found, joined.id, facts, self.config.segment_bytes) {
            perform(&mut host.disk, &op);
        }
        host.image = DiskModel::joined();
        self.probes.hit(Probe::Joined);
        self.note(who as u32 + 1, "joins", [incarnation.0 & 0xffff, 0, 0]);
        self.node_start(who);
    }

    /// S23: a node may be switched off at the instant at which its removal is acknowledged.
    fn on_removed(&mut self, who: usize) -> Verdict {
        hold!(
            "S23",
            self.chain.members().is_removal_confirmed(who),
            "node {} is reported as removed, but its vote may still be needed",
            who + 1
        );
        if self.membership.rng.chance(1, 2) && self.nodes.get(who).is_some() {
            self.node_crash(who, true);
            // It may be switched on again, long after it could be told of its removal.
            self.nodes[who].halted |= self.membership.rng.chance(1, 2);
            let back = self.at + self.membership.rng.below(60_000_000);
            self.agenda.push(back, SimEvent::Fault(OperatorAction::Restart(who)));
            self.probes.hit(Probe::SwitchedOff);
        }
        Ok(())
    }

    /// Handles a node that halts because it was removed or wiped. Returns false for any other
    /// reason.
    pub(super) fn halt_if_not_member(&mut self, who: usize, cause: HaltCause) -> bool {
        let (refused, removed) = (cause == HaltCause::Rejected, cause == HaltCause::Removed);
        if refused && self.membership.lost.contains(&who) {
            self.probes.hit(Probe::EmptiedRefused);
        } else if removed && self.chain.members().is_removal_confirmed(who) {
            self.probes.hit(Probe::Farewell);
        } else {
            return false;
        }
        self.note(who as u32 + 1, "halts: no member", [u64::from(removed), 0, 0]);
        self.node_crash(who, false);
        self.nodes[who].halted = true;
        true
    }

    /// Chooses the core: every member, since a change may be in flight that no node has applied,
    /// and any removed node whose vote may still be needed.
    pub(super) fn members_heal(&mut self) {
        let table = self.chain.members().now();
        for who in 0..self.nodes.len() {
            let gone = match table.role(who) {
                Some(MemberRole::Removed) => table.is_confirmed(),
                Some(_) => self.is_lost(who),
                None => true,
            };
            if gone {
                self.node_crash(who, false);
                self.nodes[who].incarnation += 1;
                self.nodes[who].halted = true;
            }
        }
        self.core = (0..self.nodes.len()).filter(|&who| !self.nodes[who].halted).collect();
    }

    /// Whether the node has been removed, so that it need not keep up.
    pub(super) fn is_removed(&self, who: usize) -> bool {
        self.has_membership_changes()
            && self.chain.members().now().role(who) == Some(MemberRole::Removed)
    }

    /// L10: a live learner takes a free voter seat, unless it alone would make the number of voters
    /// even. Returns whether no seat is left to fill.
    pub(super) fn l10_free_seats_are_taken(
        &self,
        since: u64,
    ) -> Result<bool, crate::check::Violation> {
        if !self.has_membership_changes() {
            return Ok(true);
        }
        let table = self.chain.members().now();
        let (voters, seats) = (table.all(MemberRole::Voter).count(), table.seats as usize);
        let level = self.chain.level().now();
        let knows = |place: &usize| FeatureLevels::supports(self.releases.now[*place], level);
        let lives = |place: &usize| self.nodes.get(*place).is_some_and(|node| !node.halted);
        let ready = table.all(MemberRole::Learner).filter(|it| lives(it) && knows(it)).count();
        let odd_one_out = voters % 2 == 1 && ready < 2 && voters + 1 < seats;
        let full = voters >= seats || ready == 0 || odd_one_out;
        hold!(
            "L10",
            full || since <= SEAT_MICROS,
            "{voters} vote of {seats}, and {ready} learners wait {since} us after the healing"
        );
        Ok(full)
    }
}
