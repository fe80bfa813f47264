//! Carries out membership changes and leadership transfers that clients request (P13).
//!
//! The leader compares the membership with the requests and proposes the next missing step, one at
//! a time. It replies once the confirmed membership satisfies a request. Requests are therefore
//! idempotent, and a new leader needs only the membership to continue.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::Node;
use super::fitness::is_voter;
use crate::ask::{Joined, MemberWish, Rejection, Reply};
use crate::consensus::{Amendment, Step, other_disk, quorum};
use crate::effect::{Effect, Unfit};
use crate::id::{Incarnation, NodeId, Ticket};
use crate::limits::{ADDRESS_BYTES_MAX, NODES_MAX, SEATS_MAX};
use crate::machine::Outbox;
use crate::member::release;
use crate::time::{Instant, Now};

/// The most membership requests that may be pending at once.
const WISHES_MAX: usize = 64;
/// A learner counts as caught up while it lacks at most this many entries.
const BEHIND_MAX: u64 = 1_000;
/// A learner may be promoted after it has been caught up for this long.
const STEADY: Duration = Duration::from_secs(5);
/// How long the remaining voters have to prove that they are alive before a voter is removed.
const ANSWERS_MAX: Duration = Duration::from_secs(3);
/// How long a requested leadership transfer may take.
const TRANSFER_MAX: Duration = Duration::from_secs(3);

/// The pending membership requests and leadership transfer, and the leader's progress on them.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    open: Vec<(Ticket, MemberWish, Since)>,
    under_way: Option<u64>,
    /// The joining nodes whose addresses this leader has proposed.
    placed: BTreeSet<Incarnation>,
    /// The membership's change count when the leader's roster was last updated.
    told: Option<u64>,
    /// For each caught-up learner: when it caught up, and the last log index at that time.
    steady: BTreeMap<NodeId, (Instant, u64)>,
    /// The client that waits for a leadership transfer, and its deadline.
    transfer: Option<(Ticket, Instant)>,
}

/// When a request arrived, and the log index that voters must reach to count as alive for it.
#[derive(Clone, Copy, Debug)]
struct Since {
    at: Instant,
    agreed: u64,
}

enum Next {
    Propose(Amendment),
    Refuse(Rejection),
    Wait,
}

impl Wishes {
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        self.open.retain(|(open, ..)| *open != ticket);
        self.transfer.take_if(|(open, _)| *open == ticket);
    }

    /// Whether a proposed step is not applied yet, so that it may still commit.
    pub(super) fn is_under_way(&self, applied: u64) -> bool {
        self.under_way.is_some_and(|index| index > applied)
    }

    /// Drops the pending membership requests and returns their tickets. A pending transfer stays.
    pub(super) fn step_down(&mut self) -> Vec<Ticket> {
        let transfer = self.transfer.take();
        let open = core::mem::take(self).open;
        self.transfer = transfer;
        open.into_iter().map(|(ticket, ..)| ticket).collect()
    }
}

fn nobody_fit() -> Rejection {
    let reason =
        "no eligible node can take over leadership; it must be up, caught up with the log, and \
         have a correct clock"
            .into();
    Rejection::Unavailable { reason }
}

impl Node {
    pub(super) fn wish(
        &mut self,
        now: Now,
        ticket: Ticket,
        wish: MemberWish,
        out: &mut Outbox<Effect>,
    ) {
        if self.wishes.open.len() < WISHES_MAX {
            let mut since = Since { at: now.mono, agreed: self.consensus.commit_index() };
            if matches!(wish, MemberWish::Remove { .. }) {
                // In a quiet cluster, a node with a hung disk has every entry. An empty entry
                // exposes it.
                let probe = self.consensus.propose(Bytes::new());
                since.agreed = probe.map_or(since.agreed + 1, |(_, index)| index);
            }
            return self.wishes.open.push((ticket, wish, since));
        }
        let what =
            format!("{WISHES_MAX} membership changes are already pending; try again later").into();
        out.push(Effect::reject(ticket, Rejection::Full { what, retry_after_ms: 1_000 }));
    }

