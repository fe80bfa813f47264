//! The transcript interpreter. It turns commands into inputs, and the nodes' effects into output
//! lines.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use dtask_core::api::{Mutation, Request};
use dtask_core::effect::LogEvent;
use dtask_core::frame::{AttachedChunk, LeaderFrame, WorkerFrame};
use dtask_core::id::{InstanceId, NodeId, RunNumber, SessionId, Ticket, Token};
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::state::{MissedFires, RerunKind};
use dtask_core::time::Timestamp;

use super::lines;
use super::words::{CommandLine, span};
use super::worker::ScriptedWorker;
use super::world::{Observation, TranscriptHost};

/// Runs a transcript, and returns its text with the actual output below each command.
pub(crate) fn play(text: &str) -> String {
    let mut script = Interpreter::default();
    let mut out = String::new();
    for line in text.lines() {
        if line.starts_with("->") {
            continue;
        }
        out.push_str(line);
        out.push('\n');
        if !line.is_empty() && !line.starts_with('#') {
            script.command(line);
            for seen in script.lines.drain(..) {
                let _ = writeln!(out, "-> {seen}");
            }
        }
    }
    out
}

/// The state of a running transcript.
#[derive(Default)]
pub(crate) struct Interpreter {
    world: Option<TranscriptHost>,
    began: Timestamp,
    workers: BTreeMap<String, ScriptedWorker>,
    /// The label of each client request, which prefixes its replies.
    asked: BTreeMap<Ticket, String>,
    sessions: u64,
    old: NodeId,
    lines: Vec<String>,
}

impl Interpreter {
    fn world(&mut self) -> &mut TranscriptHost {
        self.world.as_mut().expect("the first command is `cluster`")
    }

    /// Executes one command line.
    pub(crate) fn command(&mut self, line: &str) {
        let line = self.name_nodes(line);
        let words = CommandLine::new(&line);
        let node = |place: usize| NodeId(words.plain(place).parse().expect("a node"));
        match words.plain(0) {
            "cluster" => {
                let snapshot = words.number("snapshot").unwrap_or(16 << 20);
                self.cluster(words.plain(1).parse().expect("a number"), snapshot);
            }
            "advance" => self.advance(span(words.plain(1))),
            "submit" => self.submit(&words),
            "cancel" | "trigger" | "retry" | "delete" | "task" | "attempts" | "wait" | "follow"
            | "change" | "rest" | "rouse" | "hold" | "release" | "dismiss" => self.ask(&words),
            "addresses" => {
                let to = self.to(&words);
                let line = self.world().addresses(to);
                self.lines.push(line);
            }
            "cluster?" => {
                let request = Request::Cluster;
                self.send(&words, String::new(), request);
            }
            // The task's newest reader acknowledges an offset or disconnects.
            "taken" | "gone" => {
                let asked = self.asked.iter().filter(|(_, asked)| *asked == words.plain(1));
                let ticket = asked.map(|(ticket, _)| *ticket).max().expect("a reader");
                let input = match words.number("offset") {
                    Some(offset) => Input::OutputConsumed { ticket, offset },
                    None => Input::Abandon { ticket },
                };
                let to = self.to(&words);
                self.world().deliver(to, input);
            }
            "output" => {
                let offset = words.number("offset").unwrap_or(0);
                let data = words.plain(3).as_bytes().to_vec().into();
                let token = Token(words.plain(2).parse().expect("a token"));
                let attached =
                    words.pipe().map(|pipe| AttachedChunk { pipe, retained_from: offset });
                let frame = WorkerFrame::Output { token, offset, data, end: false, attached };
                self.frame(words.plain(1), frame);
            }
            "join" => self.join(&words),
            "rejoin" => self.rejoin(words.plain(1), words.number("node").map(NodeId)),
            "beat" => self.beat(words.plain(1)),
            "alive" => self.worker(words.plain(1)).alive = true,
            "silent" => self.worker(words.plain(1)).alive = false,
            "report" => self.report(&words),
            "drain" => self.frame(words.plain(1), WorkerFrame::Draining),
            "forget" => {
                // Behave as if the assignment had never arrived.
                let token = Token(words.plain(2).parse().expect("a token"));
                self.worker(words.plain(1)).tokens.retain(|held| *held != token);
            }
            "behind" | "level" => {
                let ScriptedWorker { session, node, .. } = *self.worker(words.plain(1));
                let behind = words.plain(0) == "behind";
                self.world().deliver(node, Input::WorkerBehind { session, behind });
            }
            "leave" => {
                let session = self.worker(words.plain(1)).session;
                self.world().hang_up(session);
            }
            "cut" => self.world().cut(node(1)),
            "heal" => self.world().heal(),
            "crash" => self.world().crash(node(1)),
            "move" => self.world().move_away(node(1)),
            "start" => self.world().start(node(1)),
            "pause" => self.world().pause(node(1)),
            "resume" => self.world().resume(node(1)),
            "shutdown" => self.world().shut_down(node(1)),
            "outbox" => self.world().bound_outbox(words.number("bytes").expect("a number")),
            "gaps" => {
                let gaps = std::mem::take(&mut self.world().gaps);
                self.lines.extend(gaps);
            }
            "restore" => {
                self.world().restore_history(words.number("through"), words.number("epoch"));
            }
            "open" => self.world().open_history(node(1)),
            "history" if words.plain(1) == "none" => self.world().no_history(),
            "history" => self.world().set_history(words.plain(1) == "up"),
            "wall" => {
                let micros = span(&words.plain(1)[1..]).as_micros() as i64;
                let back = words.plain(1).starts_with('-');
                let step = if back { -micros } else { micros };
                match words.number("node") {
                    Some(node) => self.world().step_wall_of(NodeId(node), step),
                    None => self.world().step_wall(step),
                }
            }
            word => panic!("{word} is no command"),
        }
        self.collect_output();
    }

