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

use crate::frame::{Assignment, Pipe, Report, WorkerFrame};
use crate::id::Token;
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::spec::{AttemptOutcome, StopWhy};
use crate::time::{Instant, Now, Timestamp};
use crate::worker::attached::Attached;
use crate::worker::attempt::{Ended, Fence, Running, outcome_of};
use crate::worker::config::{EARLY_STOPS_MAX, SEEN_RANGES_MAX};
use crate::worker::io::{Effect, Ending, Note, Signal};
use crate::worker::tokens::SeenTokens;

/// The worker's running attempts, and its finished ones whose reports are unacknowledged.
#[derive(Debug)]
pub(in crate::worker) struct Attempts {
    slots: usize,
    fence: Fence,
    /// Time from SIGTERM to SIGKILL, unless the fence comes first.
    pub(in crate::worker) kill_grace: Duration,
    held: BTreeMap<Token, Held>,
    running: usize,
    /// The deadline last sent to the watchdog. `None` while nothing runs.
    guarded: Option<Instant>,
    /// An attempt has finished or a lease has changed since then.
    unguarded: bool,
    /// The next deadline of each attempt that has one.
    due: BTreeSet<(Instant, Token)>,
    seen: SeenTokens,
    /// Stop requests for attempts that have not arrived yet (P7.6).
    early: BTreeMap<Token, StopWhy>,
    /// Attempts whose start has not been announced in this session.
    started: Vec<Token>,
    /// Attempts whose report has not been sent in this session.
    ended: Vec<Token>,
    /// Final output frames for the readers of finished attempts.
    last_pieces: Vec<WorkerFrame>,
    /// Attempts with live output that has not been sent to its reader.
    owing: BTreeSet<Token>,
    /// Running attempts that buffer output for an attached reader.
    attached: BTreeSet<Token>,
    /// Attempts with progress or a checkpoint that the leader may not have.
    saying: BTreeSet<Token>,
}

#[derive(Debug)]
enum Held {
    Running(Box<Running>),
    Ended(Box<Ended>),
}

/// The worker's state at the time that an assignment arrives.
#[derive(Clone, Copy, Debug)]
pub(in crate::worker) struct Arrival {
    /// The time from which the attempt's lease counts.
    pub(in crate::worker) lease_from: Instant,
    /// The first heartbeat that will list the attempt.
    pub(in crate::worker) named_from: u64,
    /// If the worker accepts no new attempts, the outcome and reason to report instead.
    pub(in crate::worker) refusal: Option<(AttemptOutcome, &'static str)>,
}

impl Attempts {
    pub(in crate::worker) fn new(slots: u32, fence: Fence) -> Self {
        Self {
            slots: slots as usize,
            fence,
            kill_grace: limits::STOP_GRACE,
            held: BTreeMap::new(),
            running: 0,
            guarded: None,
            unguarded: false,
            due: BTreeSet::new(),
            seen: SeenTokens::new(SEEN_RANGES_MAX),
            early: BTreeMap::new(),
            started: Vec::new(),
            ended: Vec::new(),
            last_pieces: Vec::new(),
            owing: BTreeSet::new(),
            attached: BTreeSet::new(),
            saying: BTreeSet::new(),
        }
    }

    /// The fencing tokens of all attempts, in ascending order.
    pub(in crate::worker) fn tokens(&self) -> Vec<Token> {
        self.held.keys().copied().collect()
    }

    pub(in crate::worker) fn len(&self) -> usize {
        self.held.len()
    }

    /// The number of running handlers.
    pub(in crate::worker) const fn running(&self) -> usize {
        self.running
    }

    /// Whether a handler is running, or a finished one still waits for its attached reader.
    pub(in crate::worker) fn is_busy(&self) -> bool {
        let unread = |token| match self.held.get(token) {
            Some(Held::Running(running)) => running.done.is_some(),
            Some(Held::Ended(_)) | None => false,
        };
        self.running > 0 || self.attached.iter().any(unread)
    }

    /// The earliest deadline of any attempt.
    pub(in crate::worker) fn next_due(&self) -> Option<Instant> {
        let due = self.due.first().map(|&(at, _)| at);
        due.into_iter().chain(self.next_given_up()).min()
    }

    /// Whether any live output is waiting to be sent.
    pub(in crate::worker) fn is_owing(&self) -> bool {
        !self.owing.is_empty()
    }

