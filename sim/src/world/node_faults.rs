//! Faults that concern a single node: a graceful shutdown, messages that no correct member sends,
//! a corrupt snapshot transfer, invalid membership requests and an early wake-up. Also connects each
//! node to its [`NodeMonitor`](crate::check::node::NodeMonitor).

use bytes::Bytes;
use dtask_core::api::{MembershipRequest, Rejection, Reply, Request};
use dtask_core::consensus::{Envelope, EnvelopeBody, LogEntry, RaftMessage, SnapshotMeta};
use dtask_core::effect::{Effect, LogEvent, Topic};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::machine::{Deadline, WakeTime};
use dtask_core::member::NodeInfo;
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::time::Now;

use super::World;
use super::call::ClientCall;
use super::client::Purpose;
use super::config::{Config, FaultProfile, log_uniform};
use super::event::{OperatorAction, SimEvent};
use super::names::pick;
use super::trace::Probe;
use crate::check::node::Surroundings;
use crate::check::wire::kind;
use crate::check::{Verdict, hold};

/// How long the runtime lets a node transfer its leadership before it exits.
const GRACE_MICROS: u64 = 2_000_000;
/// A leader waits 30 s for a follower to decode a snapshot before it sends another.
const RESEND_MICROS: u64 = 40_000_000;

/// Which of these faults a seed has.
#[derive(Debug)]
pub(super) struct NodeFaults {
    pub(super) rng: Rng,
    shuts_down: bool,
    has_bad_input: bool,
}

impl NodeFaults {
    pub(super) fn draw(mut rng: Rng, config: &Config) -> Self {
        let mut draw = || config.profile != FaultProfile::Calm && rng.chance(1, 3);
        Self { shuts_down: draw(), has_bad_input: draw(), rng }
    }
}

/// The faults that one node process has met.
#[derive(Debug, Default)]
pub(super) struct Disturbances {
    /// When it exits, if it is shutting down.
    exits_at: Option<u64>,
    /// It has received a malformed message in this turn.
    must_warn: bool,
    /// It has received a corrupt snapshot, after which it can stay behind until this time.
    pub(super) stalled_until: u64,
    /// Its next turn is before its deadline, and no input has arrived.
    pub(super) wakes_early: bool,
    /// Its clocks at the end of its latest turn.
    pub(super) last_turn: Option<Now>,
}

impl Disturbances {
    pub(super) const fn is_shutting_down(&self) -> bool {
        self.exits_at.is_some()
    }

    /// Whether a deadline on the monotonic clock may have passed, although it was after `deadline`
    /// at the latest turn. This happens if `deadline` is on a wall clock that runs more slowly.
    pub(super) fn is_overtaken(&self, deadline: Deadline, now: Now) -> bool {
        let (WakeTime::Wall(at), Some(then)) = (deadline.at, self.last_turn) else { return false };
        now.mono.since(then.mono) >= at.since(then.wall)
    }

    pub(super) fn on_crash(&mut self) {
        *self = Self { stalled_until: self.stalled_until, ..Self::default() };
    }
}

impl World {
    /// Sometimes shuts a node down, or sends it an operator's requests.
    pub(super) fn disturb_node(&mut self) {
        let leader = self.leader();
        let faults = &mut self.node_faults;
        let other = faults.rng.below(self.nodes.len() as u64) as usize;
        let who = leader.filter(|_| faults.rng.chance(3, 4)).unwrap_or(other);
        let host = &mut self.nodes[who];
        if !faults.rng.chance(1, 4) || !host.is_up() || host.paused_until > self.at {
            return;
        }
        if faults.shuts_down && self.at + 2 * GRACE_MICROS < self.config.safety_micros {
            host.faults.exits_at = Some(self.at + faults.rng.below(GRACE_MICROS));
            self.probes.hit(Probe::ShutDown);
            self.note(who as u32 + 1, "shuts down", [0, 0, 0]);
            self.node_feed(who, Input::Shutdown);
        } else if faults.has_bad_input {
            (0..=faults.rng.below(3)).for_each(|_| self.send_operator_request(who));
        }
    }

