//! The simulator. It runs a whole cluster on one event queue, with simulated disks, network,
//! clocks, worker processes, history database, clients and operator. A run is a function of its
//! seed.
//!
//! It hosts the state machines as the runtime does: it feeds them inputs, ends the event-loop
//! iteration (`turn`) and performs the effects in order. The checkers see every output.

mod backup;
pub mod bounds;
pub mod call;
pub mod changes;
pub mod client;
pub mod clock;
pub mod config;
mod coverage;
pub mod database;
pub mod disk;
mod doctor;
mod door;
mod edge;
pub mod event;
pub mod faults;
pub mod files;
pub mod flood;
mod heir;
pub mod history;
pub mod idle;
pub mod judge;
pub mod link;
pub mod live;
pub mod lull;
mod mail;
mod members;
pub mod mix;
pub mod names;
pub mod net;
pub mod node;
mod node_effects;
pub mod odd;
mod operations;
pub mod operator;
pub mod output;
pub mod patience;
pub mod profile;
pub mod programs;
mod quota;
mod reads;
mod reasons;
mod recovery;
mod requests;
pub mod rot;
mod schedules;
pub mod script;
mod settings;
mod specs;
mod steering;
pub mod store;
pub mod trace;
pub mod transfer;
mod validate;
pub mod watchdog;
mod words;
pub mod worker;
pub mod wrong;

use dtask_core::ask::Reply;
use dtask_core::consensus::{Body, Envelope};
use dtask_core::rng::Rng;
use dtask_core::time::Timestamp;

use self::call::Calls;
use self::changes::Editors;
use self::client::Client;
use self::config::Config;
use self::doctor::Chart;
use self::event::{Agenda, Event};
use self::flood::Flood;
use self::history::HistoryDb;
use self::idle::Idle;
use self::live::Progress;
use self::lull::Lull;
use self::members::Enrolment;
use self::net::Net;
use self::node::{NodeHost, node_of};
use self::odd::Odd;
use self::output::Outputs;
use self::patience::Patience;
use self::programs::Programs;
use self::recovery::Recovery;
use self::steering::Steering;
use self::trace::{Line, Probes, Trace};
use self::transfer::Transfers;
use self::worker::WorkerHost;
use crate::check::Violation;
use crate::check::chain::Chain;
use crate::check::effects::Outside;
use crate::check::promises::Promises;
use crate::check::settled::Settled;
use crate::check::told::Told;
use crate::check::wire::Wire;

/// A deliberate bug in the simulator's own host, which the checkers must catch (the canary).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sabotage {
    #[default]
    Honest,
    /// The host reports `Persisted` before the sync.
    PersistedBeforeSync,
}

/// One random generator for each component, so that a new draw in one does not affect the others.
#[derive(Debug)]
struct Chances {
    operator: Rng,
    client: Rng,
    net: Rng,
    disk: Rng,
    turn: Rng,
    history: Rng,
    node: Rng,
    odd: Rng,
    clog: Rng,
}

/// A simulated cluster with its environment and its checkers. `at` is the current true time, and a
/// parameter `who` is the index of a node, worker or client.
pub struct World {
    config: Config,
    sabotage: Sabotage,
    at: u64,
    agenda: Agenda,
    rng: Chances,
    net: Net,
    nodes: Vec<NodeHost>,
    programs: Programs,
    enrolment: Enrolment,
    recovery: Recovery,
    chart: Chart,
    editors: Editors,
    steering: Steering,
    counted: crate::check::counted::Counted,
    workers: Vec<WorkerHost>,
    /// The index of the first of the 2 spare workers, which start with the liveness phase.
    spare: usize,
    /// The liveness phase runs without the spare workers.
    alone: bool,
    clients: Vec<Client>,
    calls: Calls,
    outputs: Outputs,
    history: HistoryDb,
    /// The log length and the time at which the history backlog exceeded its limit.
    over_bound: Option<(u64, u64)>,
    transfers: Transfers,
    trace: Trace,
    probes: Probes,
    wire: Wire,
    chain: Chain,
    outside: Outside,
    promises: Promises,
    settled: Settled,
    told: Told,
    healed: bool,
    healed_at: u64,
    /// The replicated time at the healing.
    heal_time: Timestamp,
    core: Vec<usize>,
    /// The permanent fault that a node gets after the healing.
    odd: Option<Odd>,
    flood: Flood,
    progress: Progress,
    idle: Idle,
    lull: Lull,
    patience: Patience,
    /// The reply that the quota phase is waiting for.
    quota_reply: Option<Reply>,
    /// The size of the largest submit so far, in bytes.
    largest_submit: usize,
    over: bool,
    failure: Option<Violation>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub failure: Option<Violation>,
    /// The hash of the whole trace.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// Simulated time, in microseconds.
    pub simulated: u64,
    pub probes: Probes,
    /// The last lines of the trace.
    pub tail: String,
    /// The number of committed entries.
    pub entries: u64,
    /// The number of acknowledged submits.
    pub acknowledged: usize,
}

