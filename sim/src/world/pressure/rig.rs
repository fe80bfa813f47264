//! A single-node cluster without faults, whose workers and history database follow a script.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Mutation, Reply, Request, Requester};
use dtask_core::consensus::LogEntry;
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::fair_queue::Principal;
use dtask_core::frame::{AttemptReport, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{Incarnation, InstanceId, NodeId, SessionId, Ticket, Token};
use dtask_core::limits::{LEASE_HEARTBEAT, LEASE_TTL_MIN};
use dtask_core::log::{LogMetadata, Recovered};
use dtask_core::machine::Driver;
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::spec::{AttemptOutcome, NewTask, TaskDraft};
use dtask_core::state::State;
use dtask_core::time::{Instant, Now, Timestamp};

use crate::check::chain::{CommittedLog, WrittenEntries};
use crate::check::clients::ClientRecord;
use crate::check::duties::{Duties, LeaderTurn};
use crate::check::leader::{LeaderChecker, Turn};
use crate::check::offers::WorkerOffers;
use crate::check::{Verdict, Violation, hold};
use crate::world::clock::EPOCHS;

/// The longest time between two turns. A longer one would count as a pause of the process.
pub(super) const STEP: Duration = Duration::from_millis(100);

pub(super) struct Rig {
    driver: Driver<Node>,
    config: NodeConfig,
    /// Everything that the node has written.
    disk: Recovered,
    pub now: Now,
    /// How many further turns pass until a write is durable.
    pub sync_turns: u64,
    /// Each write that is not durable, with the turn before which it will be.
    unsynced: VecDeque<(u64, u64)>,
    turns: u64,
    /// Numbers the tickets and the sessions.
    serial: u64,
    pub workers: BTreeMap<SessionId, Worker>,
    /// The entries and the replies of the latest turn.
    pub proposed: Vec<LogEntry>,
    pub replies: BTreeMap<Ticket, Reply>,
    /// The effects of all turns, until a script takes them.
    pub effects: Vec<Effect>,
    pub chain: CommittedLog,
    written: WrittenEntries,
    promises: ClientRecord,
    checker: LeaderChecker,
    duties: Duties,
    offers: WorkerOffers,
}

/// A connected worker.
pub(super) struct Worker {
    instance: InstanceId,
    pub attempts: BTreeSet<Token>,
    /// When it sends its next heartbeat. `None` while it is silent.
    pub heartbeat_at: Option<Instant>,
}

/// A task of the type `job`.
pub(in crate::world) fn task(id: &str, draft: TaskDraft<'_>) -> NewTask {
    TaskDraft { id, kind: "job", ..draft }.check().expect("the task is valid")
}

/// The introduction of a worker that runs the type `job` in all queues.
pub(in crate::world) fn hello(number: u64, slots: u32) -> Hello {
    Hello {
        name: format!("w{number}").into(),
        instance: InstanceId(number + 1),
        slots,
        kinds: vec!["job".into()],
        queues: Vec::new(),
        labels: Vec::new(),
        tokens: Vec::new(),
        draining: false,
        lease: LEASE_TTL_MIN,
        durable: false,
        app: "".into(),
        urls: None,
    }
}

pub(super) fn report(token: Token, outcome: AttemptOutcome) -> AttemptReport {
    AttemptReport {
        token,
        outcome,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: false,
        output: Bytes::new(),
        error: if outcome == AttemptOutcome::Failed { "scripted" } else { "" }.into(),
        tail: Bytes::new(),
        again_after_ms: None,
        saved: None,
        retry_after_ms: None,
        retry_exactly: false,
        error_class: Default::default(),
        progress: None,
        not_started: false,
        suspension: None,
    }
}

impl Rig {
    /// Starts a node, and waits until it leads at the highest feature level.
    pub(super) fn start(configure: impl FnOnce(&mut NodeConfig)) -> Result<Self, Violation> {
        Self::start_at(Timestamp::from_micros(EPOCHS[0]), configure)
    }

    /// Like [`Self::start`], at the time `wall`.
    pub(super) fn start_at(
        wall: Timestamp,
        configure: impl FnOnce(&mut NodeConfig),
    ) -> Result<Self, Violation> {
        let incarnation = Incarnation(1);
        let mut config = NodeConfig::new(NodeId(1), vec![NodeId(1)], incarnation, 1);
        config.addresses.grpc = "n1:7171".into();
        configure(&mut config);
        let disk = Recovered { boot_count: 1, incarnation, ..Recovered::default() };
        let mut rig = Self {
            driver: Driver::new(Node::new(config.clone(), disk.clone())),
            disk,
            config,
            now: Now { mono: Instant::from_micros(1), wall },
            sync_turns: 0,
            unsynced: VecDeque::new(),
            turns: 0,
            serial: 0,
            workers: BTreeMap::new(),
            proposed: Vec::new(),
            replies: BTreeMap::new(),
            effects: Vec::new(),
            chain: CommittedLog::new(),
            written: WrittenEntries::default(),
            promises: ClientRecord::default(),
            checker: LeaderChecker::default(),
            duties: Duties::default(),
            offers: WorkerOffers::default(),
        };
        rig.run_for(Duration::from_secs(2))?;
        let is_ready =
            rig.driver.machine().is_leading() && rig.state().level() == rig.config.levels.max;
        hold!("L1", is_ready, "a single node does not lead at its own level after 2 s");
        Ok(rig)
    }

    /// Stops the node, and starts it again from its log after `outage`.
    pub(super) fn restart(&mut self, outage: Duration) {
        self.now = Now { mono: self.now.mono + outage, wall: self.now.wall + outage };
        self.disk.boot_count += 1;
        self.driver = Driver::new(Node::new(self.config.clone(), self.disk.clone()));
        self.written.restart(&self.disk.entries);
        (self.unsynced, self.workers, self.checker, self.duties) = Default::default();
    }

    /// Whether the node leads and has no write in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.driver.machine().is_leading() && self.unsynced.is_empty() && self.proposed.is_empty()
    }

    pub(super) const fn state(&self) -> &State {
        self.driver.machine().state()
    }

    pub(super) fn feed(&mut self, input: Input) {
        self.checker.on_input(self.now.mono, self.driver.machine(), &input);
        if let Input::Worker { session, frame } = &input
            && let Some(worker) = self.workers.get(session)
        {
            self.duties.on_frame(self.now.mono, *session, worker.instance, frame);
        }
        self.driver.feed(self.now, input);
    }

    pub(super) fn request(&mut self, principal: Principal, request: Request) -> Ticket {
        match &request {
            Request::Submit(tasks) => tasks.iter().for_each(|task| self.promises.invoked(task)),
            Request::Mutate(Mutation::Update { task, .. }) => self.promises.invoked(task),
            _ => {}
        }
        self.serial += 1;
        let (ticket, by) = (Ticket(self.serial), Requester { actor: None, principal });
        self.feed(Input::Request { ticket, request, by });
        ticket
    }

    pub(super) fn submit(&mut self, tasks: impl IntoIterator<Item = NewTask>) {
        self.request(Principal::Connection(0), Request::Submit(Vec::from_iter(tasks)));
    }

    pub(super) fn mutate(&mut self, mutation: Mutation) {
        self.request(Principal::Connection(0), Request::Mutate(mutation));
    }

    pub(super) fn connect(&mut self, hello: Hello) -> SessionId {
        self.serial += 1;
        let (session, heartbeat_at) =
            (SessionId(self.serial), Some(self.now.mono + LEASE_HEARTBEAT));
        let attempts = hello.tokens.iter().copied().collect();
        let worker = Worker { instance: hello.instance, attempts, heartbeat_at };
        self.workers.insert(session, worker);
        self.feed(Input::Worker { session, frame: WorkerFrame::Hello(hello) });
        session
    }

    pub(super) fn disconnect(&mut self, session: SessionId) {
        self.workers.remove(&session);
        self.feed(Input::WorkerDisconnected { session });
    }

    /// Has a worker report the end of its oldest `count` attempts.
    pub(super) fn finish(&mut self, session: SessionId, count: usize, outcome: AttemptOutcome) {
        let Some(worker) = self.workers.get_mut(&session) else { return };
        let reports = std::iter::from_fn(|| worker.attempts.pop_first())
            .take(count)
            .map(|token| report(token, outcome));
        let frame = WorkerFrame::Reports(reports.collect());
        self.feed(Input::Worker { session, frame });
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Verdict {
        (0..span.as_micros().div_ceil(STEP.as_micros())).try_for_each(|_| self.turn(STEP))
    }

    /// Runs `turns` turns of `span` each, and returns their effects.
    pub(super) fn observe(&mut self, turns: u32, span: Duration) -> Result<Vec<Effect>, Violation> {
        self.effects.clear();
        (0..turns).try_for_each(|_| self.turn(span))?;
        Ok(std::mem::take(&mut self.effects))
    }

    /// Ends the current turn, and begins the next one after `span`.
    pub(super) fn turn(&mut self, span: Duration) -> Verdict {
        let checker = &self.checker;
        self.driver.machine_mut().observe_dispatch(|| checker.observer());
        self.driver.flush(self.now);
        let effects: Vec<Effect> = self.driver.effects().collect();
        self.proposed.clear();
        self.replies.clear();
        effects.iter().try_for_each(|effect| self.perform(effect))?;
        self.check(&effects)?;
        self.effects.extend(effects);

        self.turns += 1;
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall + span };
        while let Some((_, n)) = self.unsynced.pop_front_if(|(turn, _)| *turn <= self.turns) {
            self.feed(Input::Persisted { n });
        }
        let (now, seq) = (self.now.mono, self.turns);
        let heartbeats = self.workers.iter_mut().filter_map(|(session, worker)| {
            *worker.heartbeat_at.as_mut().filter(|at| **at <= now)? = now + LEASE_HEARTBEAT;
            let tokens = worker.attempts.iter().copied().collect();
            Some(Input::Worker { session: *session, frame: WorkerFrame::Heartbeat { seq, tokens } })
        });
        Vec::from_iter(heartbeats).into_iter().for_each(|input| self.feed(input));
        Ok(())
    }

    fn perform(&mut self, effect: &Effect) -> Verdict {
        match effect {
            Effect::Persist(persist) => {
                if let Some(LogMetadata::Formed { cluster, voters }) = &persist.metadata {
                    self.chain.formed(voters);
                    self.disk.formed = Some((*cluster, voters.clone()));
                }
                self.disk.hard_state = persist.hard_state;
                self.disk.entries.extend_from_slice(&persist.entries);
                self.written.on_persist(persist);
                self.unsynced.push_back((self.turns + 1 + self.sync_turns, persist.n));
                self.proposed.extend_from_slice(&persist.entries);
            }
            Effect::Note(LogEvent::Applied { index }) => {
                self.chain.applied(0, &self.written, self.chain.len(), *index, &self.promises)?;
                self.written.trim(*index);
            }
            Effect::Reply { ticket, reply } => _ = self.replies.insert(*ticket, reply.clone()),
            Effect::ToWorker { session, frame: LeaderFrame::Open(attempts) } => {
                if let Some(worker) = self.workers.get_mut(session) {
                    worker.attempts.extend(attempts.iter().map(|attempt| attempt.token));
                }
            }
            Effect::CloseSession { session } => _ = self.workers.remove(session),
            _ => {}
        }
        Ok(())
    }

    fn check(&mut self, effects: &[Effect]) -> Verdict {
        let (now, backlog_limit) = (self.now, self.config.outbox_bytes_max);
        self.duties.s68_nothing_is_early(&LeaderTurn {
            now: now.mono,
            at: now.mono.as_micros(),
            effects,
            state: self.driver.machine().state(),
            chain: &self.chain,
            offers: &self.offers,
            backlog_limit,
            history_through: 0,
        })?;
        let turn = Turn {
            now,
            effects,
            ledger: self.chain.ledger(),
            is_current: true,
            is_degraded: false,
            delivery_bytes_max: self.config.delivery_bytes_max,
            backlog_limit,
        };
        self.checker.check_turn(&mut self.driver, &turn)
    }
}
