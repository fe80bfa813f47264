//! A node replies to each membership request and leadership transfer truly (S67) and as soon as it
//! can (L15), and changes the membership only with a cause (S23, P13).

use std::collections::BTreeMap;

use dtask_core::api::{MembershipRequest as Change, Rejection, Reply, Request};
use dtask_core::consensus::{ConfChangeEntry, MembershipChange as Step, RaftRole};
use dtask_core::effect::Effect;
use dtask_core::id::{NodeId, Ticket};
use dtask_core::limits::ADDRESS_BYTES_MAX;
use dtask_core::node::{Input, Node};
use dtask_core::time::{Instant, Now};

use super::leadership::Leadership;
use super::peers::Peers;
use super::{NodeTurn, millis};
use crate::check::{Verdict, hold};

#[derive(Debug)]
struct Pending {
    request: Request,
    at: Instant,
    /// The first uncommitted index and the first unused one when it arrived.
    indexes: [u64; 2],
    /// When a transfer arrived, a voter that it allows was fit to lead.
    has_successor: bool,
    is_replaced: bool,
    /// The turns in which nothing kept the leader from working on it.
    idle_turns: u32,
}

#[derive(Debug, Default)]
pub(super) struct Members {
    pending: BTreeMap<Ticket, Pending>,
    /// The index of the latest step that this leader has proposed.
    proposed: u64,
    /// When each learner first had entries and recent vitals under this leader.
    learners: BTreeMap<NodeId, Instant>,
}

impl Members {
    pub(super) fn on_input(&mut self, node: &Node, now: Now, input: &Input, peers: &Peers) {
        let (ticket, request) = match input {
            Input::Request { ticket, request, .. } => (*ticket, request),
            Input::Abandon { ticket } => return drop(self.pending.remove(ticket)),
            _ => return,
        };
        let has_successor = match request {
            Request::Members(_) => false,
            Request::Transfer { to } => {
                self.pending.values_mut().for_each(|earlier| earlier.is_replaced = true);
                peers.successors(node, now).any(|it| to.is_none_or(|to| to == it.id))
            }
            _ => return,
        };
        let (request, raft, at) = (request.clone(), node.consensus(), now.mono);
        let indexes = [raft.commit_index() + 1, raft.last_index() + 1];
        let new =
            Pending { request, at, indexes, has_successor, is_replaced: false, idle_turns: 0 };
        self.pending.insert(ticket, new);
    }

    pub(super) fn check_turn(
        &mut self,
        turn: &NodeTurn<'_>,
        peers: &Peers,
        leadership: &Leadership,
    ) -> Verdict {
        self.s23_steps_have_a_cause(turn, peers)?;
        for effect in turn.effects {
            if let Effect::Reply { ticket, reply } = effect
                && let Some(pending) = self.pending.remove(ticket)
            {
                let is_true = match reply {
                    Reply::Rejected(_) if leadership.is_stopping || !turn.world.agrees => true,
                    _ => self.is_true(turn, peers, &pending, reply),
                };
                hold!("S67", is_true, "{pending:?} gets {reply:?} at {:?}", turn.now.mono);
            }
        }
        let (raft, own) = (turn.node.consensus(), turn.config.id);
        let members = raft.members();
        let is_idle = turn.leads()
            && turn.node.state().applied_index() == raft.last_index()
            && !leadership.may_be_transferring(turn);
        hold!("L16", members.is_confirmed() || !is_idle, "{members:?} stays unconfirmed");
        let mut transfers = 0;
        for pending in self.pending.values_mut() {
            let is_recent = turn.now.mono.since(pending.at) < millis(3_000);
            pending.idle_turns += u32::from(is_idle);
            let may_wait = match &pending.request {
                Request::Transfer { .. } => {
                    transfers += 1;
                    let is_open = turn.role.leader.is_none_or(|leader| leader == own);
                    pending.has_successor && is_open && is_recent && transfers == 1
                }
                _ if turn.role.role != RaftRole::Leader => false,
                _ if !is_idle => true,
                Request::Members(Change::Remove { node }) => {
                    is_recent && !keeps_quorum(turn, peers, *node, pending.at, pending.indexes[1])
                        || *node == own && leadership.is_pausing(turn)
                }
                // The address of a new learner is proposed in the turn after its admission.
                Request::Members(Change::Join { .. }) => pending.idle_turns <= 2,
                _ => false,
            };
            hold!("L15", may_wait, "node {own} leaves {pending:?} waiting in {members:?}");
        }
        if !turn.node.is_leading() {
            self.proposed = 0;
            self.learners.clear();
        }
        Ok(())
    }