impl World {
    /// Creates the machines, none of which is running yet.
    pub fn new(config: Config, sabotage: Sabotage) -> Self {
        let root = Rng::new(config.seed);
        let mut machines = root.fork("machines");
        let mut nodes: Vec<NodeHost> =
            (0..config.nodes).map(|_| NodeHost::drawn(&config, &mut machines)).collect();
        let mut later = root.fork("later machines");
        nodes.extend((0..config.members.machines).map(|_| NodeHost::drawn(&config, &mut later)));
        let spare = config.workers;
        let workers: Vec<WorkerHost> =
            (0..spare + 2).map(|place| WorkerHost::drawn(place, &config, &mut machines)).collect();
        // The last client never times out (L15).
        let clients = (0..=config.load.clients)
            .map(|client| Client::new(root.fork(&format!("client {client}"))))
            .collect();
        let places = nodes.len() + workers.len() + 1;
        Self {
            net: Net::new(root.fork("net"), config.net.clone(), places),
            sabotage,
            at: 0,
            agenda: Agenda::default(),
            rng: Chances {
                operator: root.fork("operator"),
                client: root.fork("fresh"),
                net: root.fork("links"),
                disk: root.fork("disk"),
                turn: root.fork("turn"),
                history: root.fork("history"),
                node: root.fork("node"),
                odd: root.fork("odd"),
                clog: root.fork("clog"),
            },
            programs: Programs::draw(&mut root.fork("programs"), config.profile, nodes.len()),
            enrolment: Enrolment::new(root.fork("enrolment")),
            recovery: Recovery::new(root.fork("recovery")),
            chart: Chart::default(),
            editors: Editors::draw(root.fork("editors"), &config),
            steering: Steering::draw(root.fork("steering"), &config),
            workers,
            spare,
            alone: false,
            clients,
            calls: Calls::default(),
            outputs: Outputs::drawn(&config, &root),
            history: HistoryDb::default(),
            over_bound: None,
            transfers: Transfers::default(),
            trace: Trace::default(),
            probes: Probes::default(),
            wire: Wire::default(),
            chain: Chain::keeping_ended_ids(config.ended_ids_max),
            outside: Outside::default(),
            promises: Promises::default(),
            settled: Settled::default(),
            told: Told::default(),
            healed: false,
            healed_at: 0,
            heal_time: Timestamp::default(),
            core: (0..config.nodes).collect(),
            counted: crate::check::counted::Counted::default(),
            odd: None,
            nodes,
            flood: Flood::default(),
            progress: Progress::default(),
            idle: Idle::default(),
            lull: Lull::default(),
            patience: Patience::default(),
            quota_reply: None,
            largest_submit: 0,
            over: false,
            failure: None,
            config,
        }
    }

    /// Makes the run print every event as it happens.
    pub fn verbose(&mut self) {
        self.trace.verbose = true;
    }

    /// Runs all phases, or until an invariant is violated.
    pub fn run(mut self) -> Outcome {
        for node in 0..self.config.nodes {
            let at = self.rng.operator.below(500_000);
            self.agenda.push(at, Event::Fault(event::Fault::Restart(node)));
        }
        for worker in 0..self.spare {
            let at = self.rng.operator.below(5_000_000);
            self.agenda.push(at, Event::Fault(event::Fault::WorkerStart(worker)));
        }
        for client in 0..self.clients.len() {
            self.agenda.push(1_000 + client as u64, Event::ClientStep(client));
        }
        self.operator_begins();
        self.editors_begin();
        self.samples_begin();
        self.run_until(|world| world.over);
        if self.failure.is_none()
            && let Err(violation) = self
                .judge_end()
                .and_then(|()| self.s30_it_gives_place_to_its_heir())
                .and_then(|()| self.b1_namespace_stays_within_quota())
        {
            self.violate(violation);
        }
        Outcome {
            failure: self.failure,
            hash: self.trace.hash(),
            events: self.trace.events(),
            simulated: self.at,
            probes: self.probes,
            tail: self.trace.report(),
            entries: self.chain.len(),
            acknowledged: self.promises.count(),
        }
    }

