//! Tracks all attempts on a worker, from assignment until their reports are acknowledged.
//!
//! It knows nothing about connections. `outgoing` builds the frames to send.

mod attached;
mod outgoing;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use crate::frame::{Assignment, AttemptReport, Pipe, WorkerFrame};
use crate::id::Token;
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::spec::{AttemptOutcome, StopReason};
use crate::time::{Instant, Now, Timestamp};
use crate::worker::attached::AttachedOutput;
use crate::worker::attempt::{FenceTimeouts, FinishedAttempt, RunningAttempt, outcome_of};
use crate::worker::config::{EARLY_STOPS_MAX, SEEN_RANGES_MAX};
use crate::worker::io::{Effect, HandlerExit, HandlerSignal, WorkerEvent};
use crate::worker::tokens::SeenTokens;

/// The worker's running attempts, and its finished ones whose reports are unacknowledged.
#[derive(Debug)]
pub(in crate::worker) struct WorkerAttempts {
    slots: usize,
    fence: FenceTimeouts,
    /// Time from SIGTERM to SIGKILL, unless the fence comes first.
    pub(in crate::worker) kill_grace: Duration,
    held: BTreeMap<Token, HeldAttempt>,
    running: usize,
    /// The deadline last sent to the watchdog. `None` while nothing runs.
    watchdog_deadline: Option<Instant>,
    /// An attempt has finished or a lease has changed since the watchdog was last updated.
    watchdog_stale: bool,
    /// The next deadline of each attempt that has one.
    due: BTreeSet<(Instant, Token)>,
    seen: SeenTokens,
    /// Stop requests for attempts that have not arrived yet (P7.6).
    early_stops: BTreeMap<Token, StopReason>,
    /// Attempts whose start has not been announced in this session.
    started: Vec<Token>,
    /// Attempts whose report has not been sent in this session.
    finished: Vec<Token>,
    /// Final output frames for the readers of finished attempts.
    final_chunks: Vec<WorkerFrame>,
    /// Attempts with live output that has not been sent to its reader.
    unsent_output: BTreeSet<Token>,
    /// Running attempts that buffer output for an attached reader.
    attached: BTreeSet<Token>,
    /// Attempts with progress or a checkpoint that the leader may not have.
    unsent_updates: BTreeSet<Token>,
    /// The earliest time for the next progress message.
    progress_at: Instant,
    /// Some progress waits for `progress_at`.
    is_progress_delayed: bool,
}

#[derive(Debug)]
enum HeldAttempt {
    Running(Box<RunningAttempt>),
    Finished(Box<FinishedAttempt>),
}

/// The worker's state at the time that an assignment arrives.
#[derive(Clone, Copy, Debug)]
pub(in crate::worker) struct AssignmentContext {
    /// The time from which the attempt's lease counts.
    pub(in crate::worker) lease_from: Instant,
    /// The first heartbeat that will list the attempt.
    pub(in crate::worker) first_heartbeat: u64,
    /// If the worker accepts no new attempts, the outcome and reason to report instead.
    pub(in crate::worker) refusal: Option<(AttemptOutcome, &'static str)>,
}

impl WorkerAttempts {
    pub(in crate::worker) fn new(slots: u32, fence: FenceTimeouts) -> Self {
        Self {
            slots: slots as usize,
            fence,
            kill_grace: limits::STOP_GRACE,
            held: BTreeMap::new(),
            running: 0,
            watchdog_deadline: None,
            watchdog_stale: false,
            due: BTreeSet::new(),
            seen: SeenTokens::new(SEEN_RANGES_MAX),
            early_stops: BTreeMap::new(),
            started: Vec::new(),
            finished: Vec::new(),
            final_chunks: Vec::new(),
            unsent_output: BTreeSet::new(),
            attached: BTreeSet::new(),
            unsent_updates: BTreeSet::new(),
            progress_at: Instant::default(),
            is_progress_delayed: false,
        }
    }

    /// The fencing tokens of all attempts, in ascending order.
    pub(in crate::worker) fn tokens(&self) -> Vec<Token> {
        self.held.keys().copied().collect()
    }

