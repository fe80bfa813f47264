//! The simulator. It runs a whole cluster on one event queue, with simulated disks, network,
//! clocks, worker processes, history database, clients and operator. A run is a function of its
//! seed.
//!
//! It hosts the state machines as the runtime does: it feeds them inputs, ends the event-loop
//! iteration (`turn`) and performs the effects in order. The checkers see every output.

mod access;
mod admission;
mod backup;
pub mod bit_rot;
pub mod bounds;
mod calendars;
pub mod call;
pub mod caller;
pub mod changes;
pub mod client;
pub mod clock;
pub mod config;
mod coverage;
mod data_directory;
pub mod database;
pub mod degraded;
pub mod disk;
pub mod divergence;
mod doctor;
mod durable;
mod edge;
mod elections;
mod errors;
pub mod event;
pub mod failover;
mod faults;
pub mod flood;
pub mod forecast;
pub mod handlers;
pub mod history;
pub mod idle;
pub mod idle_period;
mod inputs;
pub mod link;
pub mod liveness;
pub mod log_thread;
mod members;
pub mod mix;
pub mod names;
pub mod net;
pub mod node;
mod node_effects;
mod node_faults;
mod operations;
pub mod operator;
mod outgoing;
pub mod output;
mod peers;
pub mod pressure;
pub mod profile;
mod quota;
mod reads;
mod reasons;
#[cfg(not(madsim))]
pub mod record;
mod recovery;
pub mod releases;
mod replay;
mod requests;
mod resends;
pub mod response_times;
mod restored;
mod schedules;
mod service;
mod settings;
mod short_states;
pub mod snapshot_thread;
mod specs;
mod steering;
pub mod trace;
pub mod transfer;
mod validate;
pub mod verify;
pub mod watchdog;
mod why;
pub mod worker;

use dtask_core::api::Reply;
use dtask_core::rng::Rng;
use dtask_core::time::Timestamp;

use self::call::PendingCalls;
use self::changes::ChangeClients;
use self::client::SimClient;
use self::config::Config;
use self::degraded::Degradation;
use self::doctor::FaultTimeline;
use self::event::{EventQueue, SimEvent};
use self::flood::Flood;
use self::history::HistoryDb;
use self::idle::IdleSlots;
use self::idle_period::IdlePeriod;
use self::liveness::LivenessGoals;
use self::members::MembershipOperator;
use self::net::Net;
use self::node::{NodeHost, node_of};
use self::output::Outputs;
use self::recovery::Recovery;
use self::releases::Releases;
use self::response_times::PendingReplies;
use self::steering::Steering;
use self::trace::{Probes, RunTrace, TraceLine};
use self::transfer::Transfers;
use self::why::TrueReasons;
use self::worker::WorkerHost;
use crate::check::Violation;
use crate::check::chain::{self, CommittedLog};
use crate::check::clients::ClientRecord;
use crate::check::effects::HandlerTracker;
use crate::check::finality::Finality;
use crate::check::visibility::AcknowledgedChanges;
use crate::check::wire::RaftTraffic;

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
struct Generators {
    operator: Rng,
    client: Rng,
    net: Rng,
    disk: Rng,
    turn: Rng,
    history: Rng,
    node: Rng,
    degradation: Rng,
    clog: Rng,
}

