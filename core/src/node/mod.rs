//! A scheduler node: the state machine that connects Raft, the replicated state and the leader.
//!
//! Inputs are collected during a turn (one event-loop iteration). At `Input::Flush` the node plans,
//! proposes, drains Raft, applies committed entries and replies (P1.2).

mod announcer;
mod backup;
mod clocks;
pub mod config;
mod digests;
mod disk;
mod fitness;
mod health;
mod history_votes;
mod input;
mod lag;
mod members;
mod pushes;
mod query;
mod reads;
mod requests;
mod samples;
mod snapshots;
mod start;
#[cfg(test)]
mod tests;
mod turn;
mod upcoming;
mod vitals;
mod waits;

use alloc::boxed::Box;
use alloc::string::String;

use announcer::Announcer;
use fitness::Fitness;
use lag::Lag;
use members::MembershipRequests;
use pushes::Pushes;
use reads::{PendingRead, Reads};
use snapshots::Snapshots;
use waits::Waits;

use crate::api::{RecentFailures, Rejection};
use crate::consensus::{Consensus, RoleState, Turn};
use crate::effect::{Effect, HaltCause, UnfitReason};
use crate::frame::{LeaderFrame, WorkerFrame};
use crate::id::{NodeId, SessionId, Ticket};
use crate::leader::dispatch::observer::DispatchObserver;
use crate::leader::{HistoryCursor, Leader, Unconfirmed};
use crate::machine::{Deadline, Machine, Outbox, WakeTime};
use crate::seeded_bugs::Bug;
use crate::state::{Changes, State};
use crate::time::Now;

pub use backup::Backup;
pub use config::{Addresses, NodeConfig};
pub use input::{EPOCH_UNKNOWN, Input};
pub use start::index_key;

/// A scheduler node, as a sans-IO state machine that turns each [`Input`] into [`Effect`]s.
pub struct Node {
    config: NodeConfig,
    lifecycle: Lifecycle,
    consensus: Consensus,
    state: State,
    /// Exists only while this node is the leader.
    leader: Option<Box<Leader>>,
    /// The latest Raft role that the node has acted on.
    role: RoleState,
    fitness: Fitness,
    announcer: Announcer,
    snapshots: Snapshots,
    reads: Reads,
    waits: Waits,
    pushes: Pushes,
    membership_requests: MembershipRequests,
    failures: RecentFailures,
    sampler: samples::Sampler,
    lag: Lag,
    /// It outlasts a leadership, so that an election grants no further headroom.
    memory: crate::leader::MemoryBudget,
    now: Now,
    // Scratch buffers, kept for their allocations.
    changes: Changes,
    turn: Turn,
}

#[derive(Debug, PartialEq, Eq)]
enum Lifecycle {
    /// Recovery failed for this reason. The first step emits it as `Effect::Halt`.
    Failed(HaltCause, String),
    Running,
    /// After `Input::Shutdown`, the node takes no new work and gives up leadership.
    Stopping,
    /// After `Effect::Halt`, the node ignores every input.
    Halted,
}

