//! Membership changes (P13): machines join, are removed and lose their disks. The operator requests
//! one change at a time and retries it until its outcome is known. A second operator may interfere.

use std::collections::BTreeSet;

use dtask_core::ask::{Joined, MemberWish, Rejection, Reply, Request};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::log::{Identity, Writer};
use dtask_core::member::{Levels, Member};
use dtask_core::rng::Rng;

use super::World;
use super::call::Call;
use super::client::Purpose;
use super::disk::Disk;
use super::event::{Event, Fault};
use super::store::{GROUP, perform};
use super::trace::Probe;
use crate::check::durable::Image;
use crate::check::members::{Part, Table};
use crate::check::{Verdict, hold};

/// L10's time limit. A learner must keep up for some seconds before it votes, and two may have to.
const SEAT_MICROS: u64 = 60_000_000;
/// How many entries a voter may lag when another voter's disk is lost.
const BEHIND_MAX: u64 = 100;
/// The timeout of the operator's requests.
const PATIENCE_MICROS: u64 = 5_000_000;

/// The state of the operator that changes the membership.
#[derive(Debug)]
pub(super) struct Enrolment {
    rng: Rng,
    /// The request in progress.
    wish: Option<Request>,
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

impl Enrolment {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { rng, wish: None, lost: BTreeSet::new(), rival: false, port: 7171, moved: 0 }
    }

    pub(super) fn address(&self, id: NodeId) -> Box<str> {
        format!("n{id}:{}", self.port).into()
    }
}

impl World {
    pub(super) const fn members_change_at_all(&self) -> bool {
        self.config.members.change_every > 0
    }

    /// Starts a random membership change, unless the previous one is still in progress.
    pub(super) fn members_change(&mut self) {
        let formed = self.nodes[..self.config.nodes]
            .iter()
            .enumerate()
            .all(|(place, node)| node.image.is_formed() || self.enrolment.lost.contains(&place));
        if self.enrolment.wish.is_some() || !formed {
            return;
        }
        let table = self.chain.members().now();
        let members: Vec<usize> = table.all(Part::Votes).chain(table.all(Part::Learns)).collect();
        let dead = members.iter().copied().find(|place| self.is_lost(*place));
        let rng = &mut self.enrolment.rng;
        let (what, pick) = (rng.below(11), rng.below(members.len() as u64) as usize);
        let (life, seats, any) =
            (Incarnation(rng.next_u64() | 1), 1 + rng.below(5), rng.chance(1, 2));
        let place = members[pick];
        let remove =
            |place: usize| Request::Members(MemberWish::Remove { node: NodeId(place as u64 + 1) });
        self.enrolment.wish = match (what, dead) {
            (0..=4, Some(dead)) => Some(remove(dead)),
            (0..=4, None) if table.given() < self.nodes.len() => {
                let place = table.given();
                let grpc = self.enrolment.address(NodeId(place as u64 + 1));
                let levels = self.programs.now[place];
                let member = Box::new(Member { grpc, http: "".into(), levels });
                Some(Request::Members(MemberWish::Join {
                    incarnation: life,
                    was: NodeId(0),
                    member,
                }))
            }
            (5 | 6, _) if self.may_go(&table, place) => Some(remove(place)),
            (7, None) if self.may_lose(&table, place) => {
                self.disk_is_lost(place);
                None
            }
            (8, _) => Some(Request::Members(MemberWish::Seats { count: seats as u32 })),
            (9, _) => {
                let to = any.then_some(NodeId(place as u64 + 1));
                Some(Request::Transfer { to })
            }
            (10, _) if any => {
                self.all_move(table.given());
                None
            }
            _ => None,
        };
        self.members_ask();
        if dead.is_none() && self.enrolment.wish.is_some() && self.enrolment.rng.chance(1, 12) {
            self.enrolment.rival = true;
            self.probes.hit(Probe::TwoOperators);
            self.aside(place, remove(members[(pick + 1) % members.len()]));
        }
    }

    /// Restarts all machines at addresses that differ from the committed ones (P13.6).
    fn all_move(&mut self, given: usize) {
        (0..self.nodes.len()).for_each(|who| self.strike(who));
        self.enrolment.port += 1;
        self.enrolment.moved = given;
        self.probes.hit(Probe::Moved);
    }

