//! The state machine of one client call. It finds the leader, retries with backoff, and
//! distinguishes "nothing was done" from "the outcome is unknown".
//!
//! The request is opaque here: the host sends it, keeps the reply and reports the result of each
//! try. The CLI and the simulators drive the same machine.

pub mod io;
#[cfg(test)]
mod tests;

pub use io::{CallConfig, CallOutcome, Effect, Input, ResendPolicy, TryId, TryResult};

use alloc::boxed::Box;
use core::time::Duration;

use crate::machine::{Deadline, Machine, Outbox, WakeTime};
use crate::rng::Rng;
use crate::time::{Instant, Now};

/// The initial backoff between two rounds over the servers.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff, and so the longest delay in finding a new leader.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The longest delay that a busy node can request.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of leader redirects that are followed without a backoff.
const HOPS_MAX: u8 = 2;

/// The state machine of one call.
#[derive(Debug)]
pub struct Client {
    config: CallConfig,
    rng: Rng,
    /// The call's deadline, set by the first step.
    deadline: Option<Instant>,
    state: CallState,
    attempt: TryId,
    /// The index of the server to try next if there is no leader hint.
    next: usize,
    hint: Option<Box<str>>,
    hops: u8,
    waits: u32,
    /// Consecutive tries that did not reach their node.
    unreached: u32,
    /// An earlier try may have taken effect. Upholds S91: this is never reset.
    maybe_applied: bool,
    /// The latest try found its node busy.
    busy: bool,
}

#[derive(Debug)]
enum CallState {
    Waiting { until: Instant },
    Sent { server: Box<str>, until: Instant },
    Done,
}

impl Client {
    pub const fn new(config: CallConfig) -> Self {
        let rng = Rng::new(config.seed);
        Self {
            config,
            rng,
            deadline: None,
            state: CallState::Waiting { until: Instant::from_micros(0) },
            attempt: TryId(0),
            next: 0,
            hint: None,
            hops: 0,
            waits: 0,
            unreached: 0,
            maybe_applied: false,
            busy: false,
        }
    }

    pub const fn is_done(&self) -> bool {
        matches!(self.state, CallState::Done)
    }

    fn tick(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let until = *self.deadline.get_or_insert(now + self.config.timeout);
        let late = matches!(&self.state, CallState::Sent { until, .. } if now >= *until);
        if late {
            out.push(Effect::Abandon { attempt: self.attempt });
            self.on_result(now, TryResult::Unknown, out);
        }
        if self.is_done() {
            return;
        }
        if now >= until {
            return self.give_up(out);
        }
        if let CallState::Waiting { until: at } = self.state
            && now >= at
        {
            let server = self.next_server();
            self.attempt.0 += 1;
            let (attempt, resend) = (self.attempt, self.maybe_applied);
            out.push(Effect::Send { attempt, server: server.clone(), resend });
            let at = (now + self.config.try_timeout).min(until);
            self.state = CallState::Sent { server, until: at };
        }
    }

    fn on_result(&mut self, now: Instant, result: TryResult, out: &mut Outbox<Effect>) {
        let CallState::Sent { server, .. } = &mut self.state else { return };
        let server = core::mem::take(server);
        self.busy = false;
        let unreached = core::mem::take(&mut self.unreached);
        match result {
            TryResult::Replied => {
                let outcome = CallOutcome::Replied { attempt: self.attempt, server };
                self.finish(outcome, out);
            }
            TryResult::NotLeader { leader: Some(leader) } if self.hops < HOPS_MAX => {
                self.hops += 1;
                self.hint = Some(leader);
                self.state = CallState::Waiting { until: now };
            }
            TryResult::NotLeader { leader } => {
                self.hops = 0;
                self.hint = leader;
                self.back_off(now);
            }
            TryResult::Busy { retry_after_ms } => {
                self.busy = true;
                self.hint = Some(server);
                let wait = Duration::from_millis(retry_after_ms.max(1)).min(BUSY_WAIT_MAX);
                self.state = CallState::Waiting { until: now + wait };
            }
            TryResult::Unreachable => {
                self.unreached = unreached + 1;
                let servers = u32::try_from(self.config.servers.len()).unwrap_or(u32::MAX).max(1);
                let rounds = self.unreached / servers;
                if self.config.rounds_max > 0 && rounds >= self.config.rounds_max {
                    return self.give_up(out);
                }
                // Try every server before the first backoff, so that one dead node adds no delay.
                if self.unreached.is_multiple_of(servers) {
                    self.back_off(now);
                } else {
                    self.state = CallState::Waiting { until: now };
                }
            }
            TryResult::Unknown => {
                match self.config.repeat {
                    ResendPolicy::Read => {}
                    ResendPolicy::SameId => self.maybe_applied = true,
                    ResendPolicy::Once => return self.finish(CallOutcome::Unknown, out),
                }
                self.back_off(now);
            }
        }
    }

    fn back_off(&mut self, now: Instant) {
        let full = (BACKOFF_MIN * (1 << self.waits.min(8))).min(BACKOFF_MAX);
        self.waits = self.waits.saturating_add(1);
        let micros = u64::try_from(full.as_micros()).unwrap_or(u64::MAX);
        let wait = Duration::from_micros(self.rng.range(micros / 2, micros));
        self.state = CallState::Waiting { until: now + wait };
    }

    fn give_up(&mut self, out: &mut Outbox<Effect>) {
        let outcome = if self.maybe_applied {
            CallOutcome::Unknown
        } else if self.busy {
            CallOutcome::Busy
        } else {
            CallOutcome::Unreachable
        };
        self.finish(outcome, out);
    }

    fn finish(&mut self, outcome: CallOutcome, out: &mut Outbox<Effect>) {
        self.state = CallState::Done;
        out.push(Effect::Done(outcome));
    }

    fn next_server(&mut self) -> Box<str> {
        if let Some(hint) = self.hint.take() {
            return hint;
        }
        let server = self.config.servers.get(self.next).cloned().unwrap_or_default();
        self.next = (self.next + 1) % self.config.servers.len().max(1);
        server
    }
}

impl Machine for Client {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        match input {
            Input::Wake | Input::Flush => {}
            Input::Finished { attempt, result } => {
                if attempt == self.attempt {
                    self.on_result(now.mono, result, out);
                }
            }
        }
        if !self.is_done() {
            self.tick(now.mono, out);
        }
    }

    fn next_deadline(&self) -> Option<Deadline> {
        let (at, why) = match &self.state {
            CallState::Waiting { until } => (*until, "send the request"),
            CallState::Sent { until, .. } => (*until, "the answer is late"),
            CallState::Done => return None,
        };
        let (at, why) = match self.deadline {
            Some(until) if until < at => (until, "patience ends"),
            Some(_) | None => (at, why),
        };
        Some(Deadline { at: WakeTime::Mono(at), why })
    }

    fn wake() -> Input {
        Input::Wake
    }

    fn flush() -> Input {
        Input::Flush
    }
}
