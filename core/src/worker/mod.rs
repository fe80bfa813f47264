//! The worker state machine. It runs assigned attempts, keeps their results until they are
//! acknowledged, and stops handlers whose leases cannot be renewed.
//!
//! `link` manages the session with the leader, `attempts` tracks the attempts, and this file
//! connects the two. The host runs the handlers.

pub mod config;
pub mod durable;
pub mod io;

mod attached;
mod attempt;
mod attempts;
mod link;
mod live;
#[cfg(test)]
mod tests;
mod tokens;
mod updates;

pub use attached::write_cost;
pub use config::WorkerConfig;
pub use io::{
    AttemptName, AttemptProblem, ConnectionId, Effect, HandlerExit, HandlerSignal, Input,
    WorkerEvent, WorkerExit,
};

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use attempt::FenceTimeouts;
use attempts::{AssignmentContext, WorkerAttempts};
use config::{DISMISS_TIMEOUT, FINAL_ACK_WAIT, OUTPUT_PERIOD};
use link::LeaderLink;

use crate::frame::{Assignment, Hello, LeaderFrame, WorkerFrame};
use crate::id::{SessionId, Token};
use crate::limits;
use crate::machine::{Deadline, Machine, Outbox, WakeTime};
use crate::rng::Rng;
use crate::spec::AttemptOutcome;
use crate::spec::destination::AllowedUrls;
use crate::time::{Instant, Now};

/// The state machine of one worker process.
#[derive(Debug)]
pub struct Worker {
    config: WorkerConfig,
    urls: Option<Box<AllowedUrls>>,
    link: LeaderLink,
    attempts: WorkerAttempts,
    /// The number of the latest heartbeat.
    seq: u64,
    /// The earliest time for the next chunk of live output.
    output_at: Instant,
    drain: Option<DrainState>,
    refused: Option<Box<str>>,
    done: bool,
}

/// The progress of a graceful shutdown.
#[derive(Debug)]
struct DrainState {
    /// Attempts that are still running at this time are interrupted.
    deadline: Instant,
    interrupted: bool,
    /// The heartbeat sent after `Draining`. Its reply proves that the leader has read that frame.
    marker: Option<u64>,
    /// The leader has seen `Draining`, and assigns nothing more.
    confirmed: bool,
    /// The deadline for the last acknowledgements, set once nothing is running.
    exit_at: Option<Instant>,
    /// How far a bulk transfer can postpone `exit_at`.
    exit_limit: Option<Instant>,
}

impl DrainState {
    const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            interrupted: false,
            marker: None,
            confirmed: false,
            exit_at: None,
            exit_limit: None,
        }
    }
}

impl Worker {
    pub fn new(config: WorkerConfig) -> Self {
        let rng = Rng::new(config.instance.0).fork("reconnect");
        Self {
            link: LeaderLink::new(config.servers.clone(), rng),
            attempts: WorkerAttempts::new(config.slots, FenceTimeouts::of(config.lease)),
            // A failure report exits as soon as the leader has received it.
            drain: config.failure_report.then(|| DrainState::until(Instant::default())),
            config,
            urls: None,
            seq: 0,
            output_at: Instant::default(),
            refused: None,
            done: false,
        }
    }

    /// Sets the time from SIGTERM to SIGKILL, which is [`limits::STOP_GRACE`] by default. A handler
    /// is killed before its lease ends, whatever this value is.
    #[must_use]
    pub const fn with_kill_grace(mut self, grace: Duration) -> Self {
        self.attempts.kill_grace = grace;
        self
    }

    /// Asks the leader for only those `http` tasks that `urls` allows.
    #[must_use]
    pub fn with_urls(self, urls: Option<AllowedUrls>) -> Self {
        Self { urls: urls.map(Box::new), ..self }
    }

    pub const fn running(&self) -> usize {
        self.attempts.running()
    }

    /// The fencing tokens of all running or unacknowledged attempts, in ascending order.
    pub fn tokens(&self) -> Vec<Token> {
        self.attempts.tokens()
    }

