//! Compares the leader with the reference planner on random workloads that have many more queues,
//! label sets and workers than a simulated cluster. Only these workloads have workers with lists of
//! allowed URLs (S145, L30).
#![cfg(not(madsim))]

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Mutation, Request};
use dtask_core::effect::Effect;
use dtask_core::frame::{AttemptReport, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{Incarnation, InstanceId, NodeId, SessionId, Ticket, Token};
use dtask_core::leader::dispatch::observer::{DispatchEvent, DispatchObserver};
use dtask_core::limits::{LEASE_TTL, TICK};
use dtask_core::log::Recovered;
use dtask_core::machine::{Machine as _, Outbox};
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::rng::Rng;
use dtask_core::spec::ConditionsDraft;
use dtask_core::spec::destination::AllowedUrls;
use dtask_core::spec::{AttemptOutcome, NewTask, Rate, TaskDraft};
use dtask_core::state::{LimitsPatch, Patch};
use dtask_core::time::{Instant, Now, Timestamp};
use dtask_sim::check::planner::{ReferencePlanner, read_destination};

const QUEUES: [&str; 8] = ["a", "b", "c", "d", "shop/a", "shop/b", "shop/c", "bank/a"];
const KINDS: [&str; 3] = ["x", "http", "z"];
/// Destinations, and prefixes of them. No worker lists the last one.
const URLS: [&str; 6] = ["a/", "a/1/", "a/1/x/", "a/2/", "b/", "c/"];
/// Sorted by name.
const LABELS: [(&str, &str); 4] = [("disk", "ssd"), ("gpu", "1"), ("os", "a"), ("worker", "w1")];
const WORKERS: u64 = 24;

/// A single-node leader with random clients and workers.
struct Workload {
    node: Node,
    now: Now,
    rng: Rng,
    out: Outbox<Effect>,
    observer: fn() -> Box<dyn DispatchObserver>,
    /// The latest write that is not acknowledged. While it is pending, entries are in flight.
    unsynced: Option<u64>,
    /// The session and the running attempts of each connected worker.
    workers: BTreeMap<u64, (SessionId, Vec<Token>)>,
    /// The allowed URLs of each worker. They never change, because a new session of a worker
    /// inherits its attempts.
    urls: BTreeMap<u64, Option<AllowedUrls>>,
    /// The submitted tasks, for edits of their payloads.
    tasks: Vec<NewTask>,
    /// Numbers the tasks and the sessions.
    serial: u64,
    starts: usize,
}

impl Workload {
    fn new(seed: u64, observer: fn() -> Box<dyn DispatchObserver>) -> Self {
        let incarnation = Incarnation(1);
        let config = NodeConfig::new(NodeId(1), vec![NodeId(1)], incarnation, seed);
        let config = NodeConfig { read_destination, ..config };
        let disk = Recovered { boot_count: 1, incarnation, ..Recovered::default() };
        Self {
            node: Node::new(config, disk),
            now: Now { mono: Instant::from_micros(1), wall: Timestamp::from_seconds(1_000_000) },
            rng: Rng::new(seed),
            out: Outbox::new(),
            observer,
            unsynced: None,
            workers: BTreeMap::new(),
            urls: BTreeMap::new(),
            tasks: Vec::new(),
            serial: 0,
            starts: 0,
        }
    }

    fn step(&mut self, input: Input) {
        self.node.step(self.now, input, &mut self.out);
    }

    fn turn(&mut self) {
        let span = Duration::from_micros(self.rng.below(TICK.as_micros() as u64));
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall + span };
        if self.rng.chance(1, 100) {
            self.now.wall = self.now.wall.plus_micros(-200_000);
        }
        if let Some(n) = self.unsynced.take_if(|_| self.rng.chance(2, 3)) {
            self.step(Input::Persisted { n });
        }
        self.node.observe_dispatch(self.observer);
        self.step(Input::Flush);
        for effect in Vec::from_iter(self.out.drain()) {
            match effect {
                Effect::Persist(persist) => self.unsynced = Some(persist.n),
                Effect::ToWorker { session, frame: LeaderFrame::Open(attempts) } => {
                    self.starts += attempts.len();
                    let Some((number, worker)) =
                        self.workers.iter_mut().find(|it| it.1.0 == session)
                    else {
                        continue;
                    };
                    worker.1.extend(attempts.iter().map(|attempt| attempt.token));
                    for attempt in attempts.iter().filter(|it| &*it.kind == "http") {
                        let pair =
                            self.urls[number].as_ref().zip(read_destination(&attempt.payload));
                        let is_allowed = pair.is_none_or(|(urls, to)| urls.allows(&to));
                        assert!(is_allowed, "S145: worker {number} does not allow {attempt:?}");
                    }
                }
                _ => {}
            }
        }
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.below(items.len() as u64) as usize]
    }

    /// Each item with a probability of 1 in `whole`.
    fn subset<T: Copy>(&mut self, items: &[T], whole: u64) -> Vec<T> {
        items.iter().copied().filter(|_| self.rng.chance(1, whole)).collect()
    }

    /// A destination, or sometimes a payload without one.
    fn payload(&mut self) -> Bytes {
        let url = self.pick(&URLS);
        if self.rng.chance(1, 10) { "1".into() } else { format!("\"{url}\"").into() }
    }

    fn task(&mut self) -> NewTask {
        self.serial += 1;
        let mut conditions = ConditionsDraft::default();
        if self.rng.chance(1, 2) {
            conditions.require = self.subset(&LABELS, 4);
            conditions.prefer = self.subset(&LABELS, 6);
            conditions.slots = self.rng.chance(1, 8).then(|| self.pick(&[2, 3, 9]));
            conditions.broadcast = self.rng.chance(1, 40);
        }
        let draft = TaskDraft {
            payload: self.payload(),
            id: &self.serial.to_string(),
            kind: self.pick(&KINDS),
            queue: self.pick(&QUEUES),
            priority: Some(self.pick(&[0, 5, 5, 9])),
            key: if conditions.broadcast { "" } else { self.pick(&["", "", "", "k", "l"]) },
            at: self.rng.chance(1, 10).then(|| self.now.wall.plus_micros(300_000)),
            conditions,
            ..TaskDraft::default()
        };
        let task = draft.check().expect("the task is valid");
        self.tasks.push(task.clone());
        task
    }

    fn connect(&mut self, worker: u64) {
        self.serial += 1;
        let session = SessionId(self.serial);
        let queues = match self.rng.below(4) {
            0 => vec![],
            1 => vec!["a"],
            2 => [self.subset(&QUEUES, 6), vec!["shop/*"]].concat(),
            _ => self.subset(&QUEUES, 3),
        };
        let labels = self.subset(&LABELS[..3], 2);
        let kinds = self.rng.range(2, 4) as usize;
        let [allowed, excluded] = [2, 8].map(|whole| {
            Vec::from_iter(self.subset(&URLS[..5], whole).into_iter().map(Box::<str>::from))
        });
        // The first workers have no list, so that classes are split while they have runs.
        let urls =
            (self.serial > 60 && !allowed.is_empty()).then_some(AllowedUrls { allowed, excluded });
        let urls = self.urls.entry(worker).or_insert(urls).clone();
        let hello = Hello {
            name: format!("w{worker}").into(),
            instance: InstanceId(worker + 1),
            slots: self.pick(&[1, 1, 2, 4]),
            kinds: KINDS[..kinds].iter().map(|kind| (*kind).into()).collect(),
            queues: queues.into_iter().map(Into::into).collect(),
            labels: labels.iter().map(|(name, value)| format!("{name}={value}").into()).collect(),
            tokens: Vec::new(),
            draining: self.rng.chance(1, 20),
            lease: LEASE_TTL,
            durable: false,
            app: "".into(),
            urls: urls.map(Box::new),
        };
        self.workers.insert(worker, (session, Vec::new()));
        self.step(Input::Worker { session, frame: WorkerFrame::Hello(hello) });
    }

    /// Finishes or interrupts one attempt of a worker. An idle worker only shows that it is alive.
    fn report(&mut self, worker: u64) {
        let outcome = match self.rng.chance(1, 10) {
            true => AttemptOutcome::Interrupted,
            false => AttemptOutcome::Succeeded,
        };
        let Some((session, tokens)) = self.workers.get_mut(&worker) else { return };
        let report = tokens.pop().map(|token| AttemptReport {
            token,
            outcome,
            started_at: None,
            finished_at: None,
            exit_code: None,
            retryable: true,
            output: Bytes::new(),
            error: "".into(),
            tail: Bytes::new(),
            again_after_ms: None,
            saved: None,
            retry_after_ms: None,
            retry_exactly: false,
            error_class: Default::default(),
            progress: None,
            not_started: false,
            suspension: None,
        });
        let (session, frame) = (*session, WorkerFrame::Reports(Vec::from_iter(report)));
        self.step(Input::Worker { session, frame });
    }

    fn mutation(&mut self) -> Mutation {
        let queue = self.pick(&QUEUES).into();
        let rate = Patch::Set(Rate { starts: self.pick(&[2, 30]), period_ms: 1_000 });
        match self.rng.below(10) {
            0 => Mutation::SetQueuePause {
                queue: "".into(),
                pause: self.rng.chance(1, 8).then(Box::default),
            },
            1 | 2 => {
                Mutation::SetQueuePause { queue, pause: self.rng.chance(1, 3).then(Box::default) }
            }
            3..6 => {
                let new = LimitsPatch {
                    concurrency: self.pick(&[Patch::Clear, Patch::Clear, Patch::Set(2)]),
                    rate: self.pick(&[Patch::Clear, Patch::Clear, rate]),
                    per_key: self.pick(&[Patch::Clear, Patch::Set(1), Patch::Set(3)]),
                    ..LimitsPatch::default()
                };
                Mutation::SetQueueLimits { queue, new }
            }
            6 | 7 if !self.tasks.is_empty() => {
                let back = self.rng.below(self.tasks.len().min(30) as u64) as usize;
                let task = self.tasks[self.tasks.len() - 1 - back].clone();
                let task = Box::new(NewTask { payload: self.payload(), ..task });
                Mutation::Update { task, expected: Default::default() }
            }
            _ => {
                let id = self.rng.below(self.serial).to_string().into();
                Mutation::Cancel { id, run: None, request: None, retry: false }
            }
        }
    }

    /// Performs one random action. A submit has at most `batch` tasks.
    fn act(&mut self, batch: u64) {
        let worker = self.rng.below(WORKERS);
        let request = match self.rng.below(100) {
            0..3 => return self.connect(worker),
            3 => {
                let session = self.workers.remove(&worker).map(|(session, _)| session);
                return session.into_iter().for_each(|session| {
                    self.step(Input::WorkerDisconnected { session });
                });
            }
            4..9 => Request::Mutate(self.mutation()),
            9..16 => Request::Submit((0..=self.rng.below(batch)).map(|_| self.task()).collect()),
            _ => return self.report(worker),
        };
        self.step(Input::Request { ticket: Ticket(self.serial), request, by: Default::default() });
    }
}

