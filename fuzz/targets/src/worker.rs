//! Fuzzes the worker state machine with arbitrary frames, timing, handler events and disconnects.
//! Each fencing token must start at most once, slots limit the running handlers, stopped handlers
//! are killed in time, and heartbeats list every held attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arbitrary::{Arbitrary as _, Result, Unstructured};
use bytes::Bytes;
use dtask_core::frame::{Assignment, LeaderFrame, Pipe, WorkerFrame};
use dtask_core::id::{InstanceId, NodeId, RunNumber, SessionId, Token};
use dtask_core::limits;
use dtask_core::machine::Driver;
use dtask_core::spec::StopReason;
use dtask_core::time::Timestamp;
use dtask_core::wire::worker::{decode_leader_frame, encode_leader_frame};
use dtask_core::worker::{
    ConnectionId, Effect, HandlerExit, HandlerSignal, Input, Worker, WorkerConfig,
};
use dtask_proto::v1;
use prost::Message as _;

use crate::host::clock;
use crate::journals;

const SLOTS: u32 = 3;
/// The watchdog's deadline under the shortest lease.
const GUARD: Duration = Duration::from_secs(13);
/// The most steps that one input runs.
const STEPS_MAX: usize = 200;

/// The input plays the leader, the network, the handlers and the clock.
pub(crate) fn run(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let mut harness = WorkerFuzzer::new();
    harness.feed(Input::Wake);
    for _ in 0..STEPS_MAX {
        if u.is_empty() || harness.done || harness.step(&mut u).is_err() {
            break;
        }
    }
}

struct WorkerFuzzer {
    driver: Driver<Worker>,
    micros: u64,
    /// The latest requested connection, and whether it is established.
    connection: Option<(ConnectionId, bool)>,
    /// The running handlers by fencing token, each with whether it was killed.
    running: BTreeMap<u64, bool>,
    started: BTreeSet<u64>,
    /// The sequence number of the latest heartbeat.
    seq: u64,
    /// The watchdog has been given a deadline.
    guarded: bool,
    done: bool,
}

impl WorkerFuzzer {
    fn new() -> Self {
        let config = WorkerConfig {
            name: "w".into(),
            instance: InstanceId(77),
            slots: SLOTS,
            kinds: vec!["exec".into()],
            queues: vec![],
            labels: vec![],
            servers: vec!["a:1".into(), "b:1".into()],
            lease: limits::LEASE_TTL_MIN,
            failure_report: false,
            durable: true,
        };
        Self {
            driver: Driver::new(Worker::new(config)),
            micros: 0,
            connection: None,
            running: BTreeMap::new(),
            started: BTreeSet::new(),
            seq: 0,
            guarded: false,
            done: false,
        }
    }

    fn feed(&mut self, input: Input) {
        let now = clock(self.micros);
        self.driver.feed(now, input);
        self.driver.flush(now);
        let effects: Vec<Effect> = self.driver.effects().collect();
        for effect in effects {
            self.effect(effect);
        }
        assert!(self.driver.machine().running() <= SLOTS as usize);
        assert_eq!(self.driver.machine().running(), self.running.len(), "its own count");
        let held: BTreeSet<u64> = self.driver.machine().tokens().iter().map(|t| t.0).collect();
        assert!(self.running.keys().all(|token| held.contains(token)), "P7.5: all are held");
    }

    fn effect(&mut self, effect: Effect) {
        assert!(!self.done, "nothing follows Done: {effect:?}");
        match effect {
            Effect::Connect { connection, .. } => {
                assert!(self.connection.is_none_or(|(older, _)| older < connection));
                self.connection = Some((connection, false));
            }
            Effect::Disconnect { connection } => {
                if self.connection.is_some_and(|(current, _)| current == connection) {
                    self.connection = Some((connection, false));
                }
            }
            Effect::Send { connection, session, frame } => {
                assert_eq!(self.connection, Some((connection, true)), "it sends where it can");
                assert_eq!(session.is_none(), matches!(frame, WorkerFrame::Hello(_)));
                self.sent(&frame);
            }
            Effect::ArmWatchdog { until } => {
                let now = clock(self.micros).mono;
                assert!(until <= now + GUARD, "P7.4: longer than any lease");
                self.guarded = true;
            }
            Effect::StartHandler(assignment) => {
                let token = assignment.token.0;
                assert!(self.guarded, "P7.4: {token} starts unguarded");
                assert!(self.started.insert(token), "P7.5: {token} starts twice");
                self.running.insert(token, false);
            }
            Effect::SignalHandler { token, signal } => {
                let killed =
                    self.running.get_mut(&token.0).expect("only running handlers are signalled");
                *killed |= signal == HandlerSignal::Kill;
            }
            Effect::Written { token, .. } => {
                assert!(self.running.contains_key(&token.0), "only running handlers are answered")
            }
            Effect::AllowOutput { .. } | Effect::Log(_) => {}
            Effect::Done(_) => {
                assert!(self.running.is_empty(), "it leaves handlers behind");
                self.done = true;
            }
        }
    }

