//! Fuzzes a cluster of 3 nodes. The input schedules messages, syncs, crashes, clocks and submits.
//! Each term must have one leader, replicas must agree, no acknowledged task may be lost, and the
//! cluster must accept work after it heals.

use std::collections::{BTreeMap, VecDeque};

use dtask_core::api::{Reply, Request};
use dtask_core::consensus::{Envelope, EnvelopeBody, SnapshotChunk};
use dtask_core::id::{NodeId, Ticket};
use dtask_core::log::DataFile;
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{NewTask, TaskDraft};

use crate::host::{FuzzHost, TurnOutput, clock};

const NODES: usize = 3;
/// The capacity of one link. Older messages are dropped.
const LINK_MAX: usize = 64;
/// The most steps that one input runs.
const STEPS_MAX: usize = 600;

/// Each byte is one step, and selects an event and a node.
pub(crate) fn run(data: &[u8]) {
    let Some((&first, steps)) = data.split_first() else { return };
    let mut cluster = FuzzCluster::new();
    if first & 1 == 0 {
        cluster.heal(60);
    }
    for &step in steps.iter().take(STEPS_MAX) {
        cluster.step(step);
    }
    cluster.end();
}

/// A sample of the messages that a new cluster exchanges, for use as seeds.
pub(crate) fn envelopes() -> Vec<Envelope> {
    let mut cluster = FuzzCluster::new();
    let mut output = Vec::new();
    for _ in 0..30 {
        let waiting = cluster.links.values().flatten().cloned();
        output.extend(waiting);
        cluster.heal(1);
        cluster.submit(0);
    }
    let step = (output.len() / 60).max(1);
    output.into_iter().step_by(step).collect()
}

struct FuzzCluster {
    hosts: Vec<FuzzHost>,
    /// The elapsed time on each node's clocks.
    micros: [u64; NODES],
    links: BTreeMap<(usize, usize), VecDeque<Envelope>>,
    /// S1: the leader of each term.
    leaders: BTreeMap<u64, NodeId>,
    /// S6: the digest of the state at an index.
    digests: BTreeMap<u64, u128>,
    /// The last index that each node has applied since it started.
    applied: [u64; NODES],
    pending: BTreeMap<Ticket, String>,
    /// S7: ids that were acknowledged.
    acknowledged: Vec<String>,
    next: u64,
    rng: Rng,
}

impl FuzzCluster {
    fn new() -> Self {
        let mut cluster = Self {
            hosts: (1..=NODES as u64).map(|id| FuzzHost::new(id, NODES as u64)).collect(),
            micros: [0, 7_000, 13_000],
            links: BTreeMap::new(),
            leaders: BTreeMap::new(),
            digests: BTreeMap::new(),
            applied: [0; NODES],
            pending: BTreeMap::new(),
            acknowledged: Vec::new(),
            next: 0,
            rng: Rng::new(1),
        };
        for node_index in 0..NODES {
            cluster.start(node_index);
        }
        cluster
    }

