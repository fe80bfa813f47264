//! Drives a worker with random inputs, and checks it against a model of the protocol's guarantees.

use alloc::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::rng::Rng;

const KILL: Duration = secs(12);
const GUARD: Duration = secs(13);

/// The model's view of one attempt.
#[derive(Debug, Default)]
struct ModelAttempt {
    running: bool,
    killed: bool,
    /// When the newest acknowledged `Hello` or heartbeat that covers the attempt was sent.
    lease_from: Instant,
    /// The attempt has finished, and its report is unacknowledged.
    unacknowledged: bool,
    reported: bool,
}

struct RandomRun {
    bench: WorkerHarness,
    rng: Rng,
    next_token: u64,
    attempts: BTreeMap<u64, ModelAttempt>,
    started: BTreeSet<u64>,
    /// Unanswered heartbeats, with their send times and tokens.
    beats: BTreeMap<u64, (Instant, Vec<Token>)>,
    hello: Option<(Instant, Vec<Token>)>,
    answered: Instant,
    connecting: Option<ConnectionId>,
    connects: u32,
    guarded: Option<Instant>,
}

impl RandomRun {
    fn new(seed: u64) -> Self {
        Self {
            bench: WorkerHarness::new(3),
            rng: Rng::new(seed),
            next_token: 1,
            attempts: BTreeMap::new(),
            started: BTreeSet::new(),
            beats: BTreeMap::new(),
            hello: None,
            answered: Instant::default(),
            connecting: None,
            connects: 0,
            guarded: None,
        }
    }

    fn observe(&mut self, effects: Vec<Effect>) {
        let now = self.bench.now.mono;
        for effect in effects {
            match effect {
                Effect::Connect { connection, .. } => {
                    self.connects += 1;
                    self.connecting = Some(connection);
                    (self.hello, self.beats) = (None, BTreeMap::new());
                }
                Effect::ArmWatchdog { until } => self.guarded = Some(until),
                Effect::StartHandler(assignment) => {
                    let token = assignment.token.0;
                    assert!(self.started.insert(token), "{token} starts twice");
                    let attempt = self.attempts.entry(token).or_default();
                    (attempt.running, attempt.lease_from) = (true, self.answered);
                }
                Effect::SignalHandler { token, signal } => {
                    let attempt = self.attempts.get_mut(&token.0).expect("it was opened");
                    assert!(attempt.running, "{token} is signalled and does not run");
                    attempt.killed |= signal == HandlerSignal::Kill;
                }
                Effect::Send { frame: WorkerFrame::Hello(hello), .. } => {
                    self.assert_all_listed(&hello.tokens);
                    self.hello = Some((now, hello.tokens));
                }
                Effect::Send { frame: WorkerFrame::Heartbeat { seq, tokens }, .. } => {
                    self.assert_all_listed(&tokens);
                    self.beats.insert(seq, (now, tokens));
                }
                Effect::Send { frame: WorkerFrame::Reports(list), .. } => {
                    for report in list {
                        let attempt = self.attempts.entry(report.token.0).or_default();
                        assert!(!attempt.running, "{} is reported and runs", report.token);
                        (attempt.unacknowledged, attempt.reported) = (true, true);
                    }
                }
                Effect::Send { .. }
                | Effect::Disconnect { .. }
                | Effect::AllowOutput { .. }
                | Effect::Log(_) => {}
                Effect::Done(_) | Effect::Written { .. } => panic!("{effect:?}"),
            }
        }
        for (token, attempt) in &self.attempts {
            let over = now.since(attempt.lease_from) >= KILL;
            // S11: every handler is killed before its lease ends.
            assert!(!attempt.running || attempt.killed || !over, "{token} outlives its lease");
            // The watchdog's deadline enforces that too, even if the worker hangs.
            let guarded = self.guarded.is_some_and(|until| until <= attempt.lease_from + GUARD);
            assert!(!attempt.running || attempt.killed || guarded, "{token} is not guarded");
        }
        assert!(self.attempts.values().filter(|a| a.running).count() <= 3);
    }

    /// Checks that every running or unacknowledged attempt is listed (P7.2, P7.5).
    fn assert_all_listed(&self, named: &[Token]) {
        for (token, attempt) in &self.attempts {
            if attempt.running || attempt.unacknowledged {
                assert!(named.contains(&Token(*token)), "{token} is omitted");
            }
        }
    }