impl Machine for Node {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        match &self.lifecycle {
            Lifecycle::Halted => return,
            Lifecycle::Failed(cause, reason) => return self.halt(*cause, reason.clone(), out),
            Lifecycle::Running | Lifecycle::Stopping => {}
        }
        self.now = now;
        if let Some(leader) = &mut self.leader {
            leader.workers.on_step(now.mono);
        }
        match input {
            Input::Wake => self.consensus.wake(now),
            Input::Flush => self.flush(now, out),
            Input::Persisted { n } => {
                let max = fitness::sync_max(&self.consensus);
                self.fitness.syncs_mut().on_persisted(now.mono, n, max);
                self.consensus.persisted(now, n);
            }
            Input::Peer(mut envelope) => {
                self.fitness.take_vitals(now, &mut envelope, &mut self.consensus);
                self.consensus.step_peer(now, *envelope);
            }
            Input::PeerUnreachable { to } => self.consensus.unreachable(to),
            Input::PeerRefused { to } => self.consensus.refused(now, to),
            Input::SnapshotSent { to, delivered } => self.consensus.snapshot_sent(to, delivered),
            Input::SnapshotWritten { bytes } => self.snapshots.on_written(bytes),
            Input::SnapshotSaved { index } => self.snapshot_saved(index, out),
            Input::Request { ticket, request, by } => {
                self.on_request(now, ticket, request, by, out)
            }
            Input::Abandon { ticket } => self.abandon(ticket),
            Input::OutputConsumed { ticket, offset } => {
                if let Some(leader) = &mut self.leader {
                    leader.workers.on_output_consumed(ticket, offset);
                }
            }
            Input::Worker { session, frame } => self.on_worker_frame(now, session, frame, out),
            Input::WorkerBehind { session, behind } => {
                self.leader
                    .iter_mut()
                    .for_each(|leader| leader.workers.set_congested(session, behind));
            }
            Input::WorkerDisconnected { session } => {
                if let Some(leader) = &mut self.leader {
                    leader.workers.on_disconnect(now, session);
                }
            }
            Input::HistoryReady { epoch, through } => {
                let cursor = HistoryCursor { epoch, through };
                let leader = self.leader.as_mut();
                let confirm = leader
                    .and_then(|leader| leader.history.on_ready(now.mono, cursor, &self.state, out));
                self.confirm(now, confirm);
            }
            Input::HistoryStored { epoch, through } => {
                let cursor = HistoryCursor { epoch, through };
                let leader = self.leader.as_mut();
                let confirm = leader.and_then(|leader| {
                    leader.history.on_stored(now.mono, cursor, &self.state, out)
                });
                self.confirm(now, confirm);
            }
            Input::HistoryFailed { why } => {
                if let Some(leader) = &mut self.leader {
                    leader.history.on_failed(now.mono, why);
                }
            }
            Input::HistoryForeign { owner, epoch } => {
                if let Some(leader) = &mut self.leader {
                    leader.history.on_foreign(owner, epoch, &self.state);
                }
            }
            Input::HistorySeen { epoch } => self.fitness.set_own_history(epoch),
            Input::HistoryWanted { change } => match &mut self.leader {
                Some(leader) => leader.history.on_wanted(change),
                None => self.announcer.want_history(change, &self.state),
            },
            Input::MemoryShort { headroom } => self.memory.set(headroom, &self.state),
            Input::Shutdown => self.shutdown(),
        }
    }

    fn next_deadline(&self) -> Option<Deadline> {
        if self.is_halted() {
            return None;
        }
        let mono = |at, why| Deadline { at: WakeTime::Mono(at), why };
        let deadlines = [
            Some(mono(self.consensus.next_deadline().unwrap_or(self.now.mono), "a raft tick")),
            self.leader_deadline(),
            self.reads.next_deadline().map(|at| mono(at, "a reader's patience")),
            self.snapshots.has_work().then(|| mono(self.now.mono, "a snapshot's walk")),
        ];
        deadlines.into_iter().flatten().reduce(|a, b| a.earliest(Some(b), self.now))
    }

    fn wake() -> Input {
        Input::Wake
    }

    fn flush() -> Input {
        Input::Flush
    }
}

impl Node {
    /// Converts the leader's deadline from the corrected clock to the host's own clock.
    fn leader_deadline(&self) -> Option<Deadline> {
        let leader = self.leader.as_ref()?;
        let mut deadline = leader.next_deadline(self.fitness.corrected(self.now), &self.state)?;
        if let WakeTime::Wall(at) = &mut deadline.at {
            *at = self.fitness.uncorrected(*at);
        }
        Some(deadline)
    }

    /// The replicated state, as far as this node has applied the log.
    pub const fn state(&self) -> &State {
        &self.state
    }