    fn run_until(&mut self, done: impl Fn(&Self) -> bool) {
        while self.failure.is_none() && !done(self) {
            let Some((at, event)) = self.agenda.pop() else { break };
            self.at = at;
            self.happen(event);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::NodeTurn(life)
            | Event::NodeWake(life)
            | Event::NodeResume(life)
            | Event::LogSynced(life)
            | Event::LogIdle(life, _)
            | Event::SnapshotJob(life)
            | Event::Unreachable(life, _)
            | Event::Transfer(life, _)
            | Event::ToNode(life, ..)
            | Event::SessionBehind(life, ..)
            | Event::SessionGone(life, _)
            | Event::HistoryOpen(life, ..)
            | Event::HistoryDone(life, ..) => self.node_event(life, event),
            Event::Peer(to, envelope) => self.peer_arrives(to, envelope),
            Event::Ask(node, ticket, request, forwarded) => {
                self.ask_arrives(node, ticket, request, forwarded);
            }
            Event::Answer(ticket, reply) => self.answer_arrives(ticket, *reply),
            Event::ReaderLooks(token) => self.reader_looks(token),
            Event::CallerSays(node, input) => self.caller_says(node, input),
            Event::Piece(ticket, reply) => {
                if let Err(violation) = self.piece_arrives(ticket, *reply) {
                    self.violate(violation);
                }
            }
            Event::CallTimeout(ticket) => self.call_times_out(ticket),
            Event::ClientStep(client) => self.client_step(client),
            Event::Change(change) => self.change(change),
            Event::FollowUp(follow_up) => self.follow_up(follow_up),
            Event::Again(call) => self.client_asks_again(*call),
            Event::MembersAgain => self.members_ask_again(),
            Event::Connect(life, connection, node) => self.connect_arrives(life, connection, node),
            Event::Connected(life, _)
            | Event::Disconnected(life, _)
            | Event::ToWorker(life, ..)
            | Event::WorkerTurn(life)
            | Event::WorkerWake(life)
            | Event::WorkerResume(life)
            | Event::HandlerSaid(life, _)
            | Event::Watchdog(life)
            | Event::HandlerDue(life, ..) => self.worker_event(life, event),
            Event::Orphans(life, left, speaks) => self.orphans_die(life.who, &left, speaks),
            Event::HistoryStore(life, generation, batch) => {
                self.history_commits(life, generation, &batch);
            }
            Event::Fault(fault) => self.fault(fault),
            Event::Flood => {
                if let Err(violation) = self.flood_goes_on() {
                    self.violate(violation);
                }
            }
            Event::Sample => {
                if let Err(violation) = self.sample() {
                    self.violate(violation);
                }
            }
        }
    }

    fn note(&mut self, who: u32, kind: &'static str, numbers: [u64; 3]) {
        self.trace.push(Line { at: self.at, who, kind, numbers });
    }

    fn fail(&mut self, id: &'static str, detail: String) {
        self.violate(Violation::new(id, detail));
    }

    fn violate(&mut self, violation: Violation) {
        self.failure.get_or_insert(violation);
    }
}

fn envelope_name(envelope: &Envelope) -> &'static str {
    match &envelope.body {
        Body::Introduce { .. } => "receives introduction",
        Body::Reject { .. } => "receives rejection",
        Body::Founded { .. } => "receives founders",
        Body::Farewell { .. } => "receives farewell",
        Body::Announce { .. } => "receives announcement",
        Body::Raft(_) => "receives raft",
        Body::Snapshot(_) => "receives snapshot",
    }
}

/// The trace's numbers for a message: its recipient, a hash of its content, and its size.
fn envelope_numbers(envelope: &Envelope) -> [u64; 3] {
    let mut hash = envelope.from.0.0;
    let size = match &envelope.body {
        Body::Introduce { voters, .. } => voters.len() as u64,
        Body::Reject { reason } => reason.len() as u64,
        Body::Founded { founders } => founders.len() as u64,
        Body::Farewell { changes } => *changes,
        Body::Announce(member) => (member.grpc.len() + member.http.len()) as u64,
        Body::Raft(messages) => {
            for message in messages {
                for word in [
                    u64::from(message.kind),
                    message.term,
                    message.index,
                    message.log_term,
                    message.commit,
                    u64::from(message.reject),
                    message.entries.last().map_or(0, |entry| entry.index),
                ] {
                    hash = dtask_core::rng::mix(hash ^ word);
                }
            }
            messages.first().map_or(0, |message| {
                u64::from(message.kind) * 1_000_000 + message.term * 1_000 + messages.len() as u64
            })
        }
        Body::Snapshot(piece) => piece.offset,
    };
    [envelope.to.0, hash & 0xffff, size]
}