/// A simulated cluster with its environment and its checkers. `at` is the current true time, and a
/// parameter `who` is the index of a node, worker or client.
pub struct World {
    config: Config,
    sabotage: Sabotage,
    at: u64,
    agenda: EventQueue,
    rng: Generators,
    net: Net,
    nodes: Vec<NodeHost>,
    node_faults: node_faults::NodeFaults,
    releases: Releases,
    membership: MembershipOperator,
    recovery: Recovery,
    fault_timeline: FaultTimeline,
    editors: ChangeClients,
    steering: Steering,
    short_states: short_states::ShortStates,
    counted: crate::check::counted::Counted,
    workers: Vec<WorkerHost>,
    /// The index of the first of the 2 spare workers, which start with the liveness phase.
    first_spare: usize,
    /// The liveness phase runs without the spare workers.
    without_spares: bool,
    clients: Vec<SimClient>,
    calls: PendingCalls,
    outputs: Outputs,
    history: HistoryDb,
    /// The log length and the time at which the history backlog exceeded its limit.
    backlog_exceeded: Option<(u64, u64)>,
    transfers: Transfers,
    trace: RunTrace,
    probes: Probes,
    wire: RaftTraffic,
    chain: CommittedLog,
    outside: HandlerTracker,
    promises: ClientRecord,
    settled: Finality,
    told: AcknowledgedChanges,
    healed: bool,
    healed_at: u64,
    /// The replicated time at the healing.
    heal_time: Timestamp,
    core: Vec<usize>,
    /// The permanent fault that a node gets after the healing.
    degradation: Option<Degradation>,
    flood: Flood,
    progress: LivenessGoals,
    idle: IdleSlots,
    idle_period: IdlePeriod,
    response_times: PendingReplies,
    service: service::Service,
    reasons: TrueReasons,
    /// The reply that the quota phase is waiting for.
    quota_reply: Option<Reply>,
    /// The size of the largest submit so far, in bytes.
    largest_submit: usize,
    /// Decides what handlers do while a forecast is being compared (S83).
    script: Option<forecast::script::Script>,
    functions: durable::Functions,
    over: bool,
    failure: Option<Violation>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct RunOutcome {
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
            (0..config.nodes).map(|_| NodeHost::draw(&config, &mut machines)).collect();
        let mut later = root.fork("later machines");
        nodes.extend((0..config.members.machines).map(|_| NodeHost::draw(&config, &mut later)));
        let first_spare = config.workers;
        let workers: Vec<WorkerHost> = (0..first_spare + 2)
            .map(|place| WorkerHost::draw(place, &config, &mut machines))
            .collect();
        // The last client never times out (L15).
        let clients = (0..=config.load.clients)
            .map(|client| SimClient::new(root.fork(&format!("client {client}"))))
            .collect();
        let places = nodes.len() + workers.len() + 1;
        Self {
            net: Net::new(root.fork("net"), config.net.clone(), places),
            sabotage,
            at: 0,
            agenda: EventQueue::default(),
            rng: Generators {
                operator: root.fork("operator"),
                client: root.fork("fresh"),
                net: root.fork("links"),
                disk: root.fork("disk"),
                turn: root.fork("turn"),
                history: root.fork("history"),
                node: root.fork("node"),
                degradation: root.fork("odd"),
                clog: root.fork("clog"),
            },
            node_faults: node_faults::NodeFaults::draw(root.fork("node faults"), &config),
            releases: Releases::draw(&mut root.fork("programs"), config.profile, nodes.len()),
            membership: MembershipOperator::new(root.fork("enrolment")),
            recovery: Recovery::new(root.fork("recovery")),
            fault_timeline: FaultTimeline::default(),
            editors: ChangeClients::draw(root.fork("editors"), &config),
            steering: Steering::draw(root.fork("steering"), &config),
            short_states: short_states::ShortStates::draw(root.fork("short states"), &config),
            service: service::Service::new(nodes.len() + workers.len()),
            workers,
            first_spare,
            without_spares: false,
            clients,
            calls: PendingCalls::default(),
            outputs: Outputs::draw(&config, &root),
            history: HistoryDb::default(),
            backlog_exceeded: None,
            transfers: Transfers::default(),
            trace: RunTrace::default(),
            probes: Probes::default(),
            wire: RaftTraffic::default(),
            chain: CommittedLog::with_dedup_capacity(config.ended_ids_max),
            outside: HandlerTracker::default(),
            promises: ClientRecord::default(),
            settled: Finality::default(),
            told: AcknowledgedChanges::default(),
            healed: false,
            healed_at: 0,
            heal_time: Timestamp::default(),
            core: (0..config.nodes).collect(),
            counted: crate::check::counted::Counted::default(),
            degradation: None,
            nodes,
            flood: Flood::default(),
            progress: LivenessGoals::default(),
            idle: IdleSlots::default(),
            idle_period: IdlePeriod::default(),
            response_times: PendingReplies::default(),
            reasons: TrueReasons::default(),
            quota_reply: None,
            largest_submit: 0,
            script: None,
            functions: durable::Functions::draw(root.fork("functions"), &config),
            over: false,
            failure: None,
            config,
        }
    }

    /// Makes the run print every event as it happens.
    pub fn verbose(&mut self) {
        self.trace.verbose = true;
    }

    /// Schedules the first event of each process.
    fn start(&mut self) {
        for node in 0..self.config.nodes {
            let at = self.rng.operator.below(500_000);
            self.agenda.push(at, SimEvent::Fault(event::OperatorAction::Restart(node)));
        }
        for worker in 0..self.first_spare {
            let at = self.rng.operator.below(5_000_000);
            self.agenda.push(at, SimEvent::Fault(event::OperatorAction::WorkerStart(worker)));
        }
        for client in 0..self.clients.len() {
            self.agenda.push(1_000 + client as u64, SimEvent::ClientStep(client));
        }
        self.start_operator();
        self.start_changes();
        self.start_sampling();
        self.agenda.push(0, SimEvent::Service);
    }

