//! A minimal deterministic host for real nodes: one thread, a manual clock, and a network and disks
//! without latency.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Reply, Request};
use dtask_core::consensus::{Envelope, EnvelopeBody, SnapshotChunk};
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::id::{GroupId, Incarnation, NodeId, SessionId, Ticket};
use dtask_core::log::Recovered;
use dtask_core::machine::Driver;
use dtask_core::node::{Addresses, Input, Node, NodeConfig};
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::{Instant, Now, Timestamp};

use super::member::HostedNode;

/// The initial wall-clock time, 2026-01-01T00:00:00Z.
const START: i64 = 1_767_225_600;

/// An effect that is visible outside the cluster.
#[derive(Debug)]
pub(crate) enum Observation {
    /// A reply to a client.
    Answer(Ticket, Reply),
    Frame(NodeId, SessionId, LeaderFrame),
    /// The node closed a worker's connection.
    Closed(SessionId),
    /// An event for the node's log.
    Note(NodeId, LogEvent),
}

/// The nodes of a transcript, with their network and history database.
pub(crate) struct TranscriptHost {
    now: Now,
    members: BTreeMap<NodeId, HostedNode>,
    /// Nodes that are partitioned from all others.
    cut: BTreeSet<NodeId>,
    /// Suspended nodes, which receive no inputs.
    paused: BTreeSet<NodeId>,
    /// Nodes whose disk writes never complete.
    pub(crate) hung: BTreeSet<NodeId>,
    /// Nodes that use a different address from their next start on.
    moved: BTreeSet<NodeId>,
    in_flight: VecDeque<Envelope>,
    seen: VecDeque<Observation>,
    /// The node that each worker session is connected to.
    sessions: BTreeMap<SessionId, NodeId>,
    history: u64,
    history_up: bool,
    /// An input was fed since the last turn.
    fed: bool,
    next_ticket: u64,
    snapshot_log_bytes_min: u64,
    outbox_bytes_max: u64,
    /// Descriptions of the history gaps and resends that the database received.
    pub(crate) gaps: Vec<String>,
    /// The database's epoch, or zero for no database.
    epoch: u64,
    /// The number of records persisted. `wakes` counts the timer wake-ups.
    pub(crate) persists: u64,
    pub(crate) wakes: u64,
}

impl TranscriptHost {
    /// Creates and starts a cluster of `nodes` nodes.
    pub(crate) fn new(nodes: u64, snapshot_log_bytes_min: u64) -> Self {
        let now =
            Now { mono: Instant::from_micros(1_000_000), wall: Timestamp::from_seconds(START) };
        let mut world = Self {
            now,
            members: BTreeMap::new(),
            cut: BTreeSet::new(),
            paused: BTreeSet::new(),
            hung: BTreeSet::new(),
            moved: BTreeSet::new(),
            in_flight: VecDeque::new(),
            seen: VecDeque::new(),
            sessions: BTreeMap::new(),
            history: 0,
            history_up: true,
            fed: false,
            next_ticket: 1,
            snapshot_log_bytes_min,
            outbox_bytes_max: 1 << 30,
            gaps: Vec::new(),
            epoch: 1,
            persists: 0,
            wakes: 0,
        };
        for id in 1..=nodes {
            let disk = Recovered { incarnation: Incarnation(1_000 + id), ..Recovered::default() };
            let member = HostedNode {
                driver: None,
                disk,
                writing: BTreeMap::new(),
                files: BTreeMap::new(),
                snapshot_bytes: 0,
                boot_count: 0,
                ahead: 0,
            };
            world.members.insert(NodeId(id), member);
        }
        for id in 1..=nodes {
            world.start(NodeId(id));
        }
        world
    }

    pub(crate) fn now(&self) -> Now {
        self.now
    }

    /// Shifts the wall clock of every node.
    pub(crate) fn step_wall(&mut self, micros: i64) {
        self.now.wall = self.now.wall.plus_micros(micros);
    }