    fn act(&mut self) {
        let running: Vec<u64> =
            self.attempts.iter().filter(|(_, a)| a.running).map(|(token, _)| *token).collect();
        let joined = self.bench.driver.machine().has_session();
        let effects = match self.rng.below(12) {
            0..=2 => {
                let sleep = self.bench.driver.sleep(self.bench.now).expect("a deadline");
                let span = Duration::from_millis(self.rng.below(4_000)).min(sleep);
                self.bench.advance(span)
            }
            3 if self.rng.chance(1, 6) => {
                self.bench.advance(Duration::from_millis(self.rng.below(15_000)))
            }
            4 if self.rng.chance(1, 3) => self.bench.disconnect(),
            4 if self.rng.chance(1, 2) => {
                self.bench.feed(Input::Transferring { connection: self.bench.connection })
            }
            5 | 6 => match (self.connecting.take(), self.hello.take()) {
                (Some(connection), _) => {
                    self.bench.connection = connection;
                    self.bench.feed(Input::Connected { connection })
                }
                (None, Some((sent, named))) => self.welcome(sent, named),
                (None, None) => vec![],
            },
            7 if joined => {
                let fresh = self.next_token + self.rng.below(3);
                self.next_token = fresh + 1;
                let again = 1 + self.rng.below(fresh);
                self.bench.open([fresh, again])
            }
            8 if !running.is_empty() => {
                let token = running[self.rng.below(running.len() as u64) as usize];
                let attempt = self.attempts.get_mut(&token).expect("it runs");
                (attempt.running, attempt.unacknowledged) = (false, true);
                self.bench.succeed(token)
            }
            9 => match self.beats.pop_last() {
                Some((seq, (sent, named))) => {
                    // Replies arrive in order, so older heartbeats are never answered after this.
                    self.beats.clear();
                    self.renew(seq, sent, named)
                }
                None => vec![],
            },
            10 if joined => {
                let token = Token(1 + self.rng.below(self.next_token + 2));
                self.bench.receive(LeaderFrame::Stop { token, why: StopReason::Cancelled })
            }
            _ => self.acknowledge(),
        };
        self.observe(effects);
    }

    fn welcome(&mut self, sent: Instant, named: Vec<Token>) -> Vec<Effect> {
        self.answered = sent;
        let extends = self.extend(sent, named);
        self.bench.welcome(extends)
    }

    fn renew(&mut self, seq: u64, sent: Instant, named: Vec<Token>) -> Vec<Effect> {
        if !self.bench.driver.machine().has_session() {
            return vec![];
        }
        self.answered = sent;
        let extends = self.extend(sent, named);
        self.bench.receive(LeaderFrame::Renewed { seq, extends })
    }

    /// Renews most of the listed tokens. A finished attempt that is not renewed is forgotten.
    fn extend(&mut self, sent: Instant, mut named: Vec<Token>) -> Vec<Token> {
        named.retain(|token| {
            let extended = self.rng.chance(9, 10);
            if let Some(attempt) = self.attempts.get_mut(&token.0) {
                if extended {
                    // A renewal does not revive a handler that was already fenced.
                    attempt.lease_from = attempt.lease_from.max(sent);
                } else if !attempt.running {
                    attempt.unacknowledged = false;
                }
            }
            extended
        });
        named
    }

    fn acknowledge(&mut self) -> Vec<Effect> {
        if !self.bench.driver.machine().has_session() {
            return vec![];
        }
        let done: Vec<u64> =
            self.attempts.iter().filter(|(_, a)| a.reported).map(|(token, _)| *token).collect();
        for token in &done {
            if let Some(attempt) = self.attempts.get_mut(token) {
                (attempt.unacknowledged, attempt.reported) = (false, false);
            }
        }
        let ranges = done.into_iter().map(|token| (Token(token), Token(token))).collect();
        self.bench.receive(LeaderFrame::Acknowledged(ranges))
    }
}

#[test]
fn random_inputs_break_no_guarantee() {
    let mut started = 0;
    for seed in 0..150 {
        let mut run = RandomRun::new(seed);
        let begin = run.bench.now.mono;
        let effects = run.bench.wake();
        run.observe(effects);
        for _ in 0..400 {
            run.act();
        }
        let seconds = run.bench.now.mono.since(begin).as_secs() as u32;
        assert!(run.connects <= 50 + 20 * seconds, "seed {seed}: {} connects", run.connects);
        started += run.started.len();
    }
    assert!(started > 1_000, "only {started} attempts in 150 runs");
}