    /// Runs all phases, or until an invariant is violated.
    pub fn run(mut self) -> RunOutcome {
        self.failure = inputs::run(self.config.seed).err();
        self.start();
        self.run_until(|world| world.over);
        if self.failure.is_none()
            && let Err(violation) = self
                .check_final_state()
                .and_then(|()| self.s82_answers_are_true())
                .and_then(|()| self.s46_errors_are_grouped_by_cause())
                .and_then(|()| self.s130_history_gives_true_errors())
                .and_then(|()| self.s80_replay_matches_the_log())
                .and_then(|()| self.s30_superseded_cluster_pauses())
                .and_then(|()| self.b1_namespace_stays_within_quota())
                .and_then(|()| self.s83_forecast_matches_cluster())
                .and_then(|()| chain::scripts::run(self.config.seed, self.fresh_profile()))
                .and_then(|()| pressure::run(self.config.seed))
                .and_then(|()| elections::run(self.config.seed))
        {
            self.violate(violation);
        }
        RunOutcome {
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
            self.dispatch(event);
            self.watch_waits();
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::NodeTurn(life)
            | SimEvent::NodeWake(life)
            | SimEvent::NodeResume(life)
            | SimEvent::LogSynced(life)
            | SimEvent::LogIdle(life, _)
            | SimEvent::SnapshotJob(life)
            | SimEvent::Unreachable(life, _)
            | SimEvent::PeerProbe(life, ..)
            | SimEvent::Transfer(life, _)
            | SimEvent::ToNode(life, ..)
            | SimEvent::SessionBehind(life, ..)
            | SimEvent::SessionGone(life, _)
            | SimEvent::HistoryOpen(life, ..)
            | SimEvent::HistoryDone(life, ..) => self.node_event(life, event),
            SimEvent::Peer(to, envelope) => self.on_peer_message(to, envelope),
            SimEvent::Request(node, ticket, request, forwarded) => {
                self.on_request(node, ticket, request, forwarded);
            }
            SimEvent::Reply(ticket, reply) => self.on_reply(ticket, *reply),
            SimEvent::ReaderPoll(token) => self.poll_reader(token),
            SimEvent::StreamInput(node, input) => self.on_stream_input(node, input),
            SimEvent::OutputChunk(ticket, reply) => {
                if let Err(violation) = self.on_output(ticket, *reply) {
                    self.violate(violation);
                }
            }
            SimEvent::CallTimeout(ticket) => self.on_call_timeout(ticket),
            SimEvent::CallerWake(id) => self.step_caller(id, dtask_core::client::Input::Wake),
            SimEvent::ClientStep(client) => self.client_step(client),
            SimEvent::Change(change) => self.change(change),
            SimEvent::FollowUp(follow_up) => self.follow_up(follow_up),
            SimEvent::Retry(call) => self.retry_call(*call),
            SimEvent::MembershipRetry => self.retry_membership_request(),
            SimEvent::Connect(life, connection, node) => self.on_connect(life, connection, node),
            SimEvent::Connected(life, _)
            | SimEvent::Disconnected(life, _)
            | SimEvent::ToWorker(life, ..)
            | SimEvent::WorkerTurn(life)
            | SimEvent::WorkerWake(life)
            | SimEvent::WorkerResume(life)
            | SimEvent::HandlerInput(life, _)
            | SimEvent::Watchdog(life)
            | SimEvent::HandlerDue(life, ..) => self.worker_event(life, event),
            SimEvent::Orphans(life, left, speaks) => self.kill_orphans(life.who, &left, speaks),
            SimEvent::HistoryStore(life, generation, batch) => {
                self.history_commits(life, generation, &batch);
            }
            SimEvent::Fault(fault) => self.fault(fault),
            SimEvent::Flood => {
                if let Err(violation) = self.flood_step() {
                    self.violate(violation);
                }
            }
            SimEvent::Service => {
                if let Err(violation) = self.check_service() {
                    self.violate(violation);
                }
            }
            SimEvent::Sample => {
                if let Err(violation) = self.sample() {
                    self.violate(violation);
                }
            }
        }
    }

    fn note(&mut self, who: u32, kind: &'static str, numbers: [u64; 3]) {
        self.trace.push(TraceLine { at: self.at, who, kind, numbers });
    }

    fn fail(&mut self, id: &'static str, detail: String) {
        self.violate(Violation::new(id, detail));
    }

    fn violate(&mut self, violation: Violation) {
        self.failure.get_or_insert(violation);
    }
}