    pub(crate) fn step_wall_of(&mut self, id: NodeId, micros: i64) {
        if let Some(member) = self.members.get_mut(&id) {
            member.ahead += micros;
        }
    }

    /// Starts a node from its disk.
    pub(crate) fn start(&mut self, id: NodeId) {
        let voters: Vec<NodeId> = self.members.keys().copied().collect();
        let Some(member) = self.members.get_mut(&id) else { return };
        member.boot_count += 1;
        member.snapshot_bytes = 0;
        member.disk.boot_count = member.boot_count;
        let mut config = NodeConfig::new(id, voters, member.disk.incarnation, 7);
        let host = if self.moved.contains(&id) { "moved" } else { "node" };
        config.addresses = Addresses {
            grpc: format!("{host}{id}:7100").into(),
            http: format!("{host}{id}:7180").into(),
        };
        config.snapshot_log_bytes_min = self.snapshot_log_bytes_min;
        config.outbox_bytes_max = self.outbox_bytes_max;
        config.finished_kept = 5;
        let node = Node::new(config, member.disk.clone());
        member.driver = Some(Driver::new(node));
        self.settle();
    }

    /// Gives the node a different address from its next start on.
    pub(crate) fn move_away(&mut self, id: NodeId) {
        self.moved.insert(id);
    }

    pub(crate) fn crash(&mut self, id: NodeId) {
        if let Some(member) = self.members.get_mut(&id) {
            member.driver = None;
        }
        self.sessions.retain(|_, node| *node != id);
    }