    /// Expands placeholders: LEADER is the leader, FOLLOWER the first other node, and OLD the node
    /// that LEADER last stood for.
    fn name_nodes(&mut self, line: &str) -> String {
        let leader = self.world.as_ref().and_then(TranscriptHost::leader);
        let mut line = line.to_owned();
        if line.contains("LEADER") {
            let leader = leader.expect("a node leads");
            self.old = leader;
            line = line.replace("LEADER", &leader.to_string());
        }
        let follower = if leader == Some(NodeId(1)) { 2 } else { 1 };
        line.replace("FOLLOWER", &follower.to_string()).replace("OLD", &self.old.to_string())
    }

    fn cluster(&mut self, nodes: u64, snapshot: u64) {
        let world = TranscriptHost::new(nodes, snapshot);
        self.began = world.now().wall;
        self.world = Some(world);
        for _ in 0..200 {
            if self.world().leader().is_some() {
                break;
            }
            self.world().advance(Duration::from_millis(50));
        }
        // Times in the output count from when the leader is ready.
        self.began = self.world().now().wall;
    }

    fn advance(&mut self, span: Duration) {
        let mut left = span;
        while !left.is_zero() {
            let passed = self.world().advance(left);
            left -= passed;
            self.collect_output();
            let due: Vec<String> = self
                .workers
                .iter_mut()
                .filter_map(|(name, worker)| {
                    worker.next_beat = worker.next_beat.saturating_sub(passed);
                    (worker.alive && worker.next_beat.is_zero()).then(|| name.clone())
                })
                .collect();
            for name in due {
                self.beat(&name);
                self.collect_output();
            }
        }
    }

    fn to(&mut self, words: &CommandLine<'_>) -> NodeId {
        match words.number("node") {
            Some(node) => NodeId(node),
            None => self.world().leader().unwrap_or(NodeId(1)),
        }
    }

    fn send(&mut self, words: &CommandLine<'_>, what: String, request: Request) {
        let to = self.to(words);
        let ticket = self.world().ask(to, request);
        self.asked.insert(ticket, what);
    }

    fn submit(&mut self, words: &CommandLine<'_>) {
        let task = words.task(self.began);
        let request = if words.plain.contains(&"again") {
            Request::Resubmit(vec![task])
        } else {
            Request::Submit(vec![task])
        };
        self.send(words, words.plain(1).to_owned(), request);
    }

    fn ask(&mut self, words: &CommandLine<'_>) {
        let id: Box<str> = words.plain(1).into();
        let run = words.number("run").map(|run| RunNumber(run as u32));
        let rerun = |id, kind| {
            let request = words.pair("request").map(Into::into);
            let ignore_overlap = words.pair("overlap") == Some("allow");
            let (payload, past) = (None, None);
            Request::Mutate(Mutation::Trigger {
                id,
                kind,
                ignore_overlap,
                payload,
                request,
                retry: false,
                past,
                stored_run: None,
                upstreams: Vec::new(),
            })
        };
        let stale = words.plain.contains(&"stale");
        let request = match words.plain(0) {
            "cancel" => Request::Mutate(Mutation::Cancel {
                id,
                run,
                request: words.pair("request").map(Into::into),
                retry: false,
            }),
            "trigger" => rerun(id, RerunKind::Trigger),
            "retry" => rerun(id, run.map_or(RerunKind::RetryLatest, RerunKind::Retry)),
            "delete" => Request::Mutate(Mutation::Delete {
                id,
                cancel: words.plain.contains(&"running"),
                past: None,
            }),
            "change" => {
                let revision = words.number("revision").map(|revision| revision as u32);
                let expected = dtask_core::api::ExpectedVersion { serial: None, revision };
                Request::Mutate(Mutation::Update {
                    task: Box::new(words.task(self.began)),
                    expected,
                })
            }
            // Pauses and resumes a task. The commands `pause` and `resume` apply to processes.
            "rest" => Request::Mutate(Mutation::Pause { id, note: "".into() }),
            "rouse" => {
                let run = words.plain.contains(&"missed");
                Request::Mutate(Mutation::Resume {
                    id,
                    missed: if run { MissedFires::Run } else { MissedFires::Skip },
                    past: None,
                })
            }
            // Pauses or resumes a queue, or the whole cluster for "-".
            "hold" | "release" => {
                let queue = if &*id == "-" { "".into() } else { id };
                let pause = (words.plain(0) == "hold").then(|| "".into());
                Request::Mutate(Mutation::SetQueuePause { queue, pause })
            }
            "dismiss" => Request::Dismiss { worker: id },
            "wait" => Request::Wait { id, run },
            "attempts" => Request::Attempts { id, with_output: None, stale },
            "follow" => {
                let offset = words.number("offset").unwrap_or(0);
                let attached = words.plain.contains(&"attached");
                Request::Follow { id, token: None, offset, attached }
            }
            _ => Request::Task { id, stale },
        };
        self.send(words, words.plain(1).to_owned(), request);
    }