    /// Starts an assignment, or declines it.
    pub(in crate::worker) fn open(
        &mut self,
        now: Now,
        assignment: Assignment,
        arrival: Arrival,
        out: &mut Outbox<Effect>,
    ) {
        let token = assignment.token;
        // P7.5: an instance runs each token at most once.
        if self.seen.contains(token) {
            return;
        }
        self.seen.insert(token);
        let declined = if let Some(why) = self.early.remove(&token) {
            Some((outcome_of(why), "stopped before the worker received it"))
        } else if arrival.refusal.is_some() {
            arrival.refusal
        } else if self.running >= self.slots {
            Some((AttemptOutcome::Interrupted, "the worker had no free slot"))
        } else if now.mono >= arrival.lease_from + self.fence.term {
            Some((
                AttemptOutcome::Interrupted,
                "the lease had expired when the worker received the attempt",
            ))
        } else {
            None
        };
        if let Some((outcome, why)) = declined {
            out.push(Effect::Note(Note::Declined { token, why }));
            let ended = Ended::unstarted(token, now.wall, outcome, why, arrival.named_from);
            self.held.insert(token, Held::Ended(Box::new(ended)));
            self.ended.push(token);
            return;
        }
        let running = Running::start(&assignment, now, arrival.lease_from, arrival.named_from);
        self.due.extend(running.due(self.fence).map(|at| (at, token)));
        self.held.insert(token, Held::Running(Box::new(running)));
        self.running += 1;
        // Upholds S11: the watchdog learns the deadline before it can learn of the process.
        let until = arrival.lease_from + self.fence.guard;
        if self.guarded.is_none_or(|told| until < told) {
            self.guarded = Some(until);
            out.push(Effect::Guard { until });
        }
        out.push(Effect::StartHandler(Box::new(assignment)));
    }

    pub(in crate::worker) fn started(&mut self, now: Timestamp, token: Token) {
        if let Some(Held::Running(running)) = self.held.get_mut(&token)
            && running.started_at.is_none()
        {
            running.started_at = Some(now);
            self.started.push(token);
        }
    }

    pub(in crate::worker) fn output(&mut self, token: Token, pipe: Pipe, data: Bytes) {
        if let Some(Held::Running(running)) = self.held.get_mut(&token) {
            running.live.write(&data);
            if let Some(attached) = &mut running.attached {
                attached.write(pipe, data);
            }
            if running.live.is_owing() {
                self.owing.insert(token);
            }
        }
    }

    /// Handles the end of a handler, and prepares its report.
    pub(in crate::worker) fn ended(
        &mut self,
        now: Now,
        token: Token,
        ending: Ending,
        out: &mut Outbox<Effect>,
    ) {
        let Some(held) = self.held.get_mut(&token) else { return };
        let Held::Running(running) = held else { return };
        if let Some(at) = running.due(self.fence) {
            self.due.remove(&(at, token));
        }
        let report = running.report(token, now.wall, ending);
        if let Some(problem) = running.problem(&report) {
            out.push(Effect::Note(Note::Problem(problem)));
        }
        if Bug::TimeoutLeaksSlot.is_on()
            && report.outcome == AttemptOutcome::TimedOut
            && self.slots > 1
        {
            self.slots -= 1;
        }
        self.running -= 1;
        self.unguarded = true;
        // P7.9: the attached reader gets all output before the result is reported.
        if running.attached.as_ref().is_some_and(Attached::is_owing)
            && !Bug::ResultOvertakesOutput.is_on()
        {
            running.linger(now.mono, report);
            self.due.extend(running.due(self.fence).map(|at| (at, token)));
            return;
        }
        self.close(token, report);
    }

    fn close(&mut self, token: Token, report: Report) {
        let Some(held) = self.held.get_mut(&token) else { return };
        let Held::Running(running) = held else { return };
        let (written, named_from) = (running.live.written(), running.named_from);
        if running.live.is_followed() {
            while let Some(piece) = running.live.next_piece() {
                self.last_pieces.push(WorkerFrame::Output {
                    token,
                    offset: piece.offset,
                    data: piece.data,
                    end: false,
                    attached: None,
                });
            }
            self.last_pieces.push(end_of_output(token, written));
        }
        *held = Held::Ended(Box::new(Ended { report, named_from, sent: false, written }));
        self.owing.remove(&token);
        self.attached.remove(&token);
        self.ended.push(token);
    }

