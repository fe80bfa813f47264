//! Hosts the state machines of a scope: up to 3 nodes, a worker and a client's call. Each input is
//! a turn (event-loop iteration) of its own, and each effect becomes a message in the [`Network`].

use std::time::Duration;

use dtask_core::api::{MembershipRequest, Rejection, Reply, Request, Requester};
use dtask_core::client::{self, CallConfig, Client, ResendPolicy, TryId, TryResult};
use dtask_core::effect::Effect;
use dtask_core::frame::WorkerFrame;
use dtask_core::id::{Incarnation, InstanceId, NodeId, SessionId, Ticket, Token};
use dtask_core::limits::LEASE_TTL_MIN;
use dtask_core::machine::Driver;
use dtask_core::node::{Addresses, Input, Node, NodeConfig};
use dtask_core::time::{Instant, Now, Timestamp};
use dtask_core::worker::{self, ConnectionId, HandlerExit, Worker, WorkerConfig};

use super::checks::{Checks, TASK, s9_final_reply_fits_the_tries};
use super::explorer::{Explorer, fold};
use super::network::{Event, Message, Network, Process};
use super::storage::Storage;
use crate::check::{Verdict, Violation};

/// The type of the task.
pub(super) const KIND: &str = "job";
const INSTANCE: InstanceId = InstanceId(7);
/// With this seed, node 1 times out first in term 0. In term 1 it is node 3, which the default
/// order leaves behind. A split vote would only make every schedule longer.
const ELECTION_SEED: u64 = 54;

pub(super) struct Host {
    /// `None` while the node is down.
    driver: Option<Driver<Node>>,
    pub(super) storage: Storage,
    /// The node has not joined yet, or was removed.
    pub(super) is_switched_off: bool,
}

/// A request that a node has not answered yet.
pub(super) struct Pending {
    ticket: Ticket,
    who: usize,
    request: Request,
    /// The length of the committed log when the request arrived.
    committed: u64,
    /// Set if the client waits for the reply.
    attempt: Option<TryId>,
}

pub(super) struct Call {
    driver: Driver<Client>,
    request: Request,
    /// The latest try, its node, and whether it is marked as a resend.
    latest: (TryId, usize, bool),
}

pub(super) struct Cluster<'a> {
    pub(super) explorer: &'a mut Explorer,
    pub(super) network: Network,
    pub(super) checks: Checks,
    pub(super) now: Now,
    /// The number of phases that have begun.
    pub(super) phase: u64,
    pub(super) hosts: Vec<Host>,
    founders: usize,
    tickets: u64,
    pub(super) pending: Vec<Pending>,
    /// The client's call, while it is in progress.
    pub(super) call: Option<Call>,
    /// The final reply to that call.
    pub(super) reply: Option<Reply>,
    worker: Option<Driver<Worker>>,
    /// The worker's open connection, and its node.
    connection: Option<(ConnectionId, usize)>,
    /// The attempt whose handler is running. It runs until it is signalled or the script ends it.
    pub(super) handler: Option<Token>,
    /// Handlers that start from now on succeed at once.
    pub(super) do_handlers_succeed: bool,
}

pub(super) const fn node_id(who: usize) -> NodeId {
    NodeId(who as u64 + 1)
}

pub(super) fn founders(count: usize) -> Vec<(NodeId, Incarnation)> {
    (0..count).map(node_id).map(|id| (id, Incarnation(id.0))).collect()
}

fn address(who: usize) -> Box<str> {
    ["n1", "n2", "n3"][who].into()
}

fn node_at(server: &str) -> usize {
    usize::from(server.as_bytes()[1] - b'1')
}

impl<'a> Cluster<'a> {
    /// The first `count` nodes as the founders of a cluster. None is running yet.
    pub(super) fn new(explorer: &'a mut Explorer, count: usize) -> Result<Self, Violation> {
        let (voters, mut checks) = (founders(count), Checks::default());
        checks.chain.formed(&voters);
        let host = |who| {
            let storage = Storage::new(node_id(who), &voters)?;
            Ok(Host { driver: None, storage, is_switched_off: who >= count })
        };
        let wall = Timestamp::from_seconds(1_800_000_000);
        Ok(Self {
            explorer,
            network: Network::default(),
            checks,
            now: Now { mono: Instant::from_micros(0), wall },
            phase: 0,
            hosts: (0..3).map(host).collect::<Result<_, Violation>>()?,
            founders: count,
            tickets: 0,
            pending: Vec::new(),
            call: None,
            reply: None,
            worker: None,
            connection: None,
            handler: None,
            do_handlers_succeed: false,
        })
    }