    fn worker(&mut self, name: &str) -> &mut ScriptedWorker {
        self.workers.get_mut(name).unwrap_or_else(|| panic!("worker {name} has not joined"))
    }

    fn join(&mut self, words: &CommandLine<'_>) {
        let name = words.plain(1);
        let hello = words.hello(InstanceId(self.workers.len() as u64 + 1));
        let node = self.to(words);
        let worker = ScriptedWorker {
            hello,
            session: SessionId(0),
            node,
            tokens: Vec::new(),
            seq: 0,
            alive: words.plain.contains(&"alive"),
            next_beat: Duration::from_secs(3),
        };
        self.workers.insert(name.to_owned(), worker);
        self.rejoin(name, Some(node));
    }

    fn rejoin(&mut self, name: &str, node: Option<NodeId>) {
        self.sessions += 1;
        let session = SessionId(self.sessions);
        let leader = self.world().leader();
        let worker = self.worker(name);
        worker.session = session;
        worker.node = node.or(leader).unwrap_or(worker.node);
        let mut hello = worker.hello.clone();
        hello.tokens.clone_from(&worker.tokens);
        self.frame(name, WorkerFrame::Hello(hello));
    }

    fn frame(&mut self, name: &str, frame: WorkerFrame) {
        let worker = self.worker(name);
        let (session, node) = (worker.session, worker.node);
        self.world().send_frame(session, node, frame);
    }

    fn beat(&mut self, name: &str) {
        let worker = self.worker(name);
        worker.seq += 1;
        worker.next_beat = Duration::from_secs(3);
        let frame = WorkerFrame::Heartbeat { seq: worker.seq, tokens: worker.tokens.clone() };
        self.frame(name, frame);
    }

    fn report(&mut self, words: &CommandLine<'_>) {
        let now = self.world().now().wall;
        self.frame(words.plain(1), WorkerFrame::Reports(vec![words.report(now)]));
    }

    /// Takes the output since the last call.
    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }

    /// Checks that all nodes have the same index and digest (S6), and that each state passes its
    /// audit.
    pub(crate) fn check_states(&mut self) {
        let nodes = self.world().nodes();
        for node in &nodes {
            node.state().check_consistency().expect("a state that adds up");
            let digest = (node.state().applied_index(), node.state().digest());
            let first = nodes[0].state();
            assert_eq!((first.applied_index(), first.digest()), digest);
        }
    }

    /// Reconnects disconnected workers, and completes a random subset of their attempts.
    pub(crate) fn serve_workers(&mut self, rng: &mut Rng) {
        for name in self.workers.keys().cloned().collect::<Vec<_>>() {
            let session = self.worker(&name).session;
            let leader = self.world().leader();
            if !self.world().is_connected(session) && leader.is_some() {
                self.rejoin(&name, leader);
                self.collect_output();
            }
            for token in self.worker(&name).tokens.clone() {
                if rng.chance(1, 3) {
                    self.command(&format!("report {name} {token} ok"));
                }
            }
        }
    }

    /// Turns the observed effects into output lines.
    fn collect_output(&mut self) {
        for seen in self.world().seen() {
            match seen {
                Observation::Answer(ticket, reply) => {
                    let what = self.asked.get(&ticket).cloned().unwrap_or_default();
                    let line = lines::reply(&what, &reply, self.began);
                    self.lines.extend(line);
                }
                Observation::Frame(node, session, frame) => self.on_frame(node, session, frame),
                Observation::Closed(session) => {
                    if let Some(name) = self.name_of(session) {
                        self.lines.push(format!("{name}: disconnected"));
                    }
                }
                Observation::Note(node, note) => self.note(node, &note),
            }
        }
    }

    fn name_of(&self, session: SessionId) -> Option<String> {
        let mut workers = self.workers.iter();
        workers.find(|(_, worker)| worker.session == session).map(|(name, _)| name.clone())
    }

    fn on_frame(&mut self, node: NodeId, session: SessionId, frame: LeaderFrame) {
        let Some(name) = self.name_of(session) else { return };
        let Some(line) = self.worker(&name).on_frame(node, frame) else { return };
        self.lines.push(format!("{name}: {line}"));
    }

    fn note(&mut self, node: NodeId, note: &LogEvent) {
        self.lines.extend(lines::note(node, note, (self.now(), self.began)));
    }

    fn now(&self) -> Timestamp {
        self.world.as_ref().map(|world| world.now().wall).unwrap_or_default()
    }
}
