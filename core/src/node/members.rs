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
use crate::api::{Joined, MembershipRequest, Rejection, Reply};
use crate::consensus::{ConfChangeEntry, MembershipChange, incarnation_mismatch_message, quorum};
use crate::effect::{Effect, UnfitReason};
use crate::id::{Incarnation, NodeId, Ticket};
use crate::limits::{ADDRESS_BYTES_MAX, NODES_MAX, SEATS_MAX};
use crate::machine::Outbox;
use crate::member::release;
use crate::seeded_bugs::Bug;
use crate::time::{Instant, Now};

/// The most membership requests that may be pending at once.
const PENDING_MAX: usize = 64;
/// A learner counts as caught up while it lacks at most this many entries.
const BEHIND_MAX: u64 = 1_000;
/// A learner may be promoted after it has been caught up for this long.
const CAUGHT_UP_FOR: Duration = Duration::from_secs(5);
/// How long the remaining voters have to prove that they are alive before a voter is removed.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a requested leadership transfer may take.
const TRANSFER_MAX: Duration = Duration::from_secs(3);

/// The pending membership requests and leadership transfer, and the leader's progress on them.
#[derive(Debug, Default)]
pub(super) struct MembershipRequests {
    pending: Vec<(Ticket, MembershipRequest, RequestStart)>,
    proposed_index: Option<u64>,
    /// The joining nodes whose addresses this leader has proposed. A node that is removed and joins
    /// again keeps its incarnation, but gets a new id.
    announced: BTreeSet<NodeId>,
    /// The membership's change count when the leader's roster was last updated.
    roster_version: Option<u64>,
    /// For each caught-up learner: when it caught up, and the last log index at that time.
    caught_up: BTreeMap<NodeId, (Instant, u64)>,
    /// The client that waits for a leadership transfer, and its deadline.
    transfer: Option<(Ticket, Instant)>,
}

/// When a request arrived, and the log index that voters must reach to count as alive for it.
#[derive(Clone, Copy, Debug)]
struct RequestStart {
    at: Instant,
    index: u64,
}

enum MembershipAction {
    Propose(MembershipChange),
    Refuse(Rejection),
    Wait,
}

impl MembershipRequests {
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        self.pending.retain(|(open, ..)| *open != ticket);
        self.transfer.take_if(|(open, _)| *open == ticket);
    }

    /// Whether a proposed step is not applied yet, so that it may still commit.
    pub(super) fn has_step_in_flight(&self, applied: u64) -> bool {
        self.proposed_index.is_some_and(|index| index > applied)
    }

    /// Drops the pending membership requests and returns their tickets. A pending transfer stays.
    pub(super) fn step_down(&mut self) -> Vec<Ticket> {
        let transfer = self.transfer.take();
        let open = core::mem::take(self).pending;
        self.transfer = transfer;
        open.into_iter().map(|(ticket, ..)| ticket).collect()
    }
}

fn no_successor() -> Rejection {
    let reason =
        "no eligible node can take over leadership; it must be up, caught up with the log, and \
         have a correct clock"
            .into();
    Rejection::Unavailable { reason }
}

impl Node {
    pub(super) fn request_membership_change(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: MembershipRequest,
        out: &mut Outbox<Effect>,
    ) {
        if self.membership_requests.pending.len() < PENDING_MAX {
            let mut since = RequestStart { at: now.mono, index: self.consensus.commit_index() };
            if matches!(request, MembershipRequest::Remove { .. }) {
                // In a quiet cluster, only a new entry exposes a node whose disk is hung.
                let probe = self.consensus.propose(Bytes::new());
                since.index = probe.map_or(since.index + 1, |(_, index)| index);
            }
            return self.membership_requests.pending.push((ticket, request, since));
        }
        let what = format!("{PENDING_MAX} membership changes are already pending; try again later");
        out.push(Effect::reject(ticket, Rejection::full(what, 1_000)));
    }