    /// Why a request is invalid, if it is. The membership must be confirmed as current.
    fn wrong(&self, wish: &MemberWish) -> Option<Rejection> {
        let (field, detail) = match wish {
            MemberWish::Join { member, .. } if !member.levels.know(self.state.level()) => {
                let (level, known) = (self.state.level(), member.levels);
                let release = release(level);
                let detail = format!(
                    "the cluster is at feature level {level}, but the joining node supports \
                     {known}; run version {release} on it"
                );
                ("levels", detail)
            }
            MemberWish::Join { member, .. }
                if member.grpc.len().max(member.http.len()) > ADDRESS_BYTES_MAX =>
            {
                ("grpc", format!("the address is longer than {ADDRESS_BYTES_MAX} bytes"))
            }
            MemberWish::Remove { node: NodeId(0) } => ("id", "a node id is required".into()),
            MemberWish::Remove { node } if *node > self.consensus.members().highest => (
                "id",
                format!(
                    "node {node} has never been a member; `dtask cluster status` lists the \
                     members"
                ),
            ),
            MemberWish::Seats { count } if !(1..=SEATS_MAX).contains(count) => {
                ("seats", format!("must be from 1 to {SEATS_MAX}; an odd number is recommended"))
            }
            MemberWish::Join { .. } | MemberWish::Remove { .. } | MemberWish::Seats { .. } => {
                return None;
            }
        };
        Some(Rejection::Invalid { field: field.into(), detail: detail.into() })
    }