    fn step(&mut self, step: u8) {
        let (kind, node_index) = (step / 6, usize::from(step) % NODES);
        let other = (node_index + 1 + usize::from(step) / 3 % 2) % NODES;
        match kind {
            0..=7 => self.pass_time(
                node_index,
                [1_000, 20_000, 50_000, 50_000, 50_000, 100_000, 400_000, 1_200_000]
                    [usize::from(kind)],
            ),
            8..=15 => self.deliver(other, node_index, usize::MAX),
            16 | 17 => self.deliver(other, node_index, 1),
            18 => {
                self.link(other, node_index).pop_front();
            }
            19 => {
                let again = self.link(other, node_index).front().cloned();
                self.link(other, node_index).extend(again);
            }
            20 => {
                let link = self.link(other, node_index);
                link.rotate_left(usize::from(!link.is_empty()));
            }
            21 => self.link(other, node_index).clear(),
            22..=26 => self.sync(node_index),
            27 => self.unreachable(other, node_index),
            28..=33 => self.submit(node_index),
            34 => self.crash(node_index, false),
            35 => self.crash(node_index, true),
            36..=38 => self.start(node_index),
            39 => {
                let inputs = self.hosts[node_index].history();
                self.turn(node_index, inputs);
            }
            _ => {
                for from in 0..NODES {
                    self.deliver(from, node_index, usize::MAX);
                }
                self.sync(node_index);
                self.pass_time(node_index, 50_000);
            }
        }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut VecDeque<Envelope> {
        self.links.entry((from, to)).or_default()
    }

    fn turn(&mut self, node_index: usize, inputs: Vec<Input>) {
        if self.hosts[node_index].driver.is_none() {
            return;
        }
        let output = self.hosts[node_index].turn(clock(self.micros[node_index]), inputs);
        self.check_output(node_index, output);
    }

    fn check_output(&mut self, node_index: usize, output: TurnOutput) {
        let id = self.hosts[node_index].id;
        assert_eq!(output.halted, None, "node {id} halts although its disk kept its promises");
        for term in output.leading {
            let leader = *self.leaders.entry(term).or_insert(id);
            assert_eq!(leader, id, "S1: two leaders of term {term}");
        }
        if let Some(node) = self.hosts[node_index].node() {
            let (index, digest) = (node.state().applied_index(), node.state().digest());
            assert!(index >= self.applied[node_index], "node {id} went back to an earlier index");
            self.applied[node_index] = index;
            // A state has no digest key until the cluster is formed.
            if index > 0 {
                let first = *self.digests.entry(index).or_insert(digest);
                assert_eq!(first, digest, "S6: node {id} differs at index {index}");
            }
        }
        for (ticket, reply) in output.answers {
            if let (Some(task), Reply::Submitted(results)) = (self.pending.remove(&ticket), reply)
                && matches!(results.as_slice(), [Ok(_)])
            {
                self.acknowledged.push(task);
            }
        }
        for envelope in output.envelopes {
            self.send(node_index, envelope);
        }
        for (to, index, term) in output.transfers {
            self.transfer(node_index, to, index, term);
        }
    }

    fn send(&mut self, from: usize, envelope: Envelope) {
        let to = envelope.to.0 as usize - 1;
        let link = self.link(from, to);
        link.push_back(envelope);
        if link.len() > LINK_MAX {
            link.pop_front();
        }
    }

    /// Sends a snapshot. Its chunks share the link with other messages, and can be lost like them.
    fn transfer(&mut self, node_index: usize, to: NodeId, index: u64, term: u64) {
        let host = &self.hosts[node_index];
        let (Some(file), Some(node)) =
            (host.disk.read(&DataFile::Snapshot(index).name()), host.node())
        else {
            return;
        };
        let consensus = node.consensus();
        let (group, cluster) = (dtask_core::id::GroupId(1), consensus.cluster_id());
        let incarnation = dtask_core::id::Incarnation(host.id.0 * 100 + 1);
        let from = (host.id, incarnation);
        let pieces: Vec<Vec<u8>> = file.chunks(900).map(<[u8]>::to_vec).collect();
        let mut offset = 0;
        let len = file.len() as u64;
        for data in pieces {
            let end = offset + data.len() as u64;
            let piece = SnapshotChunk { index, term, offset, data: data.into(), last: end == len };
            let body = EnvelopeBody::Snapshot(piece);
            self.send(node_index, Envelope { group, cluster, from, to, body, vitals: None });
            offset = end;
        }
        self.turn(node_index, vec![Input::SnapshotSent { to, delivered: true }]);
    }

    fn pass_time(&mut self, node_index: usize, micros: u64) {
        self.micros[node_index] += micros;
        self.turn(node_index, vec![Input::Wake]);
    }

    fn deliver(&mut self, from: usize, to: usize, most: usize) {
        let count = self.link(from, to).len().min(most);
        let messages: Vec<Envelope> = self.link(from, to).drain(..count).collect();
        let inputs = messages.into_iter().map(|envelope| Input::Peer(Box::new(envelope)));
        self.turn(to, inputs.collect());
    }

    fn unreachable(&mut self, from: usize, to: usize) {
        self.link(from, to).clear();
        let to = self.hosts[to].id;
        self.turn(from, vec![Input::PeerUnreachable { to }, Input::PeerRefused { to }]);
    }

    fn sync(&mut self, node_index: usize) {
        if self.hosts[node_index].driver.is_some() {
            let inputs = self.hosts[node_index].sync();
            self.turn(node_index, inputs);
        }
    }

    fn submit(&mut self, node_index: usize) {
        self.next += 1;
        // Every third id is a repeat.
        let id = format!("t{}", self.next - self.next % 3 / 2);
        let ticket = Ticket(self.next);
        self.pending.insert(ticket, id.clone());
        let request = Request::Submit(vec![task(&id)]);
        self.turn(node_index, vec![Input::Request { ticket, request, by: Default::default() }]);
    }

    fn crash(&mut self, node_index: usize, power: bool) {
        self.hosts[node_index].crash(power.then_some(&mut self.rng));
        self.applied[node_index] = 0;
    }

    fn start(&mut self, node_index: usize) {
        if self.hosts[node_index].driver.is_some() {
            return;
        }
        self.hosts[node_index].start().expect("the disk kept its promises");
        self.turn(node_index, vec![Input::Wake]);
    }

    /// Runs `rounds` fault-free rounds of 50 ms each.
    fn heal(&mut self, rounds: usize) {
        for node_index in 0..NODES {
            self.start(node_index);
        }
        for _ in 0..rounds {
            for node_index in 0..NODES {
                for from in 0..NODES {
                    self.deliver(from, node_index, usize::MAX);
                }
                self.sync(node_index);
                let inputs = self.hosts[node_index].history();
                self.turn(node_index, inputs);
                self.pass_time(node_index, 50_000);
            }
        }
    }

    /// Liveness: after healing, a leader accepts work and has every acknowledged task.
    fn end(&mut self) {
        let fresh = "fresh".to_owned();
        for round in 0..40 {
            self.heal(20);
            let leader = (0..NODES).find(|node_index| {
                self.hosts[*node_index].node().is_some_and(dtask_core::node::Node::is_leading)
            });
            let Some(leader) = leader else { continue };
            if self.acknowledged.contains(&fresh) {
                return self.check_acknowledged(leader);
            }
            let ticket = Ticket(1_000_000 + round);
            self.pending.insert(ticket, fresh.clone());
            let request = Request::Submit(vec![task(&fresh)]);
            self.turn(leader, vec![Input::Request { ticket, request, by: Default::default() }]);
        }
        panic!("L1: forty seconds after healing no task is taken");
    }

    fn check_acknowledged(&self, leader: usize) {
        let node = self.hosts[leader].node().expect("it leads");
        node.state().check_consistency().expect("consistent");
        for id in &self.acknowledged {
            let known = node.state().find(id).is_some() || node.state().finished_task(id).is_some();
            assert!(known, "S7: {id} was acknowledged and is lost");
        }
    }
}

fn task(id: &str) -> NewTask {
    let payload = vec![b'p'; 300].into();
    let draft = TaskDraft { id, kind: "noop", payload, ..TaskDraft::default() };
    draft.check().expect("a valid task")
}
