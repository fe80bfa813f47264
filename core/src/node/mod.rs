//! A scheduler node: the state machine that connects Raft, the replicated state and the leader.
//!
//! Inputs are collected during a turn (one event-loop iteration). At `Input::Flush` the node plans,
//! proposes, drains Raft, applies committed entries and replies (P1.2).

mod announcer;
mod answers;
mod backup;
mod clocks;
pub mod config;
mod disk;
mod fitness;
mod health;
mod input;
mod lag;
mod marks;
mod members;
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
use members::Wishes;
use reads::{Question, Reads};
use snapshots::Snapshots;
use waits::Waits;

use crate::ask::{RecentFailures, Rejection};
use crate::consensus::{Consensus, RoleChange, Turn};
use crate::effect::{Effect, Unfit};
use crate::frame::{LeaderFrame, WorkerFrame};
use crate::id::{NodeId, SessionId, Ticket};
use crate::leader::{Confirm, HistoryCursor, Leader};
use crate::machine::{Deadline, Machine, Outbox, When};
use crate::state::{Changes, State};
use crate::time::Now;

pub use backup::Backup;
pub use config::{Addresses, NodeConfig};
pub use input::Input;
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
    role: RoleChange,
    fitness: Fitness,
    announcer: Announcer,
    snapshots: Snapshots,
    reads: Reads,
    waits: Waits,
    wishes: Wishes,
    failures: RecentFailures,
    sampler: samples::Sampler,
    lag: Lag,
    now: Now,
    // Scratch buffers, kept for their allocations.
    changes: Changes,
    turn: Turn,
}

/// Whether a node still handles inputs and takes work.
#[derive(Debug, PartialEq, Eq)]
enum Lifecycle {
    /// Recovery failed for this reason. The first step emits it as `Effect::Halt`.
    Failed(String),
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
            Lifecycle::Failed(reason) => return self.halt(reason.clone(), out),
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
                self.fitness.syncs_mut().done(now.mono, n);
                self.consensus.persisted(now, n);
            }
            Input::Peer(mut envelope) => {
                self.fitness.take_vitals(now, &mut envelope, &self.consensus);
                self.consensus.step_peer(now, *envelope);
            }
            Input::PeerUnreachable { to } => self.consensus.unreachable(to),
            Input::SnapshotSent { to, delivered } => self.consensus.snapshot_sent(to, delivered),
            Input::SnapshotWritten { bytes } => self.snapshots.written(bytes),
            Input::SnapshotSaved { index } => self.snapshot_saved(index, out),
            Input::Ask { ticket, request, by } => self.ask(now, ticket, (request, by), out),
            Input::Abandon { ticket } => self.abandon(ticket),
            Input::Taken { ticket, offset } => {
                if let Some(leader) = &mut self.leader {
                    leader.workers.taken(ticket, offset);
                }
            }
            Input::Worker { session, frame } => self.hear(now, session, frame, out),
            Input::WorkerBehind { session, behind } => {
                self.leader.iter_mut().for_each(|leader| leader.workers.pace(session, behind));
            }
            Input::WorkerGone { session } => {
                if let Some(leader) = &mut self.leader {
                    leader.workers.hang_up(now, session);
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
            Input::Shutdown => self.shutdown(),
        }
    }

    fn next_deadline(&self) -> Option<Deadline> {
        if self.is_halted() {
            return None;
        }
        let mono = |at, why| Deadline { at: When::Mono(at), why };
        let wishes = [
            Some(mono(self.consensus.next_deadline().unwrap_or(self.now.mono), "a raft tick")),
            self.leader_deadline(),
            self.reads.next().map(|at| mono(at, "a reader's patience")),
            self.snapshots.is_walking().then(|| mono(self.now.mono, "a snapshot's walk")),
        ];
        wishes.into_iter().flatten().reduce(|a, b| a.nearer(Some(b), self.now))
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
        let mut deadline = leader.next_deadline(self.fitness.stamped(self.now), &self.state)?;
        if let When::Wall(at) = &mut deadline.at {
            *at = self.fitness.unstamped(*at);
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

    /// Whether this node is the leader and has applied the first entry of its term (P2.4).
    pub fn is_leading(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.is_awake())
    }

    fn abandon(&mut self, ticket: Ticket) {
        self.reads.abandon(ticket);
        self.waits.abandon(ticket);
        self.wishes.abandon(ticket);
        self.snapshots.abandon(ticket);
        if let Some(leader) = &mut self.leader {
            leader.workers.abandon(ticket);
        }
    }

    fn hear(&mut self, now: Now, session: SessionId, frame: WorkerFrame, out: &mut Outbox<Effect>) {
        match &mut self.leader {
            Some(leader) if self.lifecycle != Lifecycle::Stopping => {
                let confirm = leader.workers.hear(now, session, frame, &self.state, out);
                self.confirm(now, confirm);
            }
            // P3.6: a follower only redirects the worker to the leader.
            Some(_) | None => {
                out.push(Effect::ToWorker { session, frame: self.not_leader_frame() });
                out.push(Effect::CloseSession { session });
            }
        }
    }

    fn confirm(&mut self, now: Now, confirm: Option<Confirm>) {
        if let Some(confirm) = confirm {
            self.reads.ask(now.mono, Question::Confirm(confirm));
        }
    }

    fn shutdown(&mut self) {
        self.lifecycle = Lifecycle::Stopping;
        if self.leader.is_some() {
            self.transfer_to_successor();
        }
    }

    fn transfer_to_successor(&mut self) {
        let successor = self.fitness.successor(self.now, Unfit::Clock, &self.consensus);
        self.consensus.transfer_leader(successor);
    }

    fn is_stopping(&self) -> bool {
        self.lifecycle == Lifecycle::Stopping
    }

    fn is_halted(&self) -> bool {
        self.lifecycle == Lifecycle::Halted
    }

    const fn has_diverged(&self) -> bool {
        self.fitness.marks().has_diverged()
    }

    fn halt(&mut self, reason: String, out: &mut Outbox<Effect>) {
        self.lifecycle = Lifecycle::Halted;
        out.push(Effect::Halt { reason });
    }

    fn not_leader(&self) -> Rejection {
        match self.leader_elsewhere() {
            Some(leader) => {
                let leader = self.address(leader).map(|address| (leader, address));
                Rejection::NotLeader { leader }
            }
            None => Rejection::NoLeader,
        }
    }

    fn not_leader_frame(&self) -> LeaderFrame {
        let leader = self.leader_elsewhere();
        LeaderFrame::NotLeader {
            leader: leader.and_then(|leader| Some((leader, self.address(leader)?))),
        }
    }

    fn leader_elsewhere(&self) -> Option<NodeId> {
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