    pub const fn has_session(&self) -> bool {
        self.link.session().is_some()
    }

    pub const fn is_done(&self) -> bool {
        self.done
    }

    fn send_hello(&mut self, now: Now, out: &mut Outbox<Effect>, connection: ConnectionId) {
        if !self.link.connected(now.mono) {
            return;
        }
        let hello = Hello {
            name: self.config.name.clone(),
            instance: self.config.instance,
            slots: self.config.slots,
            kinds: self.config.kinds.clone(),
            queues: self.config.queues.clone(),
            labels: self.config.labels.clone(),
            tokens: self.attempts.tokens(),
            draining: self.drain.is_some(),
            lease: self.config.lease,
            durable: self.config.durable,
            app: "".into(),
            urls: self.urls.clone(),
        };
        let frame = WorkerFrame::Hello(hello);
        out.push(Effect::Send { connection, session: None, frame });
    }

    fn on_frame(&mut self, now: Now, frame: LeaderFrame, out: &mut Outbox<Effect>) {
        match frame {
            LeaderFrame::Welcome { session, lease_ttl_ms, heartbeat_ms, extends } => {
                let granted = Duration::from_millis(lease_ttl_ms);
                let fence = FenceTimeouts::of(granted.min(self.config.lease));
                self.on_welcome(now, session, fence, heartbeat_ms, extends, out);
            }
            LeaderFrame::NotLeader { leader } => {
                self.attempts.on_session_ended();
                self.link.redirected(now.mono, leader.map(|(_, address)| address), out);
            }
            LeaderFrame::Refused { reason } => {
                self.link.close(out);
                self.attempts.on_session_ended();
                self.refused = Some(reason);
                self.attempts.stop_all(
                    AttemptOutcome::Interrupted,
                    now.mono + self.attempts.kill_grace,
                    out,
                );
            }
            frame if self.link.session().is_none() => {
                drop(frame);
                self.disconnect(now, "protocol error: message before the handshake", out);
            }
            LeaderFrame::Open(list) => self.open(now, list, out),
            LeaderFrame::Renewed { seq, extends } => {
                if let Some(sent) = self.link.renewed(seq) {
                    self.attempts.extend(now.mono, sent, seq, extends, out);
                    if let Some(drain) = &mut self.drain {
                        drain.confirmed |= drain.marker.is_some_and(|marker| seq >= marker);
                    }
                }
            }
            LeaderFrame::Dismiss => {
                if self.drain.is_none() {
                    out.push(Effect::Log(WorkerEvent::Dismissed));
                }
                // There is no deadline for this drain, because each handler has its own timeout.
                self.begin_drain(now.mono, DISMISS_TIMEOUT);
            }
            LeaderFrame::Stop { token, why } => self.attempts.stop(now.mono, token, why, out),
            LeaderFrame::Acknowledged(ranges) => self.attempts.acknowledged(&ranges),
            LeaderFrame::Follow { token, offset, attached: true } => {
                self.attempts.follow_attached(token, offset, out);
            }
            LeaderFrame::Follow { token, offset, attached: false } => {
                self.attempts.follow(token, offset);
            }
            LeaderFrame::Unfollow { token, attached: true } => {
                self.attempts.unfollow_attached(now.mono, token, out);
            }
            LeaderFrame::Unfollow { token, attached: false } => self.attempts.unfollow(token),
            LeaderFrame::Taken { token, offset } => {
                self.attempts.on_output_acked(token, offset, out)
            }
            LeaderFrame::Written(answers) => self.attempts.written(answers, out),
        }
    }