    pub(super) fn config(&self, who: usize) -> NodeConfig {
        let (id, voters) = (node_id(who), (0..self.founders).map(node_id).collect());
        NodeConfig {
            addresses: Addresses { grpc: address(who), http: "".into() },
            peers: (0..self.founders).map(|peer| (node_id(peer), address(peer))).collect(),
            ..NodeConfig::new(id, voters, Incarnation(id.0), ELECTION_SEED)
        }
    }

    /// The node, if it is up.
    pub(super) fn node(&self, who: usize) -> Option<&Node> {
        self.hosts[who].driver.as_ref().map(Driver::machine)
    }

    /// Starts every node that is down and not switched off.
    pub(super) fn restart(&mut self) -> Verdict {
        for who in 0..self.hosts.len() {
            if self.node(who).is_some() || self.hosts[who].is_switched_off {
                continue;
            }
            self.explorer.note(|| format!("node {} starts", who + 1));
            let recovered = self.hosts[who].storage.open()?;
            self.checks.written[who].restart(&recovered.entries);
            self.checks.applied[who] = 0;
            let mut config = NodeConfig { incarnation: recovered.incarnation, ..self.config(who) };
            config.levels.max = self.checks.max_levels[who].unwrap_or(config.levels.max);
            if let Some(log) = &self.checks.upgraded {
                config.finished_ids_max = log.recording.dedup_capacity;
            }
            self.hosts[who].driver = Some(Driver::new(Node::new(config, recovered)));
            self.network.record(Process::Node(who), self.hosts[who].storage.crashes);
            self.node_turn(who, Vec::new())?;
        }
        Ok(())
    }

    /// Cuts a node's power.
    pub(super) fn crash(&mut self, who: usize) {
        self.hosts[who].storage.lose_power();
        self.kill(who);
    }

    /// Ends a node's process and resets its connections.
    pub(super) fn kill(&mut self, who: usize) {
        self.explorer.note(|| format!("node {} stops", who + 1));
        let node = Process::Node(who);
        self.hosts[who].driver = None;
        self.network.crash(node);
        self.network.record(node, fold(self.phase, self.hosts[who].storage.crashes));
        self.pending.retain(|pending| pending.who != who);
        if let Some(call) = self.call.as_ref().filter(|call| call.latest.1 == who) {
            self.network.send(node, Process::Client, Message::Reset(call.latest.0));
        }
        if let Some((connection, _)) = self.connection.take_if(|(_, at)| *at == who) {
            self.tell_worker(node, worker::Input::Disconnected { connection });
        }
    }

