//! One scheduler node: the only match on [`Input`].
//!
//! A node holds what is agreed (`state`), how it comes to be agreed (`consensus`), and while it
//! leads, the volatile half that plans ([`Leader`]). Everything it does in a turn happens when the
//! turn ends: plan, propose, drain raft's Ready, apply, answer, emit (P1.2).

mod answers;
mod backup;
mod clocks;
pub mod config;
mod disk;
mod fitness;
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

use disk::Syncs;
use lag::Lag;
use marks::Marks;
use members::Wishes;
use reads::{Question, Reads};
use snapshots::Snapshots;
use vitals::PeerVitals;
use waits::Waits;

use crate::ask::{RecentFailures, Rejection};
use crate::consensus::{Consensus, Envelope, RoleChange, Turn};
use crate::effect::{Effect, Links, Unfit};
use crate::frame::{LeaderFrame, WorkerFrame};
use crate::id::{NodeId, SessionId, Ticket};
use crate::leader::{Confirm, HistoryCursor, Leader};
use crate::machine::{Deadline, Machine, Outbox, When};
use crate::state::{Changes, State};
use crate::time::{Instant, Now};

pub use backup::Backup;
pub use config::{Addresses, NodeConfig};
pub use input::Input;
pub use start::index_key;

/// One scheduler node.
pub struct Node {
    config: NodeConfig,
    consensus: Consensus,
    state: State,
    /// Exists while this node leads.
    leader: Option<Box<Leader>>,
    /// The role that the node has acted on.
    role: RoleChange,
    reads: Reads,
    waits: Waits,
    failures: RecentFailures,
    sampler: samples::Sampler,
    snapshots: Snapshots,
    /// How old is what waits for history.
    lag: Lag,
    /// Not before this moment does this node say again where it is reached (P3.6).
    announce_at: Instant,
    /// What the others say of themselves.
    vitals: PeerVitals,
    /// Digests, this node's and the others' (P5.3).
    marks: Marks,
    /// Something was heard that the marks were not judged by.
    marks_heard: bool,
    /// The host was told whom its door lets in.
    doors_told: bool,
    /// What callers want of the membership.
    wishes: Wishes,
    /// Where the others may be reached, as the host was last told.
    links: Links,
    /// Where this node's state was seen to be wrong: it serves nothing from there on.
    diverged: Option<u64>,
    /// Where voters were seen to differ without a majority: nothing is dispatched until one is seen
    /// to agree there or later.
    split: Option<u64>,
    /// How long the own disk takes (P3.9).
    syncs: Syncs,
    /// What is to be added to this node's wall clock before it stamps with it, in microseconds:
    /// zero while nothing proves the clock wrong (P6.2).
    clock_error: i64,
    /// Not before this moment does this node try again to hand leadership on.
    hand_on_at: Instant,
    /// Asked to stop leading and taking work.
    stopping: bool,
    /// Said `Halt`: nothing is stepped from there on.
    halted: bool,
    /// Why the node cannot start; said by the first step.
    failure: Option<String>,
    /// When the latest step was.
    now: Now,
    /// Scratch, kept for its allocations.
    changes: Changes,
    /// Scratch, kept for its allocations.
    turn: Turn,
}

impl Machine for Node {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        if self.halted {
            return;
        }
        if let Some(reason) = self.failure.take() {
            return self.halt(reason, out);
        }
        self.now = now;
        if let Some(leader) = &mut self.leader {
            leader.workers.on_step(now.mono);
        }
        match input {
            Input::Wake => self.consensus.wake(now),
            Input::Flush => self.flush(now, out),
            Input::Persisted { n } => {
                self.syncs.done(now.mono, n);
                self.consensus.persisted(now, n);
            }
            Input::Peer(envelope) => self.hear_peer(now, *envelope),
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
        if self.halted {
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
    /// The leader counts calendar time by the stamped clock, the host sleeps by its own.
    fn leader_deadline(&self) -> Option<Deadline> {
        let leader = self.leader.as_ref()?;
        let mut deadline = leader.next_deadline(self.stamped(self.now), &self.state)?;
        if let When::Wall(at) = &mut deadline.at {
            *at = at.plus_micros(-self.clock_error);
        }
        Some(deadline)
    }

    fn hear_peer(&mut self, now: Now, mut envelope: Envelope) {
        if let Some(vitals) = envelope.vitals.take() {
            let hears = self.consensus.hears(&envelope);
            // P13.4: who was removed and does not know it is told, so it must be reached.
            if hears || self.consensus.was_removed(envelope.from, envelope.cluster) {
                self.vitals.hear(now, envelope.from.0, &vitals);
            }
            if hears {
                self.marks.hear(envelope.from.0, &vitals.marks);
                self.marks_heard = true;
            }
        }
        self.consensus.step_peer(now, envelope);
    }

    /// What is agreed, as far as this node has applied it.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// How it comes to be agreed.
    pub const fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Whether this node leads and has woken (P2.4).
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
            Some(leader) if !self.stopping => {
                let confirm = leader.workers.hear(now, session, frame, &self.state, out);
                self.confirm(now, confirm);
            }
            // P3.6: a follower says where the leader is, and that is all.
            Some(_) | None => {
                out.push(Effect::ToWorker { session, frame: self.not_leader_frame() });
                out.push(Effect::CloseSession { session });
            }
        }
    }

    /// Lets a ReadIndex round begun from here on confirm this leader.
    fn confirm(&mut self, now: Now, confirm: Option<Confirm>) {
        if let Some(confirm) = confirm {
            self.reads.ask(now.mono, Question::Confirm(confirm));
        }
    }

    fn shutdown(&mut self) {
        self.stopping = true;
        if self.leader.is_some() {
            self.consensus.transfer_leader(self.successor(self.now, Unfit::Clock));
        }
    }

    fn halt(&mut self, reason: String, out: &mut Outbox<Effect>) {
        self.halted = true;
        out.push(Effect::Halt { reason });
    }

    /// What a caller is told who needs the leader.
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

    /// A node's gRPC address: its own word when that is agreed, else what `--peer` says.
    fn address(&self, node: NodeId) -> Option<Box<str>> {
        if let Some((grpc, _)) = self.state.addresses(node) {
            return Some(grpc.into());
        }
        let peer = self.config.peers.iter().find(|(id, _)| *id == node);
        peer.map(|(_, address)| address.clone())
    }
}