    pub(in crate::worker) fn len(&self) -> usize {
        self.held.len()
    }

    pub(in crate::worker) const fn running(&self) -> usize {
        self.running
    }

    /// Whether a handler is running, or a finished one still waits for its attached reader.
    pub(in crate::worker) fn is_busy(&self) -> bool {
        let unread = |token| match self.held.get(token) {
            Some(HeldAttempt::Running(running)) => running.held_report.is_some(),
            Some(HeldAttempt::Finished(_)) | None => false,
        };
        self.running > 0 || self.attached.iter().any(unread)
    }

    pub(in crate::worker) fn next_due(&self) -> Option<Instant> {
        let due = self.due.first().map(|&(at, _)| at);
        due.into_iter().chain(self.next_reader_timeout()).min()
    }

    pub(in crate::worker) fn has_unsent_output(&self) -> bool {
        !self.unsent_output.is_empty()
    }

    /// Starts an assignment, or declines it.
    pub(in crate::worker) fn open(
        &mut self,
        now: Now,
        assignment: Assignment,
        context: AssignmentContext,
        out: &mut Outbox<Effect>,
    ) {
        let token = assignment.token;
        // P7.5: an instance runs each token at most once.
        if self.seen.contains(token) {
            return;
        }
        self.seen.insert(token);
        let declined = if let Some(why) = self.early_stops.remove(&token) {
            Some((outcome_of(why), "stopped before the worker received it"))
        } else if context.refusal.is_some() {
            context.refusal
        } else if assignment.journal.is_some() && !assignment.stores_error_class {
            // Such a leader would still run a compensation that the function has released.
            Some((
                AttemptOutcome::Failed,
                "this worker runs durable tasks only on a cluster at feature level 4 or higher; \
                 upgrade all nodes, and restart any that have --max-level without it",
            ))
        } else if self.running >= self.slots {
            Some((AttemptOutcome::Interrupted, "the worker had no free slot"))
        } else if now.mono >= context.lease_from + self.fence.term {
            Some((
                AttemptOutcome::Interrupted,
                "the lease had expired when the worker received the attempt",
            ))
        } else {
            None
        };
        if let Some((outcome, why)) = declined {
            out.push(Effect::Log(WorkerEvent::Declined { token, why }));
            let ended =
                FinishedAttempt::unstarted(token, now.wall, outcome, why, context.first_heartbeat);
            self.held.insert(token, HeldAttempt::Finished(Box::new(ended)));
            self.finished.push(token);
            return;
        }
        let running =
            RunningAttempt::start(&assignment, now, context.lease_from, context.first_heartbeat);
        self.due.extend(running.due(self.fence).map(|at| (at, token)));
        self.held.insert(token, HeldAttempt::Running(Box::new(running)));
        self.running += 1;
        // Upholds S11: the watchdog learns the deadline before it can learn of the process.
        let until = context.lease_from + self.fence.watchdog;
        if self.watchdog_deadline.is_none_or(|reported| until < reported) {
            self.watchdog_deadline = Some(until);
            out.push(Effect::ArmWatchdog { until });
        }
        out.push(Effect::StartHandler(Box::new(assignment)));
    }

    pub(in crate::worker) fn started(&mut self, now: Timestamp, token: Token) {
        if let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token)
            && running.started_at.is_none()
        {
            running.started_at = Some(now);
            self.started.push(token);
        }
    }