    /// Advances the clock, and wakes each process that is not paused.
    pub(super) fn advance(&mut self, span: Duration) -> Verdict {
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall + span };
        let micros = self.now.mono.as_micros();
        self.explorer.note(|| format!("the time is {} ms", micros / 1_000));
        let nodes = (0..self.hosts.len()).map(Process::Node);
        for process in nodes.chain([Process::Worker, Process::Client]) {
            if self.network.paused == Some(process) {
                continue;
            }
            self.network.record(process, micros);
            match process {
                Process::Node(who) => self.node_turn(who, vec![Input::Wake])?,
                Process::Worker => self.worker_turn(worker::Input::Wake)?,
                _ => self.client_turn(client::Input::Wake, None)?,
            }
        }
        Ok(())
    }

    pub(super) fn deliver(&mut self, Event { to, message, .. }: Event) -> Verdict {
        let finished = |attempt, result| client::Input::Finished { attempt, result };
        let who = if let Process::Node(who) = to { who } else { 0 };
        match message {
            Message::Node(input) => self.node_turn(who, vec![input]),
            Message::Synced => {
                let n = self.hosts[who].storage.sync();
                self.node_turn(who, vec![Input::Persisted { n }])
            }
            Message::Try(attempt, _) if self.node(who).is_none() => {
                self.network.send(to, Process::Client, Message::Refused(attempt));
                Ok(())
            }
            Message::Try(attempt, request) => {
                let input = self.admit(who, request, Some(attempt));
                self.node_turn(who, vec![input])
            }
            Message::Worker(input) => self.worker_turn(input),
            Message::Reply(attempt, reply) => {
                self.client_turn(finished(attempt, classify(&reply)), Some(reply))
            }
            Message::Reset(attempt) => {
                self.client_turn(finished(attempt, TryResult::Unknown), None)
            }
            Message::Refused(attempt) => {
                self.client_turn(finished(attempt, TryResult::Unreachable), None)
            }
        }
    }

    /// Hands requests directly to a node, in one turn. They are never resent.
    pub(super) fn ask(&mut self, who: usize, requests: Vec<Request>) -> Verdict {
        if self.node(who).is_none() {
            return Ok(());
        }
        self.explorer
            .note(|| format!("node {} receives {:.120}", who + 1, format!("{requests:?}")));
        let inputs = requests.into_iter().map(|request| self.admit(who, request, None)).collect();
        self.node_turn(who, inputs)
    }

    fn admit(&mut self, who: usize, request: Request, attempt: Option<TryId>) -> Input {
        if let Request::Submit(tasks) | Request::Resubmit(tasks) = &request {
            tasks.iter().for_each(|task| self.checks.clients.invoked(task));
        }
        self.tickets += 1;
        let (ticket, committed) = (Ticket(self.tickets), self.checks.chain.len());
        self.network.record(Process::Node(who), fold(ticket.0, committed));
        self.pending.push(Pending { ticket, who, request: request.clone(), committed, attempt });
        Input::Request { ticket, request, by: Requester::default() }
    }

    fn node_turn(&mut self, who: usize, inputs: Vec<Input>) -> Verdict {
        let Some(driver) = &mut self.hosts[who].driver else { return Ok(()) };
        inputs.into_iter().for_each(|input| driver.feed(self.now, input));
        driver.flush(self.now);
        let effects: Vec<Effect> = driver.effects().collect();
        if let Some(driver) = &self.hosts[who].driver {
            let disks = [0, 1, 2].map(|who| &self.hosts[who].storage.model);
            self.checks.on_turn(who, driver.machine(), &effects, &disks)?;
        }
        effects.into_iter().try_for_each(|effect| self.node_effect(who, effect))
    }

    fn node_effect(&mut self, who: usize, effect: Effect) -> Verdict {
        let node = Process::Node(who);
        match effect {
            Effect::Persist(persist) => {
                let begins_batch = self.hosts[who].storage.write(persist);
                if begins_batch {
                    self.network.send(Process::Disk(who), node, Message::Synced);
                }
            }
            Effect::Send(envelope) => {
                let to = Process::Node(envelope.to.0 as usize - 1);
                self.network.send(node, to, Message::Node(Input::Peer(envelope)));
            }
            Effect::Reply { ticket, reply } => {
                self.explorer.note(|| format!("{node} replies {:.120}", format!("{reply:?}")));
                let Some(place) = self.pending.iter().position(|it| it.ticket == ticket) else {
                    return Err(Violation::new("S42", format!("{node} replies twice: {reply:?}")));
                };
                let Pending { request, committed, attempt, .. } = self.pending.remove(place);
                self.checks.on_reply(who, (&request, committed), &reply)?;
                if let Some(attempt) = attempt {
                    self.network.send(node, Process::Client, Message::Reply(attempt, reply));
                }
            }
            Effect::ToWorker { session, frame } => {
                let connection = ConnectionId(session.0);
                self.tell_worker(node, worker::Input::Frame { connection, frame });
            }
            Effect::CloseSession { session } => {
                let connection = ConnectionId(session.0);
                self.tell_worker(node, worker::Input::Disconnected { connection });
            }
            Effect::Halt { .. } => self.switch_off(who),
            // No log grows to a snapshot, and the history database never becomes available.
            _ => {}
        }
        Ok(())
    }

    fn switch_off(&mut self, who: usize) {
        self.hosts[who].is_switched_off = true;
        self.crash(who);
    }

    /// The nodes' addresses, beginning with that of `first`.
    fn servers(&self, first: usize) -> Vec<Box<str>> {
        (0..self.founders).map(|next| address((first + next) % self.founders)).collect()
    }

    /// Starts the client's call, which tries node `first` first.
    pub(super) fn call(&mut self, first: usize, request: Request) -> Verdict {
        let driver = Driver::new(Client::new(CallConfig {
            servers: self.servers(first),
            repeat: ResendPolicy::SameId,
            timeout: Duration::from_secs(3_600),
            try_timeout: Duration::from_secs(2),
            rounds_max: 0,
            seed: 1,
        }));
        self.call = Some(Call { driver, request, latest: (TryId(0), first, false) });
        self.network.record(Process::Client, first as u64);
        self.client_turn(client::Input::Wake, None)
    }

    fn client_turn(&mut self, input: client::Input, reply: Option<Reply>) -> Verdict {
        let Some(call) = &mut self.call else { return Ok(()) };
        call.driver.feed(self.now, input);
        for effect in call.driver.effects() {
            let client::Effect::Send { attempt, server, resend } = effect else { continue };
            call.latest = (attempt, node_at(&server), resend);
            let request = match call.request.clone() {
                Request::Submit(tasks) if resend => Request::Resubmit(tasks),
                request => request,
            };
            let node = Process::Node(call.latest.1);
            self.network.send(Process::Client, node, Message::Try(attempt, request));
        }
        let done = self.call.take_if(|call| call.driver.machine().is_done());
        let Some((call, reply)) = done.zip(reply) else { return Ok(()) };
        s9_final_reply_fits_the_tries(call.latest.2, &reply)?;
        // An operator acts on the reply at once.
        match (call.request, self.reply.insert(reply)) {
            (Request::Members(MembershipRequest::Remove { node }), Reply::Applied { .. }) => {
                self.switch_off(node.0 as usize - 1);
            }
            (_, Reply::Joined(joined)) => {
                self.hosts[joined.id.0 as usize - 1].is_switched_off = false;
                self.restart()?;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn start_worker(&mut self, first: usize) -> Verdict {
        self.worker = Some(Driver::new(Worker::new(WorkerConfig {
            name: "worker".into(),
            instance: INSTANCE,
            slots: 2,
            kinds: vec![KIND.into()],
            queues: Vec::new(),
            labels: Vec::new(),
            servers: self.servers(first),
            lease: LEASE_TTL_MIN,
            failure_report: false,
            durable: false,
        })));
        self.worker_turn(worker::Input::Wake)
    }

    /// Lets the running handler exit, if there is one.
    pub(super) fn end_handler(&mut self, exit: HandlerExit) {
        if let Some(token) = self.handler.take() {
            self.checks.handlers.ended(&(TASK.into(), 1), token);
            self.tell_worker(Process::Handler, worker::Input::Finished { token, exit });
        }
    }

    fn tell_worker(&mut self, from: Process, input: worker::Input) {
        self.network.send(from, Process::Worker, Message::Worker(input));
    }

    fn worker_turn(&mut self, input: worker::Input) -> Verdict {
        let Some(driver) = &mut self.worker else { return Ok(()) };
        driver.feed(self.now, input);
        driver.flush(self.now);
        let effects: Vec<worker::Effect> = driver.effects().collect();
        effects.into_iter().try_for_each(|effect| self.worker_effect(effect))
    }

    fn worker_effect(&mut self, effect: worker::Effect) -> Verdict {
        match effect {
            worker::Effect::Connect { connection, server } => {
                let who = node_at(&server);
                self.connection = self.node(who).map(|_| (connection, who));
                let result = match self.connection {
                    Some(_) => worker::Input::Connected { connection },
                    None => worker::Input::Disconnected { connection },
                };
                self.network.record(Process::Node(who), connection.0);
                self.tell_worker(Process::Node(who), result);
            }
            worker::Effect::Disconnect { connection } => {
                let session = SessionId(connection.0);
                self.tell_node(connection, Input::WorkerDisconnected { session });
            }
            worker::Effect::Send { connection, frame, .. } => {
                if let WorkerFrame::Reports(reports) = &frame {
                    self.checks.finality.worker_reports(reports);
                }
                let session = SessionId(connection.0);
                self.tell_node(connection, Input::Worker { session, frame });
            }
            worker::Effect::StartHandler(assignment) => {
                let Checks { chain, handlers, .. } = &mut self.checks;
                handlers.started(chain.ledger(), INSTANCE, &assignment, |_| false)?;
                self.handler = Some(assignment.token);
                if self.do_handlers_succeed {
                    self.end_handler(HandlerExit::success("result".into()));
                }
            }
            worker::Effect::SignalHandler { token, .. } if self.handler == Some(token) => {
                self.end_handler(HandlerExit::failure("stopped by a signal", true));
            }
            _ => {}
        }
        Ok(())
    }

    fn tell_node(&mut self, connection: ConnectionId, input: Input) {
        if let Some((_, who)) = self.connection.filter(|(open, _)| *open == connection) {
            self.network.send(Process::Worker, Process::Node(who), Message::Node(input));
        }
    }
}

/// What a reply means for the client's retries.
fn classify(reply: &Reply) -> TryResult {
    let rejection = match reply {
        Reply::Rejected(why) => Some(why),
        Reply::Submitted(results) => results.iter().find_map(|result| result.as_ref().err()),
        _ => None,
    };
    match rejection {
        Some(Rejection::NotLeader { leader }) => {
            TryResult::NotLeader { leader: leader.clone().map(|(_, address)| address) }
        }
        Some(Rejection::NoLeader) => TryResult::NotLeader { leader: None },
        Some(Rejection::OutcomeUnknown) => TryResult::Unknown,
        Some(Rejection::Unavailable { .. }) => TryResult::Busy { retry_after_ms: 100 },
        _ => TryResult::Replied,
    }
}