    /// Asks for a leadership transfer, or for a change that is invalid or adds and removes no node.
    /// The operator may give up before the reply.
    fn send_operator_request(&mut self, who: usize) {
        let (is_fixed, rng) = (!self.has_membership_changes(), &mut self.node_faults.rng);
        let to = Some(NodeId(1 + rng.below(self.nodes.len() as u64 + 1)));
        let join = |bytes| {
            let (grpc, levels) = ("n".repeat(bytes).into(), self.releases.now[who]);
            let member = Box::new(NodeInfo { grpc, http: "".into(), levels });
            MembershipRequest::Join { incarnation: Incarnation(2), previous_id: NodeId(1), member }
        };
        let request = match rng.below(8) {
            0 => Request::Members(MembershipRequest::Remove { node: NodeId(pick(rng, &[0, 99])) }),
            1 => Request::Members(MembershipRequest::Seats { count: pick(rng, &[0, 8]) }),
            2 if is_fixed => {
                Request::Members(MembershipRequest::Seats { count: pick(rng, &[1, 7]) })
            }
            3 if is_fixed => Request::Members(join(pick(rng, &[9, 999]))),
            _ => Request::Transfer { to: pick(rng, &[None, to]) },
        };
        let timeout = pick(rng, &[50_000, 5_000_000, 5_000_000]);
        self.call(ClientCall::new(0, Purpose::Probe, request, who, self.at), Some(timeout));
    }

    /// Loses some of the messages that transfer leadership, so that an unfit leader has to continue.
    pub(super) fn loses_transfer(&mut self, envelope: &Envelope) -> bool {
        let EnvelopeBody::Raft(messages) = &envelope.body else { return false };
        let transfers = messages.iter().any(|it| it.kind == kind::TIMEOUT_NOW);
        transfers && !self.healed && self.node_faults.rng.chance(1, 3)
    }

    /// Ends a process whose shutdown is over, and schedules its restart.
    pub(super) fn exit_if_due(&mut self, who: usize) {
        if self.nodes[who].faults.exits_at.take_if(|at| *at <= self.at).is_some() {
            self.node_crash(who, false);
            let down = log_uniform(&mut self.node_faults.rng, 1_000, 500_000);
            self.agenda.push(self.at + down, SimEvent::Fault(OperatorAction::Restart(who)));
        }
    }

    /// S23: a node ignores a message from outside its cluster, and rejects a malformed one. The
    /// message is derived from `real`, and has a term that the node would otherwise adopt.
    pub(super) fn s23_stray_message_is_ignored(&mut self, who: usize, real: &Envelope) -> Verdict {
        let (NodeFaults { rng, has_bad_input, .. }, host) =
            (&mut self.node_faults, &mut self.nodes[who]);
        let Some(driver) = host.driver.as_mut().filter(|_| *has_bad_input && rng.chance(1, 200))
        else {
            return Ok(());
        };
        let raft = driver.machine().consensus();
        let is_member =
            raft.members().get(real.from.0).is_some_and(|it| it.incarnation == real.from.1);
        if !is_member || real.cluster != raft.cluster_id() {
            return Ok(());
        }
        let (term, members) = (raft.term() + 1_000, raft.members().clone());
        let entry = |index, term| vec![LogEntry { index, term, ..LogEntry::default() }];
        let mut stray = Envelope { body: EnvelopeBody::Raft(Vec::new()), vitals: None, ..*real };
        let mut message = RaftMessage { kind: kind::APPEND, term, ..RaftMessage::default() };
        let flaw = rng.below(13);
        match flaw {
            0 => stray.cluster.iter_mut().for_each(|cluster| cluster.0 ^= 1),
            1 => stray.from.1.0 ^= 2,
            2 => stray.group.0 += 1,
            3 => stray.to = real.from.0,
            4 => message.kind = pick(rng, &[0, 2, 13, 99]),
            5 => message.priority = 1,
            6 => message.term = u64::MAX,
            7 => message.index = 1,
            8 => message.entries = pick(rng, &[entry(2, 1), entry(1, 0), entry(1, term + 1)]),
            9 => message.kind = pick(rng, &[kind::SNAPSHOT, kind::READ_INDEX_RESPONSE]),
            _ => {
                let mut meta = SnapshotMeta { index: 1, term, members };
                match flaw {
                    10 => meta.index = pick(rng, &[0, u64::MAX]),
                    11 => meta.term = pick(rng, &[0, term + 1]),
                    _ => meta.members.nodes.clear(),
                }
                (message.kind, message.snapshot) = (kind::SNAPSHOT, Some(meta));
            }
        }
        stray.body = EnvelopeBody::Raft(vec![message]);
        driver.feed(host.clock.now(self.at), Input::Peer(Box::new(stray)));
        host.faults.must_warn |= flaw > 3;
        self.probes.hit(Probe::StrayMessage);
        let adopted = driver.machine().consensus().term();
        hold!("S23", adopted < term, "node {} accepts a message with flaw {flaw}", who + 1);
        Ok(())
    }