    pub(in crate::worker) fn output(&mut self, token: Token, pipe: Pipe, data: Bytes) {
        if let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token) {
            running.live.write(&data);
            if let Some(attached) = &mut running.attached {
                attached.write(pipe, data);
            }
            if running.live.has_unsent() {
                self.unsent_output.insert(token);
            }
        }
    }

    /// Handles the end of a handler, and prepares its report.
    pub(in crate::worker) fn finished(
        &mut self,
        now: Now,
        token: Token,
        exit: HandlerExit,
        out: &mut Outbox<Effect>,
    ) {
        let Some(held) = self.held.get_mut(&token) else { return };
        let HeldAttempt::Running(running) = held else { return };
        if let Some(at) = running.due(self.fence) {
            self.due.remove(&(at, token));
        }
        let report = running.report(token, now.wall, exit);
        if let Some(problem) = running.problem(&report) {
            out.push(Effect::Log(WorkerEvent::Problem(problem)));
        }
        if Bug::TimeoutLeaksSlot.is_on()
            && report.outcome == AttemptOutcome::TimedOut
            && self.slots > 1
        {
            self.slots -= 1;
        }
        self.running -= 1;
        self.watchdog_stale = true;
        // P7.9: the attached reader gets all output before the result is reported.
        if running.attached.as_ref().is_some_and(AttachedOutput::has_unacked)
            && !Bug::ResultOvertakesOutput.is_on()
        {
            running.linger(now.mono, report);
            self.due.extend(running.due(self.fence).map(|at| (at, token)));
            return;
        }
        self.close(token, report);
    }

    fn close(&mut self, token: Token, report: AttemptReport) {
        let Some(held) = self.held.get_mut(&token) else { return };
        let HeldAttempt::Running(running) = held else { return };
        let (written, first_heartbeat) = (running.live.written(), running.first_heartbeat);
        if running.live.is_followed() {
            while let Some(chunk) = running.live.next_chunk() {
                self.final_chunks.push(WorkerFrame::Output {
                    token,
                    offset: chunk.offset,
                    data: chunk.data,
                    end: false,
                    attached: None,
                });
            }
            self.final_chunks.push(end_of_output(token, written));
        }
        *held = HeldAttempt::Finished(Box::new(FinishedAttempt {
            report,
            first_heartbeat,
            sent: false,
            written,
        }));
        self.unsent_output.remove(&token);
        self.attached.remove(&token);
        self.finished.push(token);
    }

    pub(in crate::worker) fn stop(
        &mut self,
        now: Instant,
        token: Token,
        why: StopReason,
        out: &mut Outbox<Effect>,
    ) {
        if matches!(self.held.get(&token), Some(HeldAttempt::Running(_))) {
            let grace = match why {
                StopReason::Cancelled | StopReason::TimedOut => self.kill_grace,
                StopReason::Terminated => Duration::ZERO,
            };
            self.request_stop(token, outcome_of(why), now + grace, out);
        } else if !self.seen.contains(token) {
            self.early_stops.insert(token, why);
            if self.early_stops.len() > EARLY_STOPS_MAX {
                self.early_stops.pop_first();
            }
        }
    }

    /// Stops every running attempt with `outcome`, and kills it by `kill_at`.
    pub(in crate::worker) fn stop_all(
        &mut self,
        outcome: AttemptOutcome,
        kill_at: Instant,
        out: &mut Outbox<Effect>,
    ) {
        for token in self.tokens() {
            self.request_stop(token, outcome, kill_at, out);
        }
    }

    /// Handles all deadlines that have passed by `now`.
    pub(in crate::worker) fn expire(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        while let Some(&(at, token)) = self.due.first() {
            if at > now {
                break;
            }
            self.due.pop_first();
            let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token) else { continue };
            if let Some(report) = running.held_report.take() {
                self.close(token, report);
                continue;
            }
            if let Some(expiry) = running.expire(now, self.fence, self.kill_grace) {
                self.watchdog_stale |= expiry.signal == HandlerSignal::Kill;
                if expiry.fenced {
                    out.push(Effect::Log(WorkerEvent::Fenced { token }));
                }
                out.push(Effect::SignalHandler { token, signal: expiry.signal });
            }
            self.due.extend(running.due(self.fence).map(|at| (at, token)));
        }
        self.expire_readers(now, out);
    }

    /// Updates the watchdog's deadline to that of the attempt whose lease expires first (P7.4).
    pub(in crate::worker) fn update_watchdog(&mut self, out: &mut Outbox<Effect>) {
        if !core::mem::take(&mut self.watchdog_stale) {
            return;
        }
        let running = self.held.values().filter_map(|held| match held {
            HeldAttempt::Running(running) => running.watchdog_deadline(self.fence),
            HeldAttempt::Finished(_) => None,
        });
        let first = running.min();
        if let Some(until) = first
            && self.watchdog_deadline != first
        {
            out.push(Effect::ArmWatchdog { until });
        }
        // If nothing is running, the next attempt sets a new deadline.
        self.watchdog_deadline = first;
    }

    /// Handles the leader's reply to heartbeat `seq`, which was sent at `sent`. The leases in
    /// `extends` are renewed, and the other attempts that the heartbeat listed are lost.
    pub(in crate::worker) fn extend(
        &mut self,
        now: Instant,
        sent: Instant,
        seq: u64,
        mut extends: Vec<Token>,
        out: &mut Outbox<Effect>,
    ) {
        extends.sort_unstable();
        let mut lost = Vec::new();
        self.held.retain(|token, held| {
            let extended = extends.binary_search(token).is_ok();
            match held {
                HeldAttempt::Running(running) => {
                    if extended {
                        running.lease_from = running.lease_from.max(sent);
                    } else if running.first_heartbeat <= seq {
                        lost.push((*token, running.is_stopping()));
                    }
                    true
                }
                HeldAttempt::Finished(ended) => {
                    extended || ended.first_heartbeat > seq || ended.is_awaited()
                }
            }
        });
        for (token, stopping) in lost {
            if !stopping {
                out.push(Effect::Log(WorkerEvent::Aborted { token }));
            }
            self.request_stop(token, AttemptOutcome::Lost, now + self.kill_grace, out);
        }
        self.reindex();
    }

    /// Adopts the new session's lease timeouts, and queues starts, updates and reports to resend.
    pub(in crate::worker) fn on_session_started(&mut self, now: Instant, fence: FenceTimeouts) {
        self.fence = fence;
        self.started.clear();
        self.finished.clear();
        for (&token, held) in &mut self.held {
            match held {
                HeldAttempt::Running(running) => {
                    self.started.extend(running.started_at.map(|_| token));
                    if let Some(updates) = &mut running.updates {
                        updates.mark_unsent();
                        self.unsent_updates.insert(token);
                    }
                    if let Some(attached) = &mut running.attached {
                        attached.unfollow(Some(now));
                    }
                }
                HeldAttempt::Finished(ended) => {
                    ended.sent = false;
                    self.finished.push(token);
                }
            }
        }
        self.reindex();
    }

    /// Handles the end of a session, which disconnects all readers.
    pub(in crate::worker) fn on_session_ended(&mut self) {
        self.final_chunks.clear();
        self.unsent_output.clear();
        for held in self.held.values_mut() {
            if let HeldAttempt::Running(running) = held {
                running.live.unfollow();
                if let Some(attached) = &mut running.attached {
                    attached.unfollow(None);
                }
            }
        }
    }

    /// Forgets the sent reports whose tokens are in these ranges.
    pub(in crate::worker) fn acknowledged(&mut self, ranges: &[(Token, Token)]) {
        for &(first, last) in ranges {
            if first > last {
                continue;
            }
            let done: Vec<Token> = self
                .held
                .range(first..=last)
                .filter(|(_, held)| matches!(held, HeldAttempt::Finished(ended) if ended.sent))
                .map(|(&token, _)| token)
                .collect();
            for token in done {
                self.held.remove(&token);
            }
        }
    }

    fn request_stop(
        &mut self,
        token: Token,
        outcome: AttemptOutcome,
        kill_at: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(HeldAttempt::Running(running)) = self.held.get_mut(&token) else { return };
        if let Some(at) = running.due(self.fence) {
            self.due.remove(&(at, token));
        }
        if running.stop(outcome, kill_at) && running.held_report.is_none() {
            out.push(Effect::SignalHandler { token, signal: HandlerSignal::Term });
        }
        self.due.extend(running.due(self.fence).map(|at| (at, token)));
        self.detach_if_unread(token, out);
    }

    fn reindex(&mut self) {
        self.watchdog_stale = true;
        self.due.clear();
        for (&token, held) in &self.held {
            if let HeldAttempt::Running(running) = held {
                self.due.extend(running.due(self.fence).map(|at| (at, token)));
            }
        }
    }
}

const fn end_of_output(token: Token, offset: u64) -> WorkerFrame {
    WorkerFrame::Output { token, offset, data: bytes::Bytes::new(), end: true, attached: None }
}
