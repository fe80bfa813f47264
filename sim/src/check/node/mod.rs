//! Follows one node process through its inputs and effects, and checks the work that it does
//! without a request and what it reports about itself.
//!
//! The checks use only the node's own clock and what has reached it, so they hold during any fault.

mod elections;
mod faults;
mod history;
mod leadership;
mod members;
mod notices;
mod peers;
mod snapshots;
mod status;
mod traffic;

use std::time::Duration;

use dtask_core::consensus::{
    Envelope, EnvelopeBody, LogEntry, Membership, RaftMessage, RaftRole, Recovered, RoleState,
};
use dtask_core::effect::{Effect, LogEvent, Topic};
use dtask_core::id::NodeId;
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::time::{Instant, Now};

use super::Verdict;
use super::chain::CommittedLog;

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// What the simulator knows about a node's surroundings.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    pub chain: &'a CommittedLog,
    /// No node has a permanent fault.
    pub is_sound: bool,
    /// No node's state has been corrupted.
    pub agrees: bool,
    /// The faults are over, and the cluster has caught up.
    pub has_settled: bool,
}

/// The end of one turn (event-loop iteration).
struct NodeTurn<'a> {
    node: &'a Node,
    config: &'a NodeConfig,
    world: Surroundings<'a>,
    effects: &'a [Effect],
    now: Now,
    /// How long the process has run, without its pauses.
    ran: Duration,
    role: RoleState,
    before: &'a PreviousTurn,
    /// The node has reported that its state has diverged.
    has_diverged: bool,
}

/// The node at the end of its previous turn.
#[derive(Debug)]
struct PreviousTurn {
    applied: u64,
    role: RoleState,
    is_leading: bool,
    members: Membership,
    /// `node_fault_after`, if faults are reported.
    fault_delay: Option<Duration>,
}

impl NodeTurn<'_> {
    fn notes(&self) -> impl Iterator<Item = &LogEvent> {
        self.effects.iter().filter_map(|it| if let Effect::Note(it) = it { Some(it) } else { None })
    }

    fn sends(&self) -> impl Iterator<Item = &Envelope> {
        self.effects
            .iter()
            .filter_map(|it| if let Effect::Send(it) = it { Some(&**it) } else { None })
    }

    /// The Raft messages that the node has sent, with their recipients.
    fn messages(&self) -> impl Iterator<Item = (NodeId, &RaftMessage)> {
        self.sends().flat_map(|envelope| {
            let all = if let EnvelopeBody::Raft(all) = &envelope.body { &**all } else { &[] };
            all.iter().map(|message| (envelope.to, message))
        })
    }

    fn warns(&self, about: Topic) -> bool {
        self.notes().any(|note| matches!(note, LogEvent::Warning { topic, .. } if *topic == about))
    }

    /// Whether the node was leading during the whole turn.
    fn leads(&self) -> bool {
        self.before.is_leading && self.node.is_leading()
    }

    /// The entries that the node has proposed, if it was leading during the whole turn.
    fn proposals(&self) -> impl Iterator<Item = &LogEntry> {
        let effects = if self.leads() { self.effects } else { &[] };
        effects.iter().flat_map(|it| if let Effect::Persist(it) = it { &*it.entries } else { &[] })
    }

    fn has_applied(&self) -> bool {
        self.node.state().applied_index() != self.before.applied
    }
}

/// The values of a growing number, each with the time at which it was reached.
#[derive(Debug, Default)]
struct Timeline<Time>(Vec<(Time, u64)>);

impl<Time: Copy + Ord> Timeline<Time> {
    /// Returns whether the number has grown.
    fn record(&mut self, at: Time, value: u64) -> bool {
        let grows = self.0.last().is_none_or(|(_, last)| *last < value);
        self.0.extend(grows.then_some((at, value)));
        grows
    }

    /// The number at `time`, or 0 before the first record.
    fn at(&self, time: Time) -> u64 {
        self.0[..self.0.partition_point(|(at, _)| *at <= time)].last().map_or(0, |it| it.1)
    }

    fn passed(&self, value: u64) -> Option<Time> {
        self.0.get(self.0.partition_point(|(_, reached)| *reached <= value)).map(|it| it.0)
    }
}

/// The checkers of one node process.
#[derive(Debug)]
pub struct NodeMonitor {
    config: NodeConfig,
    /// The time and the run time of the latest turn.
    last_turn: Option<(Instant, Duration)>,
    ran: Duration,
    before: PreviousTurn,
    has_diverged: bool,
    peers: peers::Peers,
    snapshots: snapshots::Snapshots,
    history: history::HistoryWriter,
    elections: elections::Elections,
    leadership: leadership::Leadership,
    members: members::Members,
    traffic: traffic::Traffic,
    notices: notices::Notices,
    status: status::Status,
    faults: faults::FaultReports,
}