    /// Partitions a node from its peers.
    pub(crate) fn cut(&mut self, id: NodeId) {
        self.cut.insert(id);
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    /// Suspends a node's process.
    pub(crate) fn pause(&mut self, id: NodeId) {
        self.paused.insert(id);
    }

    pub(crate) fn resume(&mut self, id: NodeId) {
        self.paused.remove(&id);
        self.settle();
    }

    /// Limits the history outbox from each node's next start on.
    pub(crate) fn bound_outbox(&mut self, bytes: u64) {
        self.outbox_bytes_max = bytes;
    }

    /// Replaces the database with an older copy or, given `epoch`, with a different database.
    pub(crate) fn restore_history(&mut self, through: Option<u64>, epoch: Option<u64>) {
        (self.history, self.epoch) = (through.expect("a number"), epoch.unwrap_or(self.epoch));
        self.feed_leader(Input::HistoryFailed { why: "unplugged".into() });
        self.settle();
    }

    /// Makes a node open the database, whether or not it is the leader.
    pub(crate) fn open_history(&mut self, id: NodeId) {
        let through = self.history;
        self.deliver(id, Input::HistoryReady { epoch: self.epoch, through });
    }

    /// Behaves like `--history none`.
    pub(crate) fn no_history(&mut self) {
        self.epoch = 0;
        self.set_history(true);
    }

    /// Makes the history database available or unavailable.
    pub(crate) fn set_history(&mut self, up: bool) {
        self.history_up = up;
        if up {
            let through = self.history;
            self.feed_leader(Input::HistoryReady { epoch: self.epoch, through });
        }
        self.settle();
    }

    /// The ready leader with the highest term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let nodes = self.members.iter().filter_map(|(id, member)| {
            let node = member.driver.as_ref()?.machine();
            node.is_leading().then(|| (node.consensus().term(), *id))
        });
        nodes.max().map(|(_, id)| id)
    }

    pub(crate) fn ask(&mut self, to: NodeId, request: Request) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.deliver(to, Input::Request { ticket, request, by: Default::default() });
        ticket
    }

    /// Delivers a worker's frame to a node.
    pub(crate) fn send_frame(&mut self, session: SessionId, to: NodeId, frame: WorkerFrame) {
        self.sessions.insert(session, to);
        self.deliver(to, Input::Worker { session, frame });
    }

    /// Feeds an input to a node, and runs until the cluster is idle.
    pub(crate) fn deliver(&mut self, to: NodeId, input: Input) {
        self.feed(to, input);
        self.settle();
    }

    /// The addresses of all nodes, as node `asked` knows them.
    pub(crate) fn addresses(&self, asked: NodeId) -> String {
        let member = self.members.get(&asked).and_then(|member| member.driver.as_ref());
        let state = member.expect("a node that is up").machine().state();
        let each = self.members.keys().map(|id| match state.addresses(*id) {
            Some((grpc, http)) => format!("node {id} at {grpc} and {http}"),
            None => format!("node {id} nowhere"),
        });
        each.collect::<Vec<_>>().join(", ")
    }

    /// The nodes that have not crashed.
    pub(crate) fn nodes(&self) -> Vec<&Node> {
        let members = self.members.values();
        members.filter_map(|member| Some(member.driver.as_ref()?.machine())).collect()
    }

    pub(crate) fn is_connected(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Breaks a worker's connection.
    pub(crate) fn hang_up(&mut self, session: SessionId) {
        if let Some(node) = self.sessions.remove(&session) {
            self.deliver(node, Input::WorkerDisconnected { session });
        }
    }

    pub(crate) fn shut_down(&mut self, id: NodeId) {
        self.deliver(id, Input::Shutdown);
    }

    /// Takes the effects observed since the last call.
    pub(crate) fn seen(&mut self) -> Vec<Observation> {
        self.seen.drain(..).collect()
    }

    /// Advances to the next deadline, but by at most `span`. Returns the time that passed.
    pub(crate) fn advance(&mut self, span: Duration) -> Duration {
        let sleeps = self.members.iter().filter(|(id, _)| !self.paused.contains(id));
        let sleeps = sleeps.filter_map(|(_, member)| {
            member.driver.as_ref()?.sleep(skewed(self.now, member.ahead))
        });
        let step = sleeps.min().unwrap_or(span).max(Duration::from_micros(100)).min(span);
        self.wakes += 1;
        self.now.mono = self.now.mono + step;
        self.now.wall = self.now.wall + step;
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            self.feed(id, Input::Wake);
        }
        self.settle();
        step
    }

    fn feed(&mut self, to: NodeId, input: Input) {
        if self.paused.contains(&to) {
            return;
        }
        let Some(member) = self.members.get_mut(&to) else { return };
        if let Some(driver) = &mut member.driver {
            driver.feed(skewed(self.now, member.ahead), input);
        }
    }

    fn feed_leader(&mut self, input: Input) {
        if let Some(leader) = self.leader() {
            self.feed(leader, input);
        }
    }

    /// Ends turns and delivers messages until none is in flight.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut effects = Vec::new();
            for (id, member) in &mut self.members {
                if self.paused.contains(id) {
                    continue;
                }
                if let Some(driver) = &mut member.driver {
                    driver.flush(skewed(self.now, member.ahead));
                    effects.extend(driver.effects().map(|effect| (*id, effect)));
                }
            }
            for (id, effect) in effects.drain(..) {
                self.perform(id, effect);
            }
            if self.in_flight.is_empty() && !self.take_fed() {
                return;
            }
            while let Some(envelope) = self.in_flight.pop_front() {
                let (from, to) = (envelope.from.0, envelope.to);
                if !self.cut.contains(&from) && !self.cut.contains(&to) {
                    self.feed(to, Input::Peer(Box::new(envelope)));
                }
            }
            self.fed = false;
        }
        panic!("the nodes never come to rest");
    }

    fn take_fed(&mut self) -> bool {
        std::mem::take(&mut self.fed)
    }

    fn perform(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Persist(_) if self.hung.contains(&id) => {}
            Effect::Persist(persist) => {
                let n = persist.n;
                self.persists += 1;
                if let Some(member) = self.members.get_mut(&id) {
                    member.write(persist);
                }
                self.feed_back(id, Input::Persisted { n });
            }
            Effect::Send(envelope) => self.in_flight.push_back(*envelope),
            Effect::SendBackup { .. } | Effect::Links(_) | Effect::SetTokenGrants(_) => {}
            Effect::Reply { ticket, reply } => {
                self.seen.push_back(Observation::Answer(ticket, reply))
            }
            Effect::ToWorker { session, frame } => {
                self.seen.push_back(Observation::Frame(id, session, frame));
            }
            Effect::CloseSession { session } => {
                self.sessions.remove(&session);
                self.seen.push_back(Observation::Closed(session));
            }
            Effect::OpenHistory { .. } => {
                let through = self.history;
                let input = if self.history_up {
                    Input::HistoryReady { epoch: self.epoch, through }
                } else {
                    Input::HistoryFailed { why: "unplugged".into() }
                };
                self.feed_back(id, input);
            }
            Effect::StoreHistory(batch) => {
                if self.history_up && (batch.epoch, batch.after) == (self.epoch, self.history) {
                    self.note_gap(&batch);
                    self.history = batch.through;
                    let (epoch, through) = (batch.epoch, batch.through);
                    self.feed_back(id, Input::HistoryStored { epoch, through });
                } else {
                    self.feed_back(id, Input::HistoryFailed { why: "unplugged".into() });
                }
            }
            Effect::Note(note) => self.seen.push_back(Observation::Note(id, note)),
            Effect::Halt { reason, .. } => panic!("node {id} halts: {reason}"),
            Effect::SnapshotWrite { index, data } => {
                let Some(member) = self.members.get_mut(&id) else { return };
                member.snapshot_bytes += data.len() as u64;
                let bytes = member.snapshot_bytes;
                member.writing.entry(index).or_default().push(data);
                self.feed_back(id, Input::SnapshotWritten { bytes });
            }
            Effect::SnapshotFinish { index } => {
                if let Some(member) = self.members.get_mut(&id)
                    && let Some(file) = member.writing.remove(&index)
                {
                    member.files.insert(index, file);
                }
                self.feed_back(id, Input::SnapshotSaved { index });
            }
            Effect::SnapshotAbort { index } => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.writing.remove(&index);
                }
            }
            Effect::SendSnapshot { to, index, term } => self.send_file(id, to, index, term),
            Effect::CloseHistory => {}
        }
    }

    fn note_gap(&mut self, batch: &HistoryBatch) {
        if let Some(gap) = &batch.gap {
            let lost = gap.dropped;
            self.gaps.push(format!(
                "changes {} to {} are missing: {} tasks, {} runs, {} attempts",
                gap.from, gap.to, lost.tasks, lost.runs, lost.attempts
            ));
        }
        if batch.gap.is_some() || batch.after == batch.through {
            let ids = batch.tasks.iter().map(|row| &*row.view.id);
            self.gaps.push(format!("again {}", ids.collect::<Vec<_>>().join(" ")));
        }
    }

    /// Sends a snapshot file in chunks.
    fn send_file(&mut self, from: NodeId, to: NodeId, index: u64, term: u64) {
        let Some(member) = self.members.get(&from) else { return };
        let cluster = member.disk.formed.as_ref().map(|(cluster, _)| *cluster);
        let sender = (from, member.disk.incarnation);
        let file = member.files.get(&index).expect("the file that raft names is in place").concat();
        let (mut offset, mut pieces) = (0, file.chunks(1_000).peekable());
        while let Some(data) = pieces.next() {
            let last = pieces.peek().is_none();
            let data = Bytes::copy_from_slice(data);
            let len = data.len() as u64;
            let body = EnvelopeBody::Snapshot(SnapshotChunk { index, term, offset, data, last });
            self.in_flight.push_back(Envelope {
                group: GroupId(1),
                cluster,
                from: sender,
                to,
                body,
                vitals: None,
            });
            offset += len;
        }
        self.feed_back(from, Input::SnapshotSent { to, delivered: true });
    }

    fn feed_back(&mut self, id: NodeId, input: Input) {
        self.fed = true;
        self.feed(id, input);
    }
}

/// The time on a node whose wall clock is `ahead` microseconds fast.
fn skewed(now: Now, ahead: i64) -> Now {
    Now { mono: now.mono, wall: now.wall.plus_micros(ahead) }
}
