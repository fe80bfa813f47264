//! A cluster of nodes on links with fixed delays, which connect again after a break as the real
//! host does. Nothing here is random, so two runs that get the same faults can be compared.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::{Request, Requester};
use dtask_core::effect::Effect;
use dtask_core::fair_queue::Principal;
use dtask_core::id::{Incarnation, NodeId, Ticket};
use dtask_core::limits::{PEER_PROBE_INTERVAL, PEER_PROBES};
use dtask_core::log::{LogMetadata, Recovered};
use dtask_core::machine::Driver;
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::spec::TaskDraft;
use dtask_core::time::{Instant, Now, Timestamp};

use crate::world::clock::EPOCHS;
use crate::world::pressure::rig::task;

/// The properties of a cluster. Times are in milliseconds.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub seed: u64,
    /// For each node, the delay of the messages that it receives, and of its syncs.
    pub delays: Vec<(u64, u64)>,
    /// How long a refused connection takes to fail, which delays the next probe.
    pub refusal_takes: u64,
    /// The time between two submits, if there is a load.
    pub submit_every: Option<u64>,
}

pub(super) struct Cluster {
    layout: Layout,
    /// Whether the hosts report refused probes. Without that, only timeouts start elections.
    reports_refusals: bool,
    pub at: u64,
    nodes: Vec<Driver<Node>>,
    /// The configuration of each node, and everything that it has written.
    disks: Vec<(NodeConfig, Recovered)>,
    frozen_until: Vec<u64>,
    /// The inputs of each node, by their time and order.
    inboxes: Vec<BTreeMap<(u64, usize), Input>>,
    sent: usize,
    /// When the connection from one node to another works again.
    broken_until: BTreeMap<(usize, usize), u64>,
}

impl Cluster {
    pub(super) fn new(layout: Layout, reports_refusals: bool) -> Self {
        let size = layout.delays.len();
        let voters = Vec::from_iter((0..size).map(id));
        let start = |&node: &NodeId| {
            let incarnation = Incarnation(node.0);
            let mut config = NodeConfig::new(node, voters.clone(), incarnation, layout.seed);
            config.addresses.grpc = format!("n{node}:7171").into();
            let disk = Recovered { boot_count: 1, incarnation, ..Recovered::default() };
            (config, disk)
        };
        let disks = Vec::from_iter(voters.iter().map(start));
        Self {
            nodes: disks
                .iter()
                .cloned()
                .map(|(config, disk)| Driver::new(Node::new(config, disk)))
                .collect(),
            disks,
            layout,
            reports_refusals,
            at: 0,
            frozen_until: vec![0; size],
            inboxes: vec![BTreeMap::new(); size],
            sent: 0,
            broken_until: BTreeMap::new(),
        }
    }