    /// Why a request is invalid, if it is. The membership must be confirmed as current.
    fn validate_membership_request(&self, request: &MembershipRequest) -> Option<Rejection> {
        let (field, detail) = match request {
            MembershipRequest::Join { member, .. }
                if !member.levels.supports(self.state.level()) =>
            {
                let (level, known) = (self.state.level(), member.levels);
                let release = release(level);
                let detail = format!(
                    "the cluster is at feature level {level}, but the joining node supports \
                     {known}; run version {release} on it"
                );
                ("levels", detail)
            }
            MembershipRequest::Join { member, .. }
                if member.grpc.len().max(member.http.len()) > ADDRESS_BYTES_MAX =>
            {
                ("grpc", format!("the address is longer than {ADDRESS_BYTES_MAX} bytes"))
            }
            MembershipRequest::Join { .. } if self.config.has_default_history => (
                "history",
                format!(
                    "node {} runs without --history, so its history is in a file that other nodes \
                     do not read; restart it with the --history that all nodes will use",
                    self.config.id
                ),
            ),
            MembershipRequest::Remove { node: NodeId(0) } => ("id", "a node id is required".into()),
            MembershipRequest::Remove { node } if *node > self.consensus.members().highest => (
                "id",
                format!(
                    "node {node} has never been a member; `dtask cluster status` lists the \
                     members"
                ),
            ),
            MembershipRequest::Seats { count } if !(1..=SEATS_MAX).contains(count) => {
                ("seats", format!("must be from 1 to {SEATS_MAX}; an odd number is recommended"))
            }
            MembershipRequest::Join { .. }
            | MembershipRequest::Remove { .. }
            | MembershipRequest::Seats { .. } => {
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
        let membership = self.consensus.members();
        let (changes, confirmed) = (membership.changes, membership.is_confirmed());
        let confirmed = confirmed || Bug::RemovalAckedUnconfirmed.is_on();
        if self.membership_requests.roster_version.replace(changes) != Some(changes) {
            leader.roster.set_members(membership.ids().collect(), &self.state);
        }
        if self.membership_requests.has_step_in_flight(self.state.applied_index()) {
            return false;
        }
        // P13.3: the `Confirm` entry reaches only nodes that know the earlier steps are committed.
        let change =
            if confirmed { self.next_change(now, out) } else { Some(MembershipChange::Confirm) };
        let Some(change) = change else { return false };
        let step =
            self.consensus.propose_conf_change(ConfChangeEntry { base_version: changes, change });
        self.membership_requests.proposed_index = step.ok().map(|(_, index)| index);
        step.is_ok()
    }

    /// Replies to the satisfied requests. Returns the next step for the oldest other request, or
    /// else a promotion to a free seat.
    fn next_change(&mut self, now: Now, out: &mut Outbox<Effect>) -> Option<MembershipChange> {
        let (mut open, mut change) = (core::mem::take(&mut self.membership_requests.pending), None);
        open.retain(|(ticket, request, since)| {
            let answer = self
                .validate_membership_request(request)
                .map(Reply::Rejected)
                .or_else(|| self.reply_if_satisfied(request));
            let reply = match answer {
                Some(reply) => reply,
                None if change.is_some() => return true,
                None => match self.next_membership_action(now, request, *since, out) {
                    MembershipAction::Refuse(why) => Reply::Rejected(why),
                    MembershipAction::Wait => return true,
                    MembershipAction::Propose(next) => {
                        change = Some(next);
                        return true;
                    }
                },
            };
            out.push(Effect::Reply { ticket: *ticket, reply });
            false
        });
        self.membership_requests.pending = open;
        change.or_else(|| self.promotion(now))
    }

    fn reply_if_satisfied(&mut self, request: &MembershipRequest) -> Option<Reply> {
        let membership = self.consensus.members();
        match request {
            MembershipRequest::Join { incarnation, member, .. } => {
                let id =
                    membership.nodes.iter().find(|place| place.incarnation == *incarnation)?.id;
                // The reply waits until the address is replicated, since the next leader needs it.
                if self.state.member(id) == Some(&**member) {
                    self.membership_requests.announced.remove(&id);
                    return self.joined_reply(*incarnation);
                }
                if self.membership_requests.announced.insert(id)
                    && let Some(leader) = &mut self.leader
                {
                    leader.roster.on_announcement(id, (**member).clone());
                }
                None
            }
            MembershipRequest::Remove { node } if membership.contains(*node) => None,
            MembershipRequest::Seats { count } if *count != membership.seats => None,
            MembershipRequest::Remove { .. } | MembershipRequest::Seats { .. } => {
                let (index, changes) = (self.state.applied_index(), self.state.changes());
                Some(Reply::Applied { index, changes })
            }
        }
    }

    /// The `Joined` reply for the member with this incarnation. A node may ask again, because it
    /// can stop between receiving the reply and writing it to disk.
    pub(super) fn joined_reply(&self, incarnation: Incarnation) -> Option<Reply> {
        let membership = self.consensus.members();
        let place = membership.nodes.iter().find(|place| place.incarnation == incarnation)?;
        // P13.5: a later leader could not reach a learner whose address is not in the log.
        let id = Some(place.id).filter(|id| place.votes || self.state.member(*id).is_some())?;
        let nodes = membership.ids().filter(|other| *other != id);
        let nodes = nodes.filter_map(|id| Some((id, self.address(id)?))).collect();
        let founders = self.consensus.founders()?.to_vec();
        let cluster = self.consensus.cluster_id()?;
        Some(Reply::Joined(Box::new(Joined { id, cluster, founders, nodes })))
    }

    fn next_membership_action(
        &mut self,
        now: Now,
        request: &MembershipRequest,
        since: RequestStart,
        out: &mut Outbox<Effect>,
    ) -> MembershipAction {
        let membership = self.consensus.members();
        match request {
            MembershipRequest::Join { incarnation, .. }
                if membership.nodes.iter().any(|place| place.incarnation == *incarnation) =>
            {
                MembershipAction::Wait
            }
            MembershipRequest::Join { previous_id, .. } if membership.contains(*previous_id) => {
                let detail = incarnation_mismatch_message(*previous_id).into();
                MembershipAction::Refuse(Rejection::Invalid { field: "id".into(), detail })
            }
            MembershipRequest::Join { incarnation, member, .. } => {
                // P13.5: the node replaces a dead learner that had the same address.
                let is_former = |id: &NodeId| {
                    !self.fitness.vitals().is_alive(now, *id)
                        && self.state.addresses(*id).is_some_and(|(grpc, _)| *grpc == *member.grpc)
                };
                match membership.learners().find(is_former) {
                    Some(former) => MembershipAction::Propose(MembershipChange::Remove(former)),
                    None if membership.nodes.len() >= NODES_MAX => {
                        let what = format!(
                            "the cluster already has the maximum of {NODES_MAX} members; `dtask \
                             cluster doctor` lists unreachable nodes that you can remove"
                        );
                        MembershipAction::Refuse(Rejection::full(what, 10_000))
                    }
                    None => MembershipAction::Propose(MembershipChange::AddLearner(*incarnation)),
                }
            }
            MembershipRequest::Seats { count } => {
                MembershipAction::Propose(MembershipChange::SetSeats(*count))
            }
            MembershipRequest::Remove { node } => match self.at_risk_without(now, *node, since) {
                Some(_) if now.mono.since(since.at) < LIVENESS_TIMEOUT => MembershipAction::Wait,
                Some(detail) => MembershipAction::Refuse(Rejection::QuorumAtRisk { detail }),
                // P13.2: a leader that removed itself would be gone before the others knew.
                None if *node == self.config.id => {
                    let ok = self.fitness.try_transfer(
                        now,
                        UnfitReason::Removed,
                        &mut self.consensus,
                        out,
                    );
                    if ok {
                        MembershipAction::Wait
                    } else {
                        MembershipAction::Refuse(no_successor())
                    }
                }
                None => MembershipAction::Propose(MembershipChange::Remove(*node)),
            },
        }
    }

    /// Why removing this voter would lose the quorum. A voter counts as alive only if it has
    /// responded since the request and stored the entries up to it. Recent contact is not enough:
    /// the voter may have just died, be unable to receive, or have a hung disk.
    fn at_risk_without(&self, now: Now, node: NodeId, since: RequestStart) -> Option<Box<str>> {
        if !is_voter(&self.consensus, node) {
            return None;
        }
        let rest: Vec<NodeId> =
            self.consensus.members().voters().filter(|id| *id != node).collect();
        let progress = self.consensus.progress();
        let responded = |id| {
            self.fitness.vitals().has_echoed(id, since.at)
                && self.fitness.vitals().is_alive(now, id)
        };
        let alive = |&id: &NodeId| {
            if id == self.config.id {
                return self.consensus.durable_index() >= since.index;
            }
            responded(id)
                && progress.iter().any(|peer| peer.id == id && peer.match_index >= since.index)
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
    fn promotion(&mut self, now: Now) -> Option<MembershipChange> {
        let membership = self.consensus.members();
        let (voters, seats) = (membership.voters().count(), membership.seats as usize);
        if voters >= seats || voters == membership.nodes.len() {
            self.membership_requests.caught_up.clear();
            return None;
        }
        let last = self.consensus.last_index();
        let progress = self.consensus.progress();
        let keeps_up = |id: &NodeId| {
            let knows = |level| self.state.member(*id).is_some_and(|it| it.levels.supports(level));
            // In a short log, a learner without any entry would otherwise count as caught up.
            let near = |at: u64| at > 0 && at + BEHIND_MAX >= last;
            progress.iter().any(|peer| peer.id == *id && !peer.snapshot && near(peer.match_index))
                && self.fitness.vitals().is_alive(now, *id)
                && !self.fitness.digests().differs(*id)
                && knows(self.state.level())
        };
        let ready: Vec<NodeId> = membership.learners().filter(keeps_up).collect();
        let steady = &mut self.membership_requests.caught_up;
        steady.retain(|id, _| ready.contains(id));
        for id in ready {
            steady.entry(id).or_insert((now.mono, last));
        }
        let has = |id: NodeId, goal: u64| {
            progress.iter().any(|peer| peer.id == id && peer.match_index >= goal)
        };
        let mut steady = steady.iter().filter(|(id, (since, goal))| {
            now.mono.since(*since) >= CAUGHT_UP_FOR && has(**id, *goal)
        });
        let first = *steady.next()?.0;
        let rises = quorum(voters + 1) > quorum(voters) && voters + 1 < seats;
        (!rises || steady.next().is_some()).then_some(MembershipChange::Promote(first))
    }

    pub(super) fn start_transfer(
        &mut self,
        now: Now,
        ticket: Ticket,
        to: Option<NodeId>,
        out: &mut Outbox<Effect>,
    ) {
        if to == Some(self.config.id) {
            return self.reply_transferred(ticket, out);
        }
        let chosen = match to {
            Some(id) if !is_voter(&self.consensus, id) => Err(Rejection::Invalid {
                field: "id".into(),
                detail: format!("node {id} is not a voter, so it cannot become leader").into(),
            }),
            Some(id) => {
                Ok(self.fitness.is_fit(now, id, UnfitReason::Clock, &self.consensus).then_some(id))
            }
            None => Ok(self.fitness.successor(now, UnfitReason::Clock, &self.consensus)),
        };
        let refused = match chosen {
            Ok(Some(to)) if self.consensus.transfer_leader(Some(to)) => {
                let next = (ticket, now.mono + TRANSFER_MAX);
                if let Some((former, _)) = self.membership_requests.transfer.replace(next) {
                    let reason = "a later leadership transfer request replaced this one".into();
                    out.push(Effect::reject(former, Rejection::Unavailable { reason }));
                }
                return;
            }
            Ok(_) => no_successor(),
            Err(refused) => refused,
        };
        out.push(Effect::reject(ticket, refused));
    }

    /// Replies to the pending transfer request once another node leads, or when it times out.
    pub(super) fn poll_transfer(&mut self, now: Now, out: &mut Outbox<Effect>) {
        let Some((ticket, until)) = self.membership_requests.transfer else { return };
        if self.other_leader().is_some() {
            self.membership_requests.transfer = None;
            self.reply_transferred(ticket, out);
        } else if now.mono >= until {
            self.membership_requests.transfer = None;
            let reason = "the leadership transfer timed out; try again".into();
            out.push(Effect::reject(ticket, Rejection::Unavailable { reason }));
        }
    }

    fn reply_transferred(&self, ticket: Ticket, out: &mut Outbox<Effect>) {
        let (index, changes) = (self.state.applied_index(), self.state.changes());
        out.push(Effect::Reply { ticket, reply: Reply::Applied { index, changes } });
    }
}