    /// Whether the node's disk is gone, or no machine ever had this id.
    fn is_lost(&self, place: usize) -> bool {
        let born = self.nodes.get(place).is_some_and(|node| node.image.is_formed());
        !born || self.nodes[place].rotten || self.enrolment.lost.contains(&place)
    }

    /// Whether the other voters keep a quorum without this node. Crashed nodes count, since they
    /// restart.
    fn may_go(&self, table: &Table, place: usize) -> bool {
        let rest: Vec<usize> = table.all(Part::Votes).filter(|voter| *voter != place).collect();
        let living = rest.iter().filter(|voter| !self.is_lost(**voter)).count();
        living > rest.len() / 2
    }

    /// Whether the node's disk may be wiped. Only one is wiped at a time, never with only 2 voters
    /// or while another voter lags far behind, and never that of a sole founder, which would form a
    /// new cluster.
    pub(super) fn may_lose(&self, table: &Table, place: usize) -> bool {
        let members = || table.all(Part::Votes).chain(table.all(Part::Learns));
        let near = |who: usize| self.nodes[who].applied + BEHIND_MAX >= self.chain.len();
        (self.config.nodes > 1 || place > 0)
            && table.all(Part::Votes).all(|voter| voter == place || near(voter))
            && table.is_confirmed()
            && !self.enrolment.rival
            && self.enrolment.wish.is_none()
            && members().all(|place| !self.is_lost(place))
            && members().any(|member| member == place)
            && table.all(Part::Votes).count() > 2
    }

    /// Whether enough voters are up and near the end of the log to commit.
    pub(super) fn a_majority_keeps_up(&self) -> bool {
        let table = self.chain.members().now();
        let keeps_up = |who: &usize| {
            let host = self.nodes.get(*who);
            host.is_some_and(|host| host.is_up() && host.applied + BEHIND_MAX >= self.chain.len())
        };
        2 * table.all(Part::Votes).filter(keeps_up).count() > table.all(Part::Votes).count()
    }

    /// Restarts a machine with an empty disk and its original node id.
    fn disk_is_lost(&mut self, who: usize) {
        self.node_crash(who, true);
        self.enrolment.lost.insert(who);
        let host = &mut self.nodes[who];
        host.disk = Disk::default();
        host.lost = Some(std::mem::take(&mut host.image));
        host.applied = 0;
        self.note(who as u32 + 1, "loses its disk", [0, 0, 0]);
        // A machine that joined is not restarted, because it would have to join again.
        if who < self.config.nodes {
            self.agenda.push(self.at + 1_000_000, Event::Fault(Fault::Restart(who)));
        }
    }

    /// Sends the current request to a random node.
    fn members_ask(&mut self) {
        let Some(request) = self.enrolment.wish.clone() else { return };
        let node = self.enrolment.rng.below(self.nodes.len() as u64) as usize;
        let call = Call::new(0, Purpose::Member, request, node, self.at);
        self.call(call, Some(PATIENCE_MICROS));
    }

    pub(super) fn members_ask_again(&mut self) {
        if !self.healed {
            self.members_ask();
        }
    }

    /// Handles a reply, or `None` after a timeout.
    pub(super) fn members_answered(&mut self, call: &Call, reply: Option<&Reply>) {
        if self.healed || self.enrolment.wish.as_ref() != Some(&call.request) {
            return;
        }
        let verdict = match (&call.request, reply) {
            (
                Request::Members(MemberWish::Join { incarnation, .. }),
                Some(Reply::Joined(joined)),
            ) => {
                self.machine_joins(*incarnation, joined);
                Ok(())
            }
            (Request::Members(MemberWish::Remove { node }), Some(Reply::Applied { .. })) => {
                self.machine_may_go(node.0 as usize - 1)
            }
            (_, Some(Reply::Applied { .. } | Reply::Rejected(Rejection::Invalid { .. }))) => Ok(()),
            (Request::Transfer { .. }, Some(_)) => Ok(()),
            (_, reply) => {
                if let Some(Reply::Rejected(Rejection::QuorumAtRisk { .. })) = reply {
                    self.probes.hit(Probe::RemovalRefused);
                }
                let at = self.at + 1 + self.enrolment.rng.below(1_000_000);
                return self.agenda.push(at, Event::MembersAgain);
            }
        };
        self.enrolment.wish = None;
        if let Err(violation) = verdict {
            self.violate(violation);
        }
    }