    pub(super) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != node).collect()
    }

    /// The running node that leads and serves requests.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |&node: &usize| self.nodes[node].machine().is_leading();
        (0..self.nodes.len()).filter(|&node| self.frozen_until[node] <= self.at).find(leads)
    }

    /// The highest term, which counts the elections.
    pub(super) fn term(&self) -> u64 {
        self.nodes.iter().map(|node| node.machine().consensus().term()).max().unwrap_or(0)
    }

    /// The epoch of the history database that a node's log names.
    pub(super) fn history_epoch(&self, node: usize) -> u64 {
        self.machine(node).state().history_epoch()
    }

    pub(super) fn machine(&self, node: usize) -> &Node {
        self.nodes[node].machine()
    }

    /// Stops a node's process for a while, or forever. Its connections stay open.
    pub(super) fn freeze(&mut self, node: usize, millis: u64) {
        self.frozen_until[node] = self.at.saturating_add(millis);
    }

    /// Resets the connections between two nodes. New ones are refused for `millis`.
    pub(super) fn refuse(&mut self, one: usize, other: usize, millis: u64) {
        let interval = PEER_PROBE_INTERVAL.as_millis() as u64 + self.layout.refusal_takes;
        let refusals = millis / interval;
        for (from, to) in [(one, other), (other, one)] {
            let reconnects_at =
                self.at.saturating_add((refusals * interval).saturating_add(interval));
            self.broken_until.insert((from, to), reconnects_at);
            let noticed = self.layout.delays[from].0;
            for probe in 0..=refusals.min(PEER_PROBES.into()) {
                self.deliver(
                    from,
                    noticed + probe * interval,
                    Input::PeerUnreachable { to: id(to) },
                );
                if probe > 0 && self.reports_refusals {
                    self.deliver(
                        from,
                        noticed + probe * interval,
                        Input::PeerRefused { to: id(to) },
                    );
                }
            }
        }
    }

    /// Kills a node's process, and starts another one from its disk after `millis`.
    pub(super) fn restart(&mut self, node: usize, millis: u64) {
        self.freeze(node, millis);
        for other in self.others(node) {
            self.refuse(node, other, millis);
            self.broken_until.insert((node, other), self.at + millis);
        }
        self.inboxes[node].clear();
        let (config, disk) = &mut self.disks[node];
        disk.boot_count += 1;
        self.nodes[node] = Driver::new(Node::new(config.clone(), disk.clone()));
    }

    pub(super) fn run(&mut self, millis: u64) {
        (0..millis).for_each(|_| self.step());
    }

    /// Runs until there is a leader, for at most `millis`. Returns the time that this took.
    pub(super) fn run_until_leader(&mut self, millis: u64) -> u64 {
        let began = self.at;
        while self.leader().is_none() && self.at - began < millis {
            self.step();
        }
        self.at - began
    }

    pub(super) fn deliver(&mut self, node: usize, after: u64, input: Input) {
        self.sent += 1;
        self.inboxes[node].insert((self.at + after, self.sent), input);
    }

    /// Lets 1 ms pass, and gives a turn to each node that has something to do.
    fn step(&mut self) {
        self.at += 1;
        let span = Duration::from_millis(self.at);
        let wall = Timestamp::from_micros(EPOCHS[0]) + span;
        let now = Now { mono: Instant::from_micros(0) + span, wall };
        if self.layout.submit_every.is_some_and(|every| self.at.is_multiple_of(every))
            && let Some(leader) = self.leader()
        {
            let request = Request::Submit(vec![task(&self.at.to_string(), TaskDraft::default())]);
            let by = Requester { actor: None, principal: Principal::Connection(0) };
            self.deliver(leader, 0, Input::Request { ticket: Ticket(self.at), request, by });
        }
        for node in 0..self.nodes.len() {
            if self.frozen_until[node] <= self.at {
                self.turn(node, now);
            }
        }
    }

    fn turn(&mut self, node: usize, now: Now) {
        let later = self.inboxes[node].split_off(&(self.at + 1, 0));
        let inputs = std::mem::replace(&mut self.inboxes[node], later);
        let driver = &mut self.nodes[node];
        if inputs.is_empty() && driver.sleep(now).is_some_and(|sleep| !sleep.is_zero()) {
            return;
        }
        inputs.into_values().for_each(|input| driver.feed(now, input));
        driver.flush(now);
        for effect in Vec::from_iter(driver.effects()) {
            match effect {
                Effect::Persist(persist) => {
                    let disk = &mut self.disks[node].1;
                    if let Some(LogMetadata::Formed { cluster, voters }) = &persist.metadata {
                        disk.formed = Some((*cluster, voters.clone()));
                    }
                    if let Some(first) = persist.entries.first() {
                        disk.entries.truncate(first.index as usize - 1);
                    }
                    disk.entries.extend_from_slice(&persist.entries);
                    disk.hard_state = persist.hard_state;
                    let input = Input::Persisted { n: persist.n };
                    self.deliver(node, self.layout.delays[node].1, input);
                }
                Effect::Send(envelope) => {
                    let to = envelope.to.0 as usize - 1;
                    if self.broken_until.get(&(node, to)).is_none_or(|until| *until <= self.at) {
                        self.deliver(to, self.layout.delays[to].0, Input::Peer(envelope));
                    }
                }
                _ => {}
            }
        }
    }
}

const fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}