    fn s23_steps_have_a_cause(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        let (members, state, now) = (turn.node.consensus().members(), turn.node.state(), turn.now);
        let is_alive = |id| peers.known.get(&id).is_some_and(|it| it.is_alive(now));
        for id in members.learners().filter(|id| turn.node.is_leading() && is_alive(*id)) {
            if peers.known[&id].acknowledged > (turn.role.term, 0) {
                self.learners.entry(id).or_insert(now.mono);
            }
        }
        for entry in turn.proposals().filter(|entry| entry.conf_change) {
            self.proposed = entry.index;
            let step = ConfChangeEntry::decode(&entry.data).map(|step| step.change);
            let is_steady = |id: NodeId| {
                self.learners.get(&id).is_some_and(|since| now.mono.since(*since) >= millis(5_000))
                    && state.member(id).is_some_and(|it| it.levels.supports(state.level()))
                    && is_alive(id)
            };
            let is_asked = |it: &Pending| match &it.request {
                Request::Members(Change::Seats { count }) => step == Some(Step::SetSeats(*count)),
                Request::Members(Change::Remove { node }) if *node != turn.config.id => {
                    step == Some(Step::Remove(*node))
                        && keeps_quorum(turn, peers, *node, it.at, it.indexes[0])
                }
                // No two of the simulator's machines have the same address, so none is replaced.
                Request::Members(Change::Join { incarnation, .. }) => {
                    step == Some(Step::AddLearner(*incarnation))
                        && members.nodes.iter().all(|it| it.incarnation != *incarnation)
                }
                _ => false,
            };
            let (voters, seats) = (members.voters().count(), members.seats as usize);
            let has_cause = match step {
                Some(Step::Confirm) => !members.is_confirmed(),
                _ if !members.is_confirmed() => false,
                // A vote that raises the quorum needs a second learner, unless it is the last one.
                Some(Step::Promote(id)) => {
                    let is_alone = members.learners().filter(|id| is_steady(*id)).count() < 2;
                    let is_harmful = is_alone && voters % 2 == 1 && voters + 1 < seats;
                    is_steady(id) && voters < seats && !is_harmful
                }
                _ => self.pending.values().any(|it| is_valid(turn, &it.request) && is_asked(it)),
            };
            hold!("S23", has_cause, "{step:?} is proposed in {members:?} for {:?}", self.pending);
        }
        Ok(())
    }

    fn is_true(&self, turn: &NodeTurn<'_>, peers: &Peers, asked: &Pending, reply: &Reply) -> bool {
        let (members, own) = (turn.node.consensus().members(), turn.config.id);
        let (request, state) = (&asked.request, turn.node.state());
        let is_late = turn.now.mono.since(asked.at) >= millis(3_000);
        let why = match (request, reply) {
            (_, Reply::Rejected(why)) => why,
            (Request::Transfer { to }, _) => {
                return *to == Some(own) || turn.role.leader.is_some_and(|id| id != own);
            }
            (Request::Members(Change::Join { incarnation, .. }), Reply::Joined(joined)) => {
                let place = members.get(joined.id).or(turn.before.members.get(joined.id));
                return place.is_some_and(|it| it.incarnation == *incarnation)
                    && joined.nodes.iter().all(|(id, _)| *id != joined.id)
                    && (state.member(joined.id).is_some() || !turn.leads());
            }
            (Request::Members(Change::Remove { node }), _) => {
                return is_valid(turn, request) && !members.contains(*node);
            }
            (Request::Members(Change::Seats { count }), _) => return members.seats == *count,
            _ => return false,
        };
        match (why, request) {
            (Rejection::Invalid { .. }, _) => !is_valid(turn, request),
            (Rejection::Unavailable { .. }, Request::Transfer { .. }) => {
                !asked.has_successor || asked.is_replaced || is_late
            }
            (Rejection::Unavailable { .. }, Request::Members(Change::Remove { node })) => {
                *node == own && peers.successors(turn.node, turn.now).next().is_none()
            }
            (Rejection::QuorumAtRisk { .. }, Request::Members(Change::Remove { node })) => {
                is_late && !keeps_quorum(turn, peers, *node, asked.at, asked.indexes[1])
            }
            // This denies any effect, although a step in flight may still commit.
            (Rejection::NoLeader, Request::Members(_)) if self.proposed > state.applied_index() => {
                false
            }
            (Rejection::NoLeader | Rejection::NotLeader { .. }, _) => !turn.leads(),
            (Rejection::OutcomeUnknown, _) => turn.before.is_leading && !turn.leads(),
            _ => false,
        }
    }
}

fn is_valid(turn: &NodeTurn<'_>, request: &Request) -> bool {
    let members = turn.node.consensus().members();
    match request {
        Request::Members(Change::Remove { node }) => (1..=members.highest.0).contains(&node.0),
        Request::Members(Change::Seats { count }) => (1..=7).contains(count),
        Request::Members(Change::Join { member, previous_id, .. }) => {
            member.levels.supports(turn.node.state().level())
                && member.grpc.len() <= ADDRESS_BYTES_MAX
                && !members.contains(*previous_id)
        }
        Request::Transfer { to: Some(to) } => turn.before.members.voters().any(|id| id == *to),
        _ => true,
    }
}

/// P13.2: whether `node` has no vote, or a majority of the other voters has responded since `at`
/// and has the entry at `index`.
fn keeps_quorum(turn: &NodeTurn<'_>, peers: &Peers, node: NodeId, at: Instant, index: u64) -> bool {
    let raft = turn.node.consensus();
    let has_responded = |id: &NodeId| match peers.known.get(id) {
        _ if *id == turn.config.id => raft.durable_index() >= index,
        Some(peer) => {
            peer.echoed >= Some(at)
                && peer.is_alive(turn.now)
                && peer.acknowledged >= (turn.role.term, index)
        }
        None => false,
    };
    let rest = || raft.members().voters().filter(|id| *id != node);
    raft.members().learners().any(|id| id == node)
        || 2 * rest().filter(has_responded).count() > rest().count()
}