    fn on_welcome(
        &mut self,
        now: Now,
        session: SessionId,
        fence: FenceTimeouts,
        heartbeat_ms: u64,
        extends: Vec<Token>,
        out: &mut Outbox<Effect>,
    ) {
        // Clamp the interval, so that a faulty leader cannot silence the worker or make it flood.
        let every = Duration::from_millis(heartbeat_ms.max(100)).min(limits::LEASE_HEARTBEAT);
        let Some(sent) = self.link.on_welcome(session, every, out) else {
            return self.disconnect(now, "protocol error: second handshake", out);
        };
        // The `Hello` listed every attempt, because none is assigned before the `Welcome`.
        self.attempts.extend(now.mono, sent, u64::MAX, extends, out);
        self.attempts.on_session_started(now.mono, fence);
        if let Some(drain) = &mut self.drain {
            drain.marker = None;
        }
    }

    fn open(&mut self, now: Now, list: Vec<Assignment>, out: &mut Outbox<Effect>) {
        let Some(lease_from) = self.link.last_acked() else { return };
        if self.attempts.len() + list.len() > limits::WORKER_HELD_MAX {
            return self.disconnect(
                now,
                "protocol error: the leader assigned too many attempts",
                out,
            );
        }
        // Frames arrive in order, so the leader started these leases after it answered the newest
        // acknowledged heartbeat. `lease_from` is its send time, so the worker's lease ends first.
        let refusal = if self.config.failure_report {
            let why = "the worker process died, and its handlers were killed";
            Some((AttemptOutcome::Lost, why))
        } else {
            let draining = self.drain.is_some();
            draining.then_some((AttemptOutcome::Interrupted, "the worker is shutting down"))
        };
        let context = AssignmentContext { lease_from, first_heartbeat: self.seq + 1, refusal };
        for assignment in list {
            self.attempts.open(now, assignment, context, out);
        }
    }

    fn disconnect(&mut self, now: Now, why: &'static str, out: &mut Outbox<Effect>) {
        self.attempts.on_session_ended();
        self.link.disconnect(now.mono, why, out);
    }

    fn transferring(&mut self, now: Instant) {
        self.link.transferring(now, self.config.lease);
        if let Some(DrainState { exit_at: Some(until), exit_limit, .. }) = &mut self.drain {
            let limit = *exit_limit.get_or_insert(now + self.config.lease);
            *until = (now + FINAL_ACK_WAIT).min(limit);
        }
    }

    fn begin_drain(&mut self, now: Instant, within: Duration) {
        let deadline = now + within;
        match &mut self.drain {
            Some(drain) => drain.deadline = drain.deadline.min(deadline),
            None => self.drain = Some(DrainState::until(deadline)),
        }
    }

    /// Handles the deadlines of the link and of a drain.
    fn tick(&mut self, now: Now, out: &mut Outbox<Effect>) {
        let joined = self.has_session();
        self.link.tick(now.mono, out);
        if joined && !self.has_session() {
            self.attempts.on_session_ended();
        }
        if let Some(drain) = &mut self.drain
            && now.mono >= drain.deadline
            && !drain.interrupted
        {
            drain.interrupted = true;
            let kill_at = now.mono + self.attempts.kill_grace;
            self.attempts.stop_all(AttemptOutcome::Interrupted, kill_at, out);
        }
    }

    fn flush_frames(&mut self, now: Now, out: &mut Outbox<Effect>) {
        let Some((connection, session)) = self.link.session() else { return };
        let mut send = |frame| {
            out.push(Effect::Send { connection, session: Some(session), frame });
        };
        let mut beat = self.link.heartbeat_due(now.mono);
        if let Some(drain) = &mut self.drain
            && !drain.confirmed
            && drain.marker.is_none()
        {
            send(WorkerFrame::Draining);
            drain.marker = Some(self.seq + 1);
            beat = true;
        }
        if let Some(started) = self.attempts.take_started() {
            send(started);
        }
        let paced = now.mono >= self.output_at && self.attempts.has_unsent_output();
        if paced {
            self.output_at = now.mono + OUTPUT_PERIOD;
        }
        self.attempts.take_output(paced, &mut send);
        self.attempts.take_attached(&mut send);
        if let Some(reports) = self.attempts.take_reports() {
            send(reports);
        }
        self.attempts.take_updates(now.mono, &mut send);
        if beat {
            self.seq += 1;
            send(WorkerFrame::Heartbeat { seq: self.seq, tokens: self.attempts.tokens() });
            self.link.heartbeat_sent(now.mono, self.seq);
        }
    }