fn run(seed: u64, observer: fn() -> Box<dyn DispatchObserver>) {
    println!("seed {seed}");
    let mut workload = Workload::new(seed, observer);
    while !workload.node.is_leading() {
        workload.turn();
    }
    for _ in 0..600 {
        // Small batches leave workers idle, and large ones build a backlog.
        (0..workload.rng.below(24)).for_each(|_| workload.act(1 + seed % 4 * 2));
        workload.turn();
    }
    assert!(workload.starts > 100, "only {} runs started", workload.starts);
}

/// Set `DISPATCH_SEEDS` to try more seeds.
#[test]
fn leader_decides_like_the_reference_planner() {
    let seeds = std::env::var("DISPATCH_SEEDS").map_or(4, |it| it.parse().expect("a number"));
    (0..seeds).for_each(|seed| run(seed, || Box::<ReferencePlanner>::default()));
}

/// A reference planner that misses the pairings, and so keeps slots for runs that have started.
#[derive(Debug, Default)]
struct Forgetful(ReferencePlanner);

impl DispatchObserver for Forgetful {
    fn observe(&mut self, event: DispatchEvent<'_>) {
        if !matches!(event, DispatchEvent::Paired { .. }) {
            self.0.observe(event);
        }
    }
}

#[test]
#[should_panic(expected = "the reference planner reserves another worker")]
fn different_decision_is_detected() {
    (0..4).for_each(|seed| run(seed, || Box::<Forgetful>::default()));
}