    fn sent(&mut self, frame: &WorkerFrame) {
        match frame {
            WorkerFrame::Hello(hello) => self.check_listed(&hello.tokens),
            WorkerFrame::Heartbeat { seq, tokens } => {
                assert!(*seq > self.seq, "heartbeats are numbered upwards");
                self.seq = *seq;
                self.check_listed(tokens);
            }
            WorkerFrame::Reports(list) => {
                for report in list {
                    assert!(!self.running.contains_key(&report.token.0), "reported while it runs");
                }
            }
            WorkerFrame::Started(_)
            | WorkerFrame::Output { .. }
            | WorkerFrame::Save { .. }
            | WorkerFrame::Progress(_)
            | WorkerFrame::Writes(_)
            | WorkerFrame::Draining => {}
        }
    }

    /// P7.2: checks that `tokens` lists every running handler.
    fn check_listed(&self, tokens: &[Token]) {
        for token in self.running.keys() {
            assert!(tokens.contains(&Token(*token)), "{token} runs and is not named");
        }
    }

    fn step(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        match u.int_in_range(0..=15)? {
            0 | 1 => {
                self.micros += u64::from(u16::arbitrary(u)?) * 100;
                self.feed(Input::Wake);
            }
            2 => self.wake_on_time(),
            3 | 4 => {
                if let Some((connection, connected)) = &mut self.connection
                    && !*connected
                {
                    *connected = true;
                    let connection = *connection;
                    self.feed(Input::Connected { connection });
                }
            }
            5 => {
                let connection = ConnectionId(u.int_in_range(0..=4)?);
                let current = self.connection.map_or(connection, |(current, _)| current);
                let connection = if bool::arbitrary(u)? { current } else { connection };
                if current == connection {
                    self.connection = Some((connection, false));
                }
                self.feed(Input::Disconnected { connection });
            }
            6 | 7 => self.end(u)?,
            8 => {
                if let Some((&token, _)) = self.running.first_key_value() {
                    let data = Bytes::from(vec![b'o'; usize::from(u16::arbitrary(u)?)]);
                    let pipe = *u.choose(&[Pipe::Stdout, Pipe::Stderr])?;
                    self.feed(Input::Output { token: Token(token), pipe, data });
                }
            }
            9 => {
                if let Some((&token, _)) = self.running.last_key_value() {
                    self.feed(Input::Started { token: Token(token) });
                    if u.arbitrary()? {
                        let changes = journals::changes(u)?;
                        self.feed(Input::Write { token: Token(token), changes });
                    }
                }
            }
            10 if u.ratio(1, 4)? => {
                let within = Duration::from_millis(u16::arbitrary(u)?.into());
                self.feed(Input::Drain { within });
            }
            _ => self.frame(u)?,
        }
        Ok(())
    }

    /// Wakes the worker on time for a while, and checks that handlers are killed once their lease
    /// is over.
    fn wake_on_time(&mut self) {
        for _ in 0..400 {
            let before = self.micros;
            let sleep = self.driver.sleep(clock(self.micros)).unwrap_or(GUARD);
            self.micros += (sleep.as_micros() as u64).clamp(1, 500_000);
            self.feed(Input::Wake);
            assert!(self.micros > before);
            if self.done {
                return;
            }
        }
        let silent = self.micros > 60_000_000 && self.connection.is_none_or(|(_, up)| !up);
        if silent {
            assert!(self.running.values().all(|killed| *killed), "P7.4: it outlives its lease");
        }
    }

    fn end(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let tokens: Vec<u64> = self.running.keys().copied().collect();
        if tokens.is_empty() {
            return Ok(());
        }
        let token = *u.choose(&tokens)?;
        self.running.remove(&token);
        let output = match u8::arbitrary(u)? {
            0 => Bytes::from(vec![0; limits::RESULT_BYTES_MAX + 1]),
            len => Bytes::from(vec![1; len.into()]),
        };
        let exit = if bool::arbitrary(u)? {
            HandlerExit::success(output)
        } else {
            HandlerExit::failure("e", bool::arbitrary(u)?)
        };
        self.feed(Input::Finished { token: Token(token), exit });
        Ok(())
    }