    /// Sometimes flips a bit at the end of a snapshot that is sent to a node. If it installed that
    /// snapshot, S80 could not read its file.
    pub(super) fn corrupt_last_chunk(&mut self, to: usize, chunk: &mut Bytes) {
        let (faults, until) = (&mut self.node_faults, self.at + RESEND_MICROS);
        if faults.has_bad_input && until < self.config.safety_micros && faults.rng.chance(1, 4) {
            let mut data = chunk.to_vec();
            data.last_mut().into_iter().for_each(|byte| *byte ^= 1);
            (*chunk, self.nodes[to].faults.stalled_until) = (data.into(), until);
        }
    }

    /// Checks a node's own work and reports at the end of its turn.
    pub(super) fn check_node(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        let (is_sound, has_settled) =
            (self.degradation.is_none(), self.healed && self.has_settled());
        let agrees = self.degradation.is_none_or(|it| it.last_corrupted == 0);
        let host = &mut self.nodes[who];
        let (Some(driver), Some(monitor)) = (&host.driver, &mut host.monitor) else {
            return Ok(());
        };
        let (mut has_warned, woke_early) = (false, std::mem::take(&mut host.faults.wakes_early));
        for effect in effects {
            match effect {
                Effect::Halt { .. } => return Ok(()),
                Effect::Note(LogEvent::Warning { topic: Topic::InvalidMessage, text }) => {
                    has_warned = true;
                    hold!("L11", host.faults.must_warn, "node {}: {text}", who + 1);
                }
                Effect::Note(LogEvent::Warning { topic: Topic::UnreadableSnapshot, text }) => {
                    self.probes.hit(Probe::SnapshotCorrupt);
                    hold!("L11", host.faults.stalled_until > 0, "node {}: {text}", who + 1);
                }
                // Held changes that become due behind a batch in flight wait for a Raft tick.
                Effect::StoreHistory(_) if self.config.history.pacing.is_some() => {}
                Effect::StoreHistory(_)
                | Effect::OpenHistory { .. }
                | Effect::Note(LogEvent::LeaseExpired { .. })
                | Effect::Reply { reply: Reply::Rejected(Rejection::NoLeader), .. } => {
                    hold!(
                        "L16",
                        !(woke_early && is_sound),
                        "the deadline of node {} omits {effect:?}",
                        who + 1
                    );
                }
                _ => {}
            }
        }
        let must_warn = std::mem::take(&mut host.faults.must_warn);
        hold!("L11", has_warned || !must_warn, "node {} hides a malformed message", who + 1);
        let world = Surroundings { chain: &self.chain, is_sound, agrees, has_settled };
        monitor.check_turn(driver.machine(), host.clock.now(self.at), effects, world)
    }
}
