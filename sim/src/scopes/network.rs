//! The messages in flight in a scope. Each pair of processes has a FIFO channel, which can stall.

use std::fmt;

use dtask_core::api::{Reply, Request};
use dtask_core::client::TryId;
use dtask_core::consensus::{EnvelopeBody, RaftMessage};
use dtask_core::{node, worker};

use super::explorer::fold;
use crate::check::wire::kind;

/// The names of raft-rs's message types, in the order of their numbers.
const KINDS: &str = "? ? ? Append AppendResponse Vote VoteResponse Snapshot Heartbeat \
    HeartbeatResponse ? ? ? ? TimeoutNow ReadIndex ReadIndexResponse PreVote PreVoteResponse";

/// A sender or recipient. Nodes and their disks have the node's id minus 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Process {
    Disk(usize),
    Node(usize),
    Handler,
    Worker,
    Client,
}

impl Process {
    /// The state machine that the process belongs to.
    const fn machine(self) -> usize {
        match self {
            Self::Handler | Self::Worker => 0,
            Self::Client => 1,
            Self::Disk(who) | Self::Node(who) => 2 + who,
        }
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(who) => write!(f, "disk {}", who + 1),
            Self::Node(who) => write!(f, "node {}", who + 1),
            Self::Handler => f.write_str("handler"),
            Self::Worker => f.write_str("worker"),
            Self::Client => f.write_str("client"),
        }
    }
}

#[derive(Debug)]
pub(super) enum Message {
    Node(node::Input),
    Worker(worker::Input),
    /// The disk completes all writes that wait for it.
    Synced,
    Try(TryId, Request),
    Reply(TryId, Reply),
    /// The node crashed during this try.
    Reset(TryId),
    /// The node was down.
    Refused(TryId),
}

pub(super) struct Event {
    pub(super) from: Process,
    pub(super) to: Process,
    pub(super) message: Message,
    /// The hash of the sender's history, which determines the message.
    id: u64,
}

impl Event {
    /// Whether this is periodic traffic. It waits in its channel, but is no point of decision.
    pub(super) fn is_routine(&self) -> bool {
        let Message::Node(node::Input::Peer(envelope)) = &self.message else { return false };
        let is_heartbeat = |it: &RaftMessage| {
            matches!(it.kind, kind::HEARTBEAT | kind::HEARTBEAT_RESPONSE) && it.context.is_empty()
        };
        matches!(&envelope.body, EnvelopeBody::Raft(all) if all.iter().all(is_heartbeat))
    }

    /// Whether the message can be lost by itself, without its connection or process.
    pub(super) const fn can_be_lost(&self) -> bool {
        use Message::{Node, Reply, Try};
        matches!(self.message, Node(node::Input::Peer(_)) | Try(..) | Reply(..))
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}:", self.from, self.to)?;
        if let Message::Node(node::Input::Peer(envelope)) = &self.message
            && let EnvelopeBody::Raft(messages) = &envelope.body
        {
            return messages.iter().try_for_each(|it| {
                let RaftMessage { kind, term, index, commit, .. } = it;
                let entries = it.entries.len();
                let kind = KINDS.split(' ').nth(usize::from(*kind)).unwrap_or("?");
                write!(f, " [{kind} term {term} index {index}+{entries} commit {commit}]")
            });
        }
        write!(f, " {:.120}", format!("{:?}", self.message))
    }
}

/// The messages in flight, and the hash of each state machine's inputs so far. The machines are
/// deterministic, so these hashes stand for their states.
#[derive(Default)]
pub(super) struct Network {
    events: Vec<Event>,
    histories: [u64; 5],
    pub(super) deliveries: u32,
    /// The channels, as sender and recipient, that deliver nothing.
    pub(super) stalled: Vec<(Process, Process)>,
    /// This process receives nothing, and its timers do not fire.
    pub(super) paused: Option<Process>,
    /// The worker's connections deliver nothing in either direction.
    pub(super) is_worker_isolated: bool,
}

impl Network {
    /// Adds an input to the history of a process.
    pub(super) const fn record(&mut self, process: Process, input: u64) {
        let history = &mut self.histories[process.machine()];
        *history = fold(*history, input);
    }

    pub(super) fn send(&mut self, from: Process, to: Process, message: Message) {
        self.record(from, from.machine() as u64);
        self.events.push(Event { from, to, message, id: self.histories[from.machine()] });
    }

    /// The position of the event that is delivered next by default. The order of the channels is
    /// fixed, so that schedules which differ only in independent events reach the same state.
    pub(super) fn next(&self) -> Option<usize> {
        let flowing = self.events.iter().enumerate().filter(|(_, Event { from, to, .. })| {
            let is_cut = self.is_worker_isolated
                && *from != Process::Handler
                && [*from, *to].contains(&Process::Worker);
            !is_cut && self.paused != Some(*to) && !self.stalled.contains(&(*from, *to))
        });
        flowing.min_by_key(|(_, event)| (event.to, event.from)).map(|(place, _)| place)
    }

    pub(super) fn event(&self, place: usize) -> &Event {
        &self.events[place]
    }

    /// Removes an event in order to deliver it.
    pub(super) fn take(&mut self, place: usize) -> Event {
        let event = self.events.remove(place);
        self.record(event.to, event.id);
        self.deliveries += 1;
        event
    }

    pub(super) fn lose(&mut self, place: usize) {
        self.events.remove(place);
    }

    /// Loses what a crashed node has sent, and everything addressed to it except Raft traffic,
    /// which may reach its next incarnation.
    pub(super) fn crash(&mut self, node: Process) {
        let is_peer = |event: &Event| matches!(event.from, Process::Node(_));
        self.events.retain(|event| event.from != node && (event.to != node || is_peer(event)));
    }

    pub(super) fn fingerprint(&self) -> u64 {
        let code = |process: Process| {
            2 * process.machine() as u64
                + u64::from(matches!(process, Process::Disk(_) | Process::Handler))
        };
        let events = self.events.iter().map(|event| event.id);
        let stalled = self.stalled.iter().map(|(from, to)| fold(code(*from), code(*to)));
        let flight = events.chain(stalled).fold(0, u64::wrapping_add);
        let faults = [self.paused.map_or(u64::MAX, code), self.is_worker_isolated.into()];
        self.histories.into_iter().chain(faults).fold(flight, fold)
    }
}
