//! S91: the contract of the `Client` state machine, checked on the inputs and effects of one call.

use std::time::Duration;

use dtask_core::client::{CallConfig, CallOutcome, Effect, Input, ResendPolicy, TryId, TryResult};
use dtask_core::time::Instant;

use super::{Verdict, hold};

/// The first backoff. Each further one doubles, and jitter shortens it by up to half.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The longest delay that a busy node can request.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The leader hints that are followed between two backoffs.
const HOPS_MAX: u32 = 2;

/// What one call may do next, given the results of its tries.
#[derive(Debug)]
pub struct CallContract {
    config: CallConfig,
    deadline: Instant,
    phase: Phase,
    latest: TryId,
    /// The outcome to report if the call gives up now.
    failure: CallOutcome,
    backoffs: u32,
    hops: u32,
    /// Consecutive tries that did not reach their node.
    unreached: usize,
    /// The tries that went to the next server of the list.
    rotations: usize,
}

#[derive(Debug)]
enum Phase {
    /// The next try is due in this range, at `server` or else at the next server of the list.
    Waiting {
        earliest: Instant,
        latest: Instant,
        server: Option<Box<str>>,
    },
    Sent {
        server: Box<str>,
        until: Instant,
    },
    /// The call must end now.
    Ending(CallOutcome),
    Done,
}

impl CallContract {
    pub fn new(config: CallConfig, now: Instant) -> Self {
        Self {
            deadline: now + config.timeout,
            config,
            phase: Phase::Waiting { earliest: now, latest: now, server: None },
            latest: TryId(0),
            failure: CallOutcome::Unreachable,
            backoffs: 0,
            hops: 0,
            unreached: 0,
            rotations: 0,
        }
    }

    pub fn on_input(&mut self, now: Instant, input: &Input) {
        if let Input::Finished { result, .. } = input {
            self.on_result(now, result);
        }
    }

    /// S91 for the effects of one event-loop iteration, after which the client sleeps for `sleep`.
    pub fn s91_call_keeps_its_contract(
        &mut self,
        now: Instant,
        effects: &[Effect],
        sleep: Option<Duration>,
    ) -> Verdict {
        for effect in effects {
            let is_allowed = self.allows(now, effect);
            hold!("S91", is_allowed, "{effect:?} at {now:?} is wrong for {self:?}");
            match effect {
                Effect::Send { attempt, server, .. } => {
                    let is_hinted = matches!(self.phase, Phase::Waiting { server: Some(_), .. });
                    self.rotations += usize::from(!is_hinted);
                    let until = self.deadline.min(now + self.config.try_timeout);
                    (self.latest, self.phase) =
                        (*attempt, Phase::Sent { server: server.clone(), until });
                }
                Effect::Abandon { .. } => self.on_result(now, &TryResult::Unknown),
                Effect::Done(_) => self.phase = Phase::Done,
            }
        }
        let due = match self.phase {
            Phase::Waiting { latest, .. } => latest.min(self.deadline),
            Phase::Sent { until, .. } => until,
            Phase::Ending(_) => now,
            Phase::Done => return Ok(()),
        };
        let is_on_time = sleep.is_some_and(|sleep| !sleep.is_zero() && now + sleep <= due);
        hold!("S91", is_on_time, "a client sleeps for {sleep:?} at {now:?}: {self:?}");
        Ok(())
    }

    fn allows(&self, now: Instant, effect: &Effect) -> bool {
        match (effect, &self.phase) {
            (
                Effect::Send { attempt, server, resend },
                Phase::Waiting { earliest, server: hint, .. },
            ) => {
                let servers = &self.config.servers;
                (*earliest..self.deadline).contains(&now)
                    && *attempt > self.latest
                    && *resend == (self.failure == CallOutcome::Unknown)
                    && server == hint.as_ref().unwrap_or(&servers[self.rotations % servers.len()])
            }
            (Effect::Abandon { attempt }, Phase::Sent { until, .. }) => {
                *attempt == self.latest && now >= *until
            }
            (Effect::Done(outcome), Phase::Ending(expected)) => outcome == expected,
            (Effect::Done(outcome), Phase::Waiting { .. }) => {
                now >= self.deadline && *outcome == self.failure
            }
            _ => false,
        }
    }

    fn on_result(&mut self, now: Instant, result: &TryResult) {
        let Phase::Sent { server, .. } = &self.phase else { return };
        let server = server.clone();
        let is_write = self.config.repeat != ResendPolicy::Read;
        self.failure = match result {
            _ if self.failure == CallOutcome::Unknown => CallOutcome::Unknown,
            TryResult::Unknown if is_write => CallOutcome::Unknown,
            TryResult::Busy { .. } => CallOutcome::Busy,
            _ => CallOutcome::Unreachable,
        };
        self.unreached = if *result == TryResult::Unreachable { self.unreached + 1 } else { 0 };
        let after =
            |wait, server| Phase::Waiting { earliest: now + wait, latest: now + wait, server };
        let servers = self.config.servers.len();
        self.phase = match result {
            TryResult::Replied => {
                Phase::Ending(CallOutcome::Replied { attempt: self.latest, server })
            }
            TryResult::NotLeader { leader } if leader.is_some() && self.hops < HOPS_MAX => {
                self.hops += 1;
                after(Duration::ZERO, leader.clone())
            }
            TryResult::NotLeader { leader } => {
                self.hops = 0;
                self.back_off(now, leader.clone())
            }
            TryResult::Busy { retry_after_ms } => after(
                Duration::from_millis(*retry_after_ms.max(&1)).min(BUSY_WAIT_MAX),
                Some(server),
            ),
            TryResult::Unreachable
                if self.unreached == servers * self.config.rounds_max as usize =>
            {
                Phase::Ending(self.failure.clone())
            }
            TryResult::Unreachable if !self.unreached.is_multiple_of(servers) => {
                after(Duration::ZERO, None)
            }
            TryResult::Unknown if self.config.repeat == ResendPolicy::Once => {
                Phase::Ending(CallOutcome::Unknown)
            }
            TryResult::Unreachable | TryResult::Unknown => self.back_off(now, None),
        };
    }

    fn back_off(&mut self, now: Instant, server: Option<Box<str>>) -> Phase {
        let wait = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(self.backoffs)).min(BACKOFF_MAX);
        self.backoffs += 1;
        Phase::Waiting { earliest: now + wait / 2, latest: now + wait, server }
    }
}