    fn frame(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let Some((connection, true)) = self.connection else { return Ok(()) };
        let frame = match u.int_in_range(0..=12)? {
            0 => {
                let len = usize::from(u8::arbitrary(u)?).min(u.len());
                let message = v1::LeaderToWorker::decode(u.bytes(len)?).ok();
                let Some(frame) = message.and_then(|m| decode_leader_frame(m).ok()) else {
                    return Ok(());
                };
                frame
            }
            1..=3 => LeaderFrame::Welcome {
                session: SessionId(u.int_in_range(1..=3)?),
                lease_ttl_ms: *u.choose(&[15_000, 15_000, 1, 1_000, u64::MAX])?,
                heartbeat_ms: *u.choose(&[3_000, 3_000, 1, u64::MAX])?,
                extends: self.tokens(u)?,
            },
            4..=6 => LeaderFrame::Open(self.assignments(u)?),
            7 | 8 => {
                let seq = if u.ratio(7, 8)? { self.seq } else { u64::arbitrary(u)? };
                LeaderFrame::Renewed { seq, extends: self.tokens(u)? }
            }
            9 => {
                let why = *u.choose(&[
                    StopReason::Cancelled,
                    StopReason::TimedOut,
                    StopReason::Terminated,
                ])?;
                LeaderFrame::Stop { token: token(u)?, why }
            }
            10 => {
                let (a, b) = (token(u)?, token(u)?);
                LeaderFrame::Acknowledged(vec![(a.min(b), a.max(b))])
            }
            11 => {
                let attached = bool::arbitrary(u)?;
                LeaderFrame::Follow { token: token(u)?, offset: u64::arbitrary(u)?, attached }
            }
            _ if u.ratio(1, 2)? => {
                let token = self.running.keys().next_back().map_or(token(u)?, |it| Token(*it));
                LeaderFrame::Written(vec![journals::written(u, token)?])
            }
            _ if u.ratio(1, 6)? => LeaderFrame::Refused { reason: "no".into() },
            _ if u.ratio(1, 12)? => LeaderFrame::Dismiss,
            _ if bool::arbitrary(u)? => {
                LeaderFrame::Unfollow { token: token(u)?, attached: bool::arbitrary(u)? }
            }
            _ if bool::arbitrary(u)? => {
                LeaderFrame::Taken { token: token(u)?, offset: u16::arbitrary(u)?.into() }
            }
            _ => LeaderFrame::NotLeader { leader: Some((NodeId(1), "c:1".into())) },
        };
        let wire = encode_leader_frame(frame.clone());
        assert_eq!(decode_leader_frame(wire).as_ref(), Ok(&frame));
        self.feed(Input::Frame { connection, frame });
        Ok(())
    }

    /// Most of the held fencing tokens, as a leader would extend them.
    fn tokens(&self, u: &mut Unstructured<'_>) -> Result<Vec<Token>> {
        let mut tokens = Vec::new();
        for held in self.driver.machine().tokens() {
            if u.ratio(7, 8)? {
                tokens.push(held);
            }
        }
        if u.ratio(1, 8)? {
            tokens.push(token(u)?);
        }
        Ok(tokens)
    }

    fn assignments(&self, u: &mut Unstructured<'_>) -> Result<Vec<Assignment>> {
        let mut list = Vec::new();
        for _ in 0..u.int_in_range(1..=4)? {
            list.push(Assignment {
                token: token(u)?,
                task_id: "t".into(),
                task_name: "".into(),
                run: RunNumber(1),
                attempt: 1,
                kind: if u.ratio(7, 8)? { "exec".into() } else { "other".into() },
                payload: Bytes::new(),
                scheduled_for: Timestamp::default(),
                moved_from: None,
                run_timeout_ms: *u.choose(&[0, 1, 5_000, u64::MAX])?,
                step: "".into(),
                upstreams: Bytes::new(),
                timezone: Box::default(),
                saved: Bytes::new(),
                queue: "".into(),
                tags: Vec::new(),
                trace: dtask_core::spec::TraceContext::default(),
                journal: u.ratio(1, 4)?.then(Vec::new),
                stores_error_class: true,
                follows_unknown_outcome: false,
                accepts_held_entries: false,
                at_most_once: false,
                key_run: None,
            });
        }
        Ok(list)
    }
}

/// Usually a small fencing token, so that tokens collide.
fn token(u: &mut Unstructured<'_>) -> Result<Token> {
    Ok(Token(match u8::arbitrary(u)? {
        255 => (1 << 53) - 1,
        n => 1 + u64::from(n) % 24,
    }))
}