    fn finish(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        if self.attempts.is_busy() {
            return;
        }
        let results = self.attempts.len();
        let exit = if let Some(reason) = self.refused.take() {
            Some(WorkerExit::Refused { reason })
        } else if let Some(drain) = &mut self.drain {
            let until = *drain.exit_at.get_or_insert(now + FINAL_ACK_WAIT);
            // A failure report must wait for the leader even without a session.
            let unconfirmed =
                !drain.confirmed && (self.config.failure_report || self.link.session().is_some());
            match results {
                0 if !unconfirmed || now >= until => Some(WorkerExit::Drained),
                0 => None,
                results => (now >= until).then_some(WorkerExit::Unacknowledged { results }),
            }
        } else {
            None
        };
        if let Some(exit) = exit {
            self.link.close(out);
            self.done = true;
            out.push(Effect::Done(exit));
        }
    }
}

impl Machine for Worker {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        if self.done {
            return;
        }
        // Upholds S92: deadlines come before any input. After a pause, the lease must expire before
        // the frame that would have extended it is read.
        self.attempts.expire(now.mono, out);
        match input {
            Input::Wake => self.tick(now, out),
            Input::Flush => {
                self.tick(now, out);
                self.attempts.update_watchdog(out);
                self.flush_frames(now, out);
                self.finish(now.mono, out);
            }
            Input::Connected { connection } => {
                if self.link.is_current(connection) {
                    self.send_hello(now, out, connection);
                }
            }
            Input::Disconnected { connection } => {
                if self.link.is_current(connection) {
                    self.attempts.on_session_ended();
                    self.link.disconnected(now.mono, out);
                }
            }
            Input::Transferring { connection } => {
                if self.link.is_current(connection) {
                    self.transferring(now.mono);
                }
            }
            Input::Frame { connection, frame } => {
                if self.link.is_current(connection) {
                    self.on_frame(now, frame, out);
                }
            }
            Input::Started { token } => self.attempts.started(now.wall, token),
            Input::Attached { token } => {
                self.attempts.attach(token, self.has_session().then_some(now.mono));
            }
            Input::Output { token, pipe, data } => self.attempts.output(token, pipe, data),
            Input::Progress { token, progress } => {
                self.attempts.record_update(token, |updates| updates.progress(progress));
            }
            Input::Saved { token, data } => {
                self.attempts.record_update(token, |updates| updates.save(data))
            }
            Input::Write { token, changes } => {
                self.attempts.record_update(token, |updates| updates.write(token, changes));
            }
            Input::Finished { token, exit } => self.attempts.finished(now, token, exit, out),
            Input::Drain { within } => self.begin_drain(now.mono, within),
        }
    }

    fn next_deadline(&self) -> Option<Deadline> {
        if self.done {
            return None;
        }
        let attempts = self.attempts.next_due().map(|at| (at, "stop a handler"));
        let output = (self.attempts.has_unsent_output() && self.has_session())
            .then_some((self.output_at, "send live output"));
        let progress = self.attempts.progress_due().filter(|_| self.has_session());
        let progress = progress.map(|at| (at, "send progress"));
        let drain = self.drain.as_ref().and_then(|drain| match drain.exit_at {
            Some(at) => Some((at, "results stay unacknowledged")),
            None if drain.interrupted => None,
            None => Some((drain.deadline, "the drain has taken too long")),
        });
        [self.link.due(), attempts, output, progress, drain]
            .into_iter()
            .flatten()
            .min()
            .map(|(at, why)| Deadline { at: WakeTime::Mono(at), why })
    }

    fn wake() -> Input {
        Input::Wake
    }

    fn flush() -> Input {
        Input::Flush
    }
}