    /// Handles the leader's request to stop an attempt.
    pub(in crate::worker) fn stop(
        &mut self,
        now: Instant,
        token: Token,
        why: StopWhy,
        out: &mut Outbox<Effect>,
    ) {
        if matches!(self.held.get(&token), Some(Held::Running(_))) {
            let grace = match why {
                StopWhy::Cancelled | StopWhy::TimedOut => self.kill_grace,
                StopWhy::Terminated => Duration::ZERO,
            };
            self.ask(token, outcome_of(why), now + grace, out);
        } else if !self.seen.contains(token) {
            self.early.insert(token, why);
            if self.early.len() > EARLY_STOPS_MAX {
                self.early.pop_first();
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
            self.ask(token, outcome, kill_at, out);
        }
    }

    /// Handles all deadlines that have passed by `now`.
    pub(in crate::worker) fn expire(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        while let Some(&(at, token)) = self.due.first() {
            if at > now {
                break;
            }
            self.due.pop_first();
            let Some(Held::Running(running)) = self.held.get_mut(&token) else { continue };
            if let Some(report) = running.done.take() {
                self.close(token, report);
                continue;
            }
            if let Some(expiry) = running.expire(now, self.fence, self.kill_grace) {
                self.unguarded |= expiry.signal == Signal::Kill;
                if expiry.fenced {
                    out.push(Effect::Note(Note::Fenced { token }));
                }
                out.push(Effect::SignalHandler { token, signal: expiry.signal });
            }
            self.due.extend(running.due(self.fence).map(|at| (at, token)));
        }
        self.give_up(now, out);
    }

    /// Updates the watchdog's deadline to that of the attempt whose lease expires first (P7.4).
    pub(in crate::worker) fn guard(&mut self, out: &mut Outbox<Effect>) {
        if !core::mem::take(&mut self.unguarded) {
            return;
        }
        let running = self.held.values().filter_map(|held| match held {
            Held::Running(running) => running.guarded_until(self.fence),
            Held::Ended(_) => None,
        });
        let first = running.min();
        if let Some(until) = first
            && self.guarded != first
        {
            out.push(Effect::Guard { until });
        }
        // If nothing is running, the next attempt sets a new deadline.
        self.guarded = first;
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
                Held::Running(running) => {
                    if extended {
                        running.lease_from = running.lease_from.max(sent);
                    } else if running.named_from <= seq {
                        lost.push((*token, running.is_stopping()));
                    }
                    true
                }
                Held::Ended(ended) => extended || ended.named_from > seq || ended.is_awaited(),
            }
        });
        for (token, stopping) in lost {
            if !stopping {
                out.push(Effect::Note(Note::Aborted { token }));
            }
            self.ask(token, AttemptOutcome::Lost, now + self.kill_grace, out);
        }
        self.reindex();
    }

    /// Starts a new session: adopts its lease timeouts, and queues all starts, updates and reports
    /// for resending.
    pub(in crate::worker) fn joined(&mut self, now: Instant, fence: Fence) {
        self.fence = fence;
        self.started.clear();
        self.ended.clear();
        for (&token, held) in &mut self.held {
            match held {
                Held::Running(running) => {
                    self.started.extend(running.started_at.map(|_| token));
                    if let Some(said) = &mut running.said {
                        said.owe_again();
                        self.saying.insert(token);
                    }
                    if let Some(attached) = &mut running.attached {
                        attached.unfollow(Some(now));
                    }
                }
                Held::Ended(ended) => {
                    ended.sent = false;
                    self.ended.push(token);
                }
            }
        }
        self.reindex();
    }

    /// Handles the end of a session, which disconnects all readers.
    pub(in crate::worker) fn parted(&mut self) {
        self.last_pieces.clear();
        self.owing.clear();
        for held in self.held.values_mut() {
            if let Held::Running(running) = held {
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
                .filter(|(_, held)| matches!(held, Held::Ended(ended) if ended.sent))
                .map(|(&token, _)| token)
                .collect();
            for token in done {
                self.held.remove(&token);
            }
        }
    }

    fn ask(
        &mut self,
        token: Token,
        outcome: AttemptOutcome,
        kill_at: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let Some(Held::Running(running)) = self.held.get_mut(&token) else { return };
        if let Some(at) = running.due(self.fence) {
            self.due.remove(&(at, token));
        }
        if running.stop(outcome, kill_at) && running.done.is_none() {
            out.push(Effect::SignalHandler { token, signal: Signal::Term });
        }
        self.due.extend(running.due(self.fence).map(|at| (at, token)));
        self.give_up_unread(token, out);
    }

    fn reindex(&mut self) {
        self.unguarded = true;
        self.due.clear();
        for (&token, held) in &self.held {
            if let Held::Running(running) = held {
                self.due.extend(running.due(self.fence).map(|at| (at, token)));
            }
        }
    }
}

const fn end_of_output(token: Token, offset: u64) -> WorkerFrame {
    WorkerFrame::Output { token, offset, data: bytes::Bytes::new(), end: true, attached: None }
}