    /// Proposes the next membership step if one is needed, and returns whether it did.
    pub(super) fn plan_members(&mut self, now: Now, out: &mut Outbox<Effect>) -> bool {
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.is_awake()) else {
            return false;
        };
        let table = self.consensus.members();
        let (changes, confirmed) = (table.changes, table.is_confirmed());
        if self.wishes.told.replace(changes) != Some(changes) {
            leader.roster.know_members(table.ids().collect(), &self.state);
        }
        if self.wishes.is_under_way(self.state.applied_index()) {
            return false;
        }
        // P13.3: the `Confirm` entry reaches only nodes that know the earlier steps are committed.
        let change = if confirmed { self.next_change(now, out) } else { Some(Amendment::Confirm) };
        let Some(change) = change else { return false };
        let step = self.consensus.propose_step(Step { on: changes, change });
        self.wishes.under_way = step.ok().map(|(_, index)| index);
        step.is_ok()
    }

    /// Replies to the satisfied requests. Returns the next step for the oldest other request, or
    /// else a promotion to a free seat.
    fn next_change(&mut self, now: Now, out: &mut Outbox<Effect>) -> Option<Amendment> {
        let (mut open, mut change) = (core::mem::take(&mut self.wishes.open), None);
        open.retain(|(ticket, wish, since)| {
            let answer = self.wrong(wish).map(Reply::Rejected).or_else(|| self.fulfilled(wish));
            let reply = match answer {
                Some(reply) => reply,
                None if change.is_some() => return true,
                None => match self.judge(now, wish, *since, out) {
                    Next::Refuse(why) => Reply::Rejected(why),
                    Next::Wait => return true,
                    Next::Propose(next) => {
                        change = Some(next);
                        return true;
                    }
                },
            };
            out.push(Effect::Answer { ticket: *ticket, reply });
            false
        });
        self.wishes.open = open;
        change.or_else(|| self.promotion(now))
    }

    fn fulfilled(&mut self, wish: &MemberWish) -> Option<Reply> {
        let table = self.consensus.members();
        match wish {
            MemberWish::Join { incarnation, member, .. } => {
                let id = table.nodes.iter().find(|place| place.incarnation == *incarnation)?.id;
                // The reply waits until the address is replicated, because the next leader needs
                // it.
                if self.state.member(id) == Some(&**member) {
                    self.wishes.placed.remove(incarnation);
                    return self.place_of(*incarnation);
                }
                if self.wishes.placed.insert(*incarnation)
                    && let Some(leader) = &mut self.leader
                {
                    leader.roster.announced(id, (**member).clone());
                }
                None
            }
            MemberWish::Remove { node } if table.has(*node) => None,
            MemberWish::Seats { count } if *count != table.seats => None,
            MemberWish::Remove { .. } | MemberWish::Seats { .. } => {
                let (index, changes) = (self.state.applied_index(), self.state.changes());
                Some(Reply::Applied { index, changes })
            }
        }
    }

    /// The `Joined` reply for the member with this incarnation. A node may ask again, because it
    /// can stop between receiving the reply and writing it to disk.
    pub(super) fn place_of(&self, incarnation: Incarnation) -> Option<Reply> {
        let table = self.consensus.members();
        let id = table.nodes.iter().find(|place| place.incarnation == incarnation)?.id;
        let nodes = table.ids().filter(|other| *other != id);
        let nodes = nodes.filter_map(|id| Some((id, self.address(id)?))).collect();
        let founders = self.consensus.formed_by()?.to_vec();
        let cluster = self.consensus.cluster_id()?;
        Some(Reply::Joined(Box::new(Joined { id, cluster, founders, nodes })))
    }

    fn judge(
        &mut self,
        now: Now,
        wish: &MemberWish,
        since: Since,
        out: &mut Outbox<Effect>,
    ) -> Next {
        let table = self.consensus.members();
        match wish {
            MemberWish::Join { incarnation, .. }
                if table.nodes.iter().any(|place| place.incarnation == *incarnation) =>
            {
                Next::Wait
            }
            MemberWish::Join { was, .. } if table.has(*was) => {
                let detail = other_disk(*was).into();
                Next::Refuse(Rejection::Invalid { field: "id".into(), detail })
            }
            MemberWish::Join { incarnation, member, .. } => {
                // P13.5: the node replaces a dead learner that had the same address.
                let is_former = |id: &NodeId| {
                    !self.fitness.vitals().is_alive(now, *id)
                        && self.state.addresses(*id).is_some_and(|(grpc, _)| *grpc == *member.grpc)
                };
                match table.learners().find(is_former) {
                    Some(former) => Next::Propose(Amendment::Remove(former)),
                    None if table.nodes.len() >= NODES_MAX => Next::Refuse(Rejection::Full {
                        what: format!(
                            "the cluster already has the maximum of {NODES_MAX} members; `dtask \
                             cluster doctor` lists unreachable nodes that you can remove"
                        )
                        .into(),
                        retry_after_ms: 10_000,
                    }),
                    None => Next::Propose(Amendment::Admit(*incarnation)),
                }
            }
            MemberWish::Seats { count } => Next::Propose(Amendment::Seats(*count)),
            MemberWish::Remove { node } => match self.at_risk_without(now, *node, since) {
                Some(_) if now.mono.since(since.at) < ANSWERS_MAX => Next::Wait,
                Some(detail) => Next::Refuse(Rejection::QuorumAtRisk { detail }),
                // P13.2: a leader that removed itself would be gone before the others knew.
                None if *node == self.config.id => {
                    let ok =
                        self.fitness.try_transfer(now, Unfit::Leaves, &mut self.consensus, out);
                    if ok { Next::Wait } else { Next::Refuse(nobody_fit()) }
                }
                None => Next::Propose(Amendment::Remove(*node)),
            },
        }
    }

    /// Why removing this voter would lose the quorum. A voter counts as alive only if it has
    /// responded since the request and stored the entries up to it. Recent contact is not enough:
    /// the voter may have just died, be unable to receive, or have a hung disk.
    fn at_risk_without(&self, now: Now, node: NodeId, since: Since) -> Option<Box<str>> {
        if !is_voter(&self.consensus, node) {
            return None;
        }
        let rest: Vec<NodeId> =
            self.consensus.members().voters().filter(|id| *id != node).collect();
        let progress = self.consensus.progress();
        let answers = |id| {
            self.fitness.vitals().has_answered(id, since.at)
                && self.fitness.vitals().is_alive(now, id)
        };
        let alive = |&id: &NodeId| {
            if id == self.config.id {
                return self.consensus.durable_index() >= since.agreed;
            }
            answers(id)
                && progress.iter().any(|peer| peer.id == id && peer.match_index >= since.agreed)
        };
        let (living, dead): (Vec<NodeId>, Vec<NodeId>) = rest.iter().partition(|id| alive(id));
        if rest.is_empty() {
            return Some(
                "cannot remove the only voter; add another node and make it a voter with `dtask \
                 cluster seats` first"
                    .into(),
            );
        }
        (living.len() < quorum(rest.len())).then(|| {
            let dead: Vec<_> = dead.iter().map(|id| format!("{id}")).collect();
            format!(
                "removing node {node} would leave only {} of {} voters up, which is not a quorum; \
                 first restart or remove node {}",
                living.len(),
                rest.len(),
                dead.join(", ")
            )
            .into()
        })
    }

    /// P13.5: promotes a caught-up learner to a free seat. A promotion that raises the quorum size
    /// waits until a second learner is ready, unless it fills the last seat.
    fn promotion(&mut self, now: Now) -> Option<Amendment> {
        let table = self.consensus.members();
        let (voters, seats) = (table.voters().count(), table.seats as usize);
        if voters >= seats || voters == table.nodes.len() {
            self.wishes.steady.clear();
            return None;
        }
        let last = self.consensus.last_index();
        let progress = self.consensus.progress();
        let keeps_up = |id: &NodeId| {
            let knows = |level| self.state.member(*id).is_some_and(|it| it.levels.know(level));
            // In a short log, a learner without any entry would otherwise count as caught up.
            let near = |at: u64| at > 0 && at + BEHIND_MAX >= last;
            progress.iter().any(|peer| peer.id == *id && !peer.snapshot && near(peer.match_index))
                && self.fitness.vitals().is_alive(now, *id)
                && !self.fitness.marks().differs(*id)
                && knows(self.state.level())
        };
        let ready: Vec<NodeId> = table.learners().filter(keeps_up).collect();
        let steady = &mut self.wishes.steady;
        steady.retain(|id, _| ready.contains(id));
        for id in ready {
            steady.entry(id).or_insert((now.mono, last));
        }
        let has = |id: NodeId, goal: u64| {
            progress.iter().any(|peer| peer.id == id && peer.match_index >= goal)
        };
        let mut steady = steady
            .iter()
            .filter(|(id, (since, goal))| now.mono.since(*since) >= STEADY && has(**id, *goal));
        let first = *steady.next()?.0;
        let rises = quorum(voters + 1) > quorum(voters) && voters + 1 < seats;
        (!rises || steady.next().is_some()).then_some(Amendment::Promote(first))
    }

    pub(super) fn hand_over(
        &mut self,
        now: Now,
        ticket: Ticket,
        to: Option<NodeId>,
        out: &mut Outbox<Effect>,
    ) {
        if to == Some(self.config.id) {
            return self.transferred(ticket, out);
        }
        let chosen = match to {
            Some(id) if !is_voter(&self.consensus, id) => Err(Rejection::Invalid {
                field: "id".into(),
                detail: format!("node {id} is not a voter, so it cannot become leader").into(),
            }),
            Some(id) => {
                Ok(self.fitness.is_fit(now, id, Unfit::Clock, &self.consensus).then_some(id))
            }
            None => Ok(self.fitness.successor(now, Unfit::Clock, &self.consensus)),
        };
        let refused = match chosen {
            Ok(Some(to)) if self.consensus.transfer_leader(Some(to)) => {
                let next = (ticket, now.mono + TRANSFER_MAX);
                if let Some((former, _)) = self.wishes.transfer.replace(next) {
                    let reason = "a later leadership transfer request replaced this one".into();
                    out.push(Effect::reject(former, Rejection::Unavailable { reason }));
                }
                return;
            }
            Ok(_) => nobody_fit(),
            Err(refused) => refused,
        };
        out.push(Effect::reject(ticket, refused));
    }

    /// Replies to the pending transfer request once another node leads, or when it times out.
    pub(super) fn end_transfer(&mut self, now: Now, out: &mut Outbox<Effect>) {
        let Some((ticket, until)) = self.wishes.transfer else { return };
        if self.leader_elsewhere().is_some() {
            self.wishes.transfer = None;
            self.transferred(ticket, out);
        } else if now.mono >= until {
            self.wishes.transfer = None;
            let reason = "the leadership transfer timed out; try again".into();
            out.push(Effect::reject(ticket, Rejection::Unavailable { reason }));
        }
    }

    fn transferred(&self, ticket: Ticket, out: &mut Outbox<Effect>) {
        let (index, changes) = (self.state.applied_index(), self.state.changes());
        out.push(Effect::Answer { ticket, reply: Reply::Applied { index, changes } });
    }
}