    pub const fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Whether this node is the leader and serves requests (P2.4, P15.4).
    pub fn is_leading(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.is_awake())
    }

    /// Gives the current leadership an observer, unless it has one. A test host calls this before
    /// each turn.
    pub fn observe_dispatch(&mut self, new: impl FnOnce() -> Box<dyn DispatchObserver>) {
        if let Some(leader) = &mut self.leader {
            leader.observe_dispatch(new);
        }
    }

    fn abandon(&mut self, ticket: Ticket) {
        self.reads.abandon(ticket);
        self.waits.abandon(ticket);
        self.pushes.abandon(ticket);
        self.membership_requests.abandon(ticket);
        self.snapshots.abandon(ticket);
        if let Some(leader) = &mut self.leader {
            leader.workers.abandon(ticket);
        }
    }

    fn on_worker_frame(
        &mut self,
        now: Now,
        session: SessionId,
        frame: WorkerFrame,
        out: &mut Outbox<Effect>,
    ) {
        let is_open = !self.is_stopping() && !self.is_below_floor();
        match &mut self.leader {
            Some(leader) if is_open => {
                let confirm = leader.workers.on_frame(now, session, frame, &self.state, out);
                self.confirm(now, confirm);
            }
            // P3.6: a follower only redirects the worker to the leader.
            Some(_) | None => {
                out.push(Effect::ToWorker { session, frame: self.not_leader_frame() });
                out.push(Effect::CloseSession { session });
            }
        }
    }

    fn confirm(&mut self, now: Now, confirm: Option<Unconfirmed>) {
        if let Some(confirm) = confirm {
            self.reads.push(now.mono, PendingRead::Confirm(confirm));
        }
    }

    fn shutdown(&mut self) {
        self.lifecycle = Lifecycle::Stopping;
        if self.leader.is_some() {
            self.transfer_to_successor();
        }
    }

    fn transfer_to_successor(&mut self) {
        let successor = self.fitness.successor(self.now, UnfitReason::Clock, &self.consensus);
        self.consensus.transfer_leader(successor);
    }

    fn is_stopping(&self) -> bool {
        self.lifecycle == Lifecycle::Stopping
    }

    fn is_halted(&self) -> bool {
        self.lifecycle == Lifecycle::Halted
    }

    const fn has_diverged(&self) -> bool {
        self.fitness.digests().has_diverged()
    }

    fn halt(&mut self, cause: HaltCause, reason: String, out: &mut Outbox<Effect>) {
        self.lifecycle = Lifecycle::Halted;
        out.push(Effect::Halt { cause, reason });
    }

    fn not_leader(&self) -> Rejection {
        match self.serving_leader() {
            Some(_) if Bug::FollowerHidesLeader.is_on() && self.role.term > 1 => {
                Rejection::NoLeader
            }
            Some(leader) => {
                let leader = self.address(leader).map(|address| (leader, address));
                Rejection::NotLeader { leader }
            }
            None => Rejection::NoLeader,
        }
    }

    fn not_leader_frame(&self) -> LeaderFrame {
        let leader = self.serving_leader();
        LeaderFrame::NotLeader {
            leader: leader.and_then(|leader| Some((leader, self.address(leader)?))),
        }
    }

    /// P15.4: until its state has reached the floor, a node tells clients that there is no leader.
    fn is_below_floor(&self) -> bool {
        self.state.is_below_floor() && !Bug::ServesBelowFloor.is_on()
    }

    /// The leader to which clients and workers are sent.
    fn serving_leader(&self) -> Option<NodeId> {
        self.other_leader().filter(|_| !self.is_below_floor())
    }

    fn other_leader(&self) -> Option<NodeId> {
        self.role.leader.filter(|leader| *leader != self.config.id)
    }

    /// A node's gRPC address: the replicated one, or else the one from `--peer`.
    fn address(&self, node: NodeId) -> Option<Box<str>> {
        if let Some((grpc, _)) = self.state.addresses(node) {
            return Some(grpc.into());
        }
        let peer = self.config.peers.iter().find(|(id, _)| *id == node);
        peer.map(|(_, address)| address.clone())
    }
}