impl NodeMonitor {
    pub fn new(config: NodeConfig, recovered: &Recovered) -> Self {
        let members = recovered.meta.as_ref().map(|meta| meta.members.clone());
        let founders = recovered.formed.as_ref().map(|(_, it)| Membership::from_founders(it));
        let before = PreviousTurn {
            applied: recovered.meta.as_ref().map_or(0, |meta| meta.index),
            role: RoleState { role: RaftRole::Follower, term: 0, leader: None },
            is_leading: false,
            members: members.or(founders).unwrap_or_default(),
            fault_delay: None,
        };
        Self {
            config,
            last_turn: None,
            ran: Duration::ZERO,
            before,
            has_diverged: false,
            peers: Default::default(),
            snapshots: snapshots::Snapshots::new(recovered),
            history: Default::default(),
            elections: Default::default(),
            leadership: Default::default(),
            members: Default::default(),
            traffic: Default::default(),
            notices: Default::default(),
            status: Default::default(),
            faults: Default::default(),
        }
    }

    /// A node replays only a few Raft ticks after a pause, so the time since its last turn counts
    /// as 2 ticks at most.
    fn advance(&mut self, now: Instant) {
        let (at, ran) = *self.last_turn.get_or_insert((now, self.ran));
        self.ran = ran + now.since(at).min(millis(100));
    }

    /// Records an input that `node` is about to receive.
    pub fn on_input(&mut self, node: &Node, now: Now, input: &Input) {
        self.advance(now.mono);
        if let Input::Peer(envelope) = input
            && self.peers.on_envelope(node, (now.mono, self.ran), envelope)
        {
            self.elections.on_envelope(node, (now.mono, self.ran), envelope);
            self.snapshots.on_envelope(envelope);
            self.traffic.on_envelope(node, envelope);
        }
        if let Input::PeerRefused { to } = input {
            self.elections.on_refusal(now.mono, *to);
        }
        self.peers.syncs.on_input(now.mono, input);
        self.snapshots.on_input(input);
        self.history.on_input(node, now.mono, input);
        self.leadership.on_input(node, now, input, &self.peers);
        self.members.on_input(node, now, input, &self.peers);
        self.traffic.on_input((now.mono, self.ran), input);
        self.notices.on_input(node, input);
    }

    /// Whether the leader may hold changes back from history after its latest turn (P9.6).
    pub const fn may_hold_history(&self) -> bool {
        self.history.may_hold
    }

    pub fn check_turn(
        &mut self,
        node: &Node,
        now: Now,
        effects: &[Effect],
        world: Surroundings<'_>,
    ) -> Verdict {
        self.advance(now.mono);
        self.last_turn = Some((now.mono, self.ran));
        for effect in effects {
            match effect {
                Effect::Halt { .. } => return Ok(()),
                Effect::Persist(persist) => self.peers.syncs.on_persist(now.mono, persist.n),
                Effect::Note(LogEvent::Diverged { .. }) => self.has_diverged = true,
                _ => {}
            }
        }
        let (config, before) = (&self.config, &self.before);
        let (role, ran, has_diverged) =
            (node.consensus().role_state(), self.ran, self.has_diverged);
        let turn = &NodeTurn { node, config, world, effects, now, ran, role, before, has_diverged };
        self.snapshots.check_turn(turn)?;
        let sent_vitals = self.peers.check_turn(turn, self.snapshots.checkpoint)?;
        self.peers.assess(now);
        self.history.check_turn(turn)?;
        self.elections.check_turn(turn, &self.peers)?;
        self.leadership.check_turn(turn, &self.peers)?;
        self.members.check_turn(turn, &self.peers, &self.leadership)?;
        self.traffic.check_turn(turn, &self.peers)?;
        self.notices.check_turn(turn)?;
        let view = self.status.check_turn(turn, sent_vitals, &self.peers, &self.history)?;
        let view = view.as_ref().filter(|_| sent_vitals);
        self.faults.check_turn(turn, view, &self.peers, self.history.has_trouble)?;

        let (state, before) = (node.state(), &mut self.before);
        (before.applied, before.role) = (state.applied_index(), role);
        before.is_leading = node.is_leading();
        if before.members != *node.consensus().members() {
            before.members = node.consensus().members().clone();
        }
        let settings =
            state.settings().map(|row| &row.values).filter(|it| it.notify.node.is_some());
        before.fault_delay = settings.map(|it| millis(it.node_fault_after_ms));
        Ok(())
    }
}