    /// Starts a machine with an empty disk that the cluster has admitted.
    fn machine_joins(&mut self, incarnation: Incarnation, joined: &Joined) {
        let who = joined.id.0 as usize - 1;
        let Some(host) = self.nodes.get_mut(who) else { return };
        let identity = Identity { group: GROUP, node: NodeId(0), incarnation };
        for op in Writer::create(identity, self.config.segment_bytes) {
            perform(&mut host.disk, &op);
        }
        let Ok(Some(found)) = self.find_log(who) else {
            return self.fail("S25", "a newly created log is not found".into());
        };
        let facts = (joined.cluster, joined.founders.clone());
        let host = &mut self.nodes[who];
        for op in Writer::join(&found, joined.id, facts, self.config.segment_bytes) {
            perform(&mut host.disk, &op);
        }
        host.image = Image::joined();
        self.probes.hit(Probe::Joined);
        self.note(who as u32 + 1, "joins", [incarnation.0 & 0xffff, 0, 0]);
        self.node_start(who);
    }

    /// S23: a node may be switched off at the instant at which its removal is acknowledged.
    fn machine_may_go(&mut self, who: usize) -> Verdict {
        hold!(
            "S23",
            self.chain.members().may_go(who),
            "node {} is reported as removed, but its vote may still be needed",
            who + 1
        );
        if self.enrolment.rng.chance(1, 2) && self.nodes.get(who).is_some() {
            self.node_crash(who, true);
            // It may be switched on again, long after it could be told of its removal.
            self.nodes[who].halted |= self.enrolment.rng.chance(1, 2);
            let back = self.at + self.enrolment.rng.below(60_000_000);
            self.agenda.push(back, Event::Fault(Fault::Restart(who)));
            self.probes.hit(Probe::SwitchedOff);
        }
        Ok(())
    }

    /// Handles a node that halts because it was removed or wiped. Returns false for any other
    /// reason.
    pub(super) fn halts_for_its_place(&mut self, who: usize, reason: &str) -> bool {
        let refused =
            reason.contains("a different data directory") || reason.contains("is not a member");
        let removed = reason.contains("was removed from the cluster");
        if refused && self.enrolment.lost.contains(&who) {
            self.probes.hit(Probe::EmptiedRefused);
        } else if removed && self.chain.members().may_go(who) {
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
            let gone = match table.part(who) {
                Some(Part::Gone) => table.is_confirmed(),
                Some(_) => self.is_lost(who),
                None => true,
            };
            if gone {
                self.node_crash(who, false);
                self.nodes[who].life += 1;
                self.nodes[who].halted = true;
            }
        }
        self.core = (0..self.nodes.len()).filter(|&who| !self.nodes[who].halted).collect();
    }

    /// Whether the node has been removed, so that it need not keep up.
    pub(super) fn is_gone(&self, who: usize) -> bool {
        self.members_change_at_all() && self.chain.members().now().part(who) == Some(Part::Gone)
    }

    /// L10: a live learner takes a free voter seat, unless it alone would make the number of voters
    /// even. Returns whether no seat is left to fill.
    pub(super) fn l10_free_seats_are_taken(
        &self,
        since: u64,
    ) -> Result<bool, crate::check::Violation> {
        if !self.members_change_at_all() {
            return Ok(true);
        }
        let table = self.chain.members().now();
        let (voters, seats) = (table.all(Part::Votes).count(), table.seats as usize);
        let level = self.chain.level().now();
        let knows = |place: &usize| Levels::know(self.programs.now[*place], level);
        let lives = |place: &usize| self.nodes.get(*place).is_some_and(|node| !node.halted);
        let ready = table.all(Part::Learns).filter(|it| lives(it) && knows(it)).count();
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
