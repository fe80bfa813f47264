//! Measures how the cost of a task grows with the classes and workers that the task does not use.
//! The target is at most twice the cost at 100 times as many.
//!
//! Each case runs a single-node leader without I/O, and submits, starts and finishes one task at a
//! time. `cargo bench -p dtask-core --bench dispatch_scaling [FILTER]` prints its CPU time.

use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::frame::{AttemptReport, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{Incarnation, InstanceId, NodeId, SessionId, Ticket, Token};
use dtask_core::limits::{LEASE_TTL, TICK};
use dtask_core::log::Recovered;
use dtask_core::machine::{Machine as _, Outbox};
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::spec::ConditionsDraft;
use dtask_core::spec::{AttemptOutcome, NewTask, TaskDraft};
use dtask_core::state::{LimitsPatch, Patch};
use dtask_core::time::{Instant, Now, Timestamp};

/// The two sizes of a case alternate for this many rounds, and the fastest round of each counts.
const ROUNDS: usize = 5;
/// The kernel counts CPU time in ticks, so each round runs for many of them.
const ROUND_DURATION: Duration = Duration::from_millis(200);

/// A leader with its host and its workers.
struct Cluster {
    node: Node,
    now: Now,
    out: Outbox<Effect>,
    tasks: u64,
    /// Whether workers finish their attempts. If not, they stay busy.
    finishes: bool,
    finished: u64,
}

/// Something that grows. `build` adds `size` of it, and `task` makes each measured task.
struct Case {
    name: &'static str,
    sizes: [u64; 2],
    build: fn(&mut Cluster, u64),
    task: fn(id: u64, size: u64) -> NewTask,
}

const CASES: &[Case] = &[
    Case {
        name: "unmatched label sets",
        sizes: [1_500, 150_000],
        build: |cluster, size| {
            cluster.connect(1, |_| vec![]);
            cluster.fill(size, |id| task(id, "default", &[("host", &id.to_string()), ("os", "a")]));
        },
        task: |id, _| task(id, "default", &[]),
    },
    Case {
        name: "unserved queues",
        sizes: [1_000, 100_000],
        build: |cluster, size| {
            cluster.connect(1, |_| vec!["default".into()]);
            cluster.fill(size, |id| task(id, &format!("queue-{id}"), &[]));
        },
        task: |id, _| task(id, "default", &[]),
    },
    Case {
        name: "queues at their limits",
        sizes: [100, 10_000],
        build: |cluster, size| {
            cluster.connect(100, |_| vec![]);
            for queue in 0..size {
                let rate = dtask_core::spec::Rate { starts: 1, period_ms: 3_600_000 };
                let new = LimitsPatch { rate: Patch::Set(rate), ..LimitsPatch::default() };
                let queue = format!("queue-{queue}").into();
                cluster.request(Request::Mutate(Mutation::SetQueueLimits { queue, new }));
            }
            cluster.fill(2 * size, |id| task(id, &format!("queue-{}", id % size), &[]));
        },
        task: |id, _| task(id, "default", &[]),
    },
    Case {
        name: "workers, plain tasks",
        sizes: [90, 9_000],
        build: |cluster, size| cluster.connect(size, |_| vec![]),
        task: |id, _| task(id, "default", &[]),
    },
    Case {
        name: "workers, tasks that require a label",
        sizes: [90, 9_000],
        build: |cluster, size| cluster.connect(size, |_| vec![]),
        task: |id, _| task(id, "default", &[("os", "a")]),
    },
    Case {
        name: "workers, tasks for one worker each",
        sizes: [90, 9_000],
        build: |cluster, size| cluster.connect(size, |_| vec![]),
        task: |id, size| task(id, "default", &[("worker", &format!("w{}", id % size))]),
    },
    Case {
        name: "workers that also have their own queues",
        sizes: [90, 9_000],
        build: |cluster, size| {
            cluster.connect(size, |worker| vec!["default".into(), format!("own-{worker}").into()]);
        },
        task: |id, _| task(id, "default", &[]),
    },
    Case {
        name: "busy workers with their own backlogs",
        sizes: [90, 9_000],
        build: |cluster, size| {
            cluster.connect(size + 1, |_| vec![]);
            cluster.finishes = false;
            let worker = |id| format!("w{}", id % size);
            cluster.fill(2 * size, |id| task(id, "default", &[("worker", &worker(id))]));
            cluster.finishes = true;
        },
        task: |id, _| task(id, "default", &[("os", "a")]),
    },
];

fn task(id: u64, queue: &str, require: &[(&str, &str)]) -> NewTask {
    let conditions = ConditionsDraft { require: require.to_vec(), ..ConditionsDraft::default() };
    let id = &id.to_string();
    let draft = TaskDraft { id, kind: "resize", queue, conditions, ..TaskDraft::default() };
    draft.check().expect("the task is valid")
}

fn success(token: Token) -> AttemptReport {
    AttemptReport {
        token,
        outcome: AttemptOutcome::Succeeded,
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
    }
}

impl Cluster {
    fn new() -> Self {
        let incarnation = Incarnation(1);
        let mut config = NodeConfig::new(NodeId(1), vec![NodeId(1)], incarnation, 1);
        config.snapshot_log_bytes_min = 1 << 40;
        let disk = Recovered { boot_count: 1, incarnation, ..Recovered::default() };
        let now = Now { mono: Instant::from_micros(1), wall: Timestamp::from_seconds(1_000_000) };
        let (node, out) = (Node::new(config, disk), Outbox::new());
        let mut cluster = Self { node, now, out, tasks: 0, finishes: true, finished: 0 };
        while !cluster.node.is_leading() {
            cluster.now.mono = cluster.now.mono + TICK;
            cluster.settle();
        }
        cluster
    }

    /// Connects workers with 1 slot and the label `os=a`.
    fn connect(&mut self, count: u64, queues: impl Fn(u64) -> Vec<Box<str>>) {
        for worker in 0..count {
            let hello = Hello {
                name: format!("w{worker}").into(),
                instance: InstanceId(worker + 1),
                slots: 1,
                kinds: vec!["resize".into()],
                queues: queues(worker),
                labels: vec!["os=a".into()],
                tokens: Vec::new(),
                draining: false,
                lease: LEASE_TTL,
                durable: false,
                app: "".into(),
                urls: None,
            };
            self.step(Input::Worker {
                session: SessionId(worker),
                frame: WorkerFrame::Hello(hello),
            });
            self.settle();
        }
    }

    fn fill(&mut self, count: u64, task: impl Fn(u64) -> NewTask) {
        let end = self.tasks + count;
        for first in (self.tasks..end).step_by(500) {
            self.request(Request::Submit((first..end.min(first + 500)).map(&task).collect()));
        }
        self.tasks = end;
    }

    fn request(&mut self, request: Request) {
        self.step(Input::Request { ticket: Ticket(1), request, by: Default::default() });
        self.settle();
    }

    fn step(&mut self, input: Input) {
        self.node.step(self.now, input, &mut self.out);
    }

    /// Runs turns until the node needs no more input. The clock stands still.
    fn settle(&mut self) {
        loop {
            self.step(Input::Flush);
            let effects: Vec<Effect> = self.out.drain().collect();
            let inputs: Vec<Input> =
                effects.into_iter().filter_map(|it| self.perform(it)).collect();
            if inputs.is_empty() {
                return;
            }
            inputs.into_iter().for_each(|input| self.step(input));
        }
    }

    fn perform(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Persist(persist) => Some(Input::Persisted { n: persist.n }),
            Effect::OpenHistory { .. } => Some(Input::HistoryReady { epoch: 0, through: 0 }),
            Effect::ToWorker { session, frame: LeaderFrame::Open(attempts) } if self.finishes => {
                self.finished += attempts.len() as u64;
                let reports = attempts.iter().map(|attempt| success(attempt.token)).collect();
                Some(Input::Worker { session, frame: WorkerFrame::Reports(reports) })
            }
            Effect::Reply { reply: Reply::Rejected(why), .. } => panic!("{why:?}"),
            Effect::Reply { reply: Reply::Submitted(results), .. } => {
                assert!(results.iter().all(Result::is_ok), "{results:?}");
                None
            }
            _ => None,
        }
    }

    /// The CPU time per task during one round.
    fn measure(&mut self, task: impl Fn(u64) -> NewTask) -> Duration {
        let (begun, finished, mut tasks) = (cpu(), self.finished, 0);
        while cpu() - begun < ROUND_DURATION {
            (0..20).for_each(|_| self.fill(1, &task));
            tasks += 20;
        }
        assert_eq!(self.finished - finished, u64::from(tasks), "each task must run");
        (cpu() - begun) / tasks
    }
}

/// The CPU time that this process has used, according to the kernel.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/schedstat").expect("this needs Linux");
    let nanos = stat.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.expect("the first field is a number"))
}

fn main() {
    let filter = std::env::args().skip(1).find(|word| !word.starts_with('-')).unwrap_or_default();
    for case in CASES.iter().filter(|case| case.name.contains(&filter)) {
        let mut sides = case.sizes.map(|size| {
            let mut cluster = Cluster::new();
            (case.build)(&mut cluster, size);
            (cluster, size, Duration::MAX)
        });
        for _ in 0..ROUNDS {
            for (cluster, size, best) in &mut sides {
                *best = cluster.measure(|id| (case.task)(id, *size)).min(*best);
            }
        }
        let [(_, few, low), (_, many, high)] = sides;
        let ratio = high.div_duration_f64(low);
        println!("{}: {low:.1?} at {few}, {high:.1?} at {many}, ratio {ratio:.2}", case.name);
    }
}
