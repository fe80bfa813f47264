//! One attempt on a worker: when its handler is signaled, and when its updates and report are due.

use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Progress;
use dtask_core::id::Token;
use dtask_core::limits::{SAVE_PERIOD, SAVED_BYTES_MAX};
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::{JournalChanges, JournalWrite, JournalWritten};
use dtask_core::time::{Instant, Now, Timestamp};
use dtask_core::worker::{HandlerExit, HandlerSignal};

use super::Action;
use super::report::{OwedReport, StopCause};

/// How long an attached attempt waits for an absent reader while the worker has a session (P7.9).
const READER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the report of a stopped handler waits for its reader.
const LAST_OUTPUT_WAIT: Duration = Duration::from_secs(2);
/// The longest time that live output waits for the next chunk.
const OUTPUT_DELAY: Duration = Duration::from_millis(20);
/// The unread output at which an attached handler blocks, and what each write adds to its bytes.
const UNREAD_BYTES_MAX: u64 = 8 << 20;
const WRITE_BYTES: u64 = 64;

/// The times after the last renewal at which a handler is stopped, and the time between the signals
/// of any other stop.
#[derive(Clone, Copy, Debug)]
pub(super) struct StopTimes {
    pub(super) term: Duration,
    kill: Duration,
    pub(super) watchdog: Duration,
    pub(super) grace: Duration,
}

impl StopTimes {
    /// The table in `docs/operations/workers.md`, for any lease.
    pub(super) fn new(lease: Duration, grace: Duration) -> Self {
        let watchdog = lease * 13 / 15;
        let kill = watchdog - Duration::from_secs(1);
        let term = (kill - Duration::from_secs(5)).max(lease * 3 / 5);
        Self { term, kill, watchdog, grace }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    Killed,
    /// The handler has finished, and its attached reader still lacks output.
    Unread,
    /// The report is due in the current session.
    Finished,
    Reported,
}

/// The state of an attached attempt's reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// The attempt is not attached.
    None,
    Connected,
    /// With the time since which the worker has had a session.
    Absent(Option<Instant>),
}

/// The latest value of something that a handler updates.
#[derive(Debug)]
pub(super) struct Update<T> {
    value: T,
    /// It was sent in the current session.
    is_sent: bool,
}

impl<T: Clone> Update<T> {
    pub(super) const fn new(value: T) -> Option<Self> {
        Some(Self { value, is_sent: false })
    }

    fn take_unsent(update: &mut Option<Self>) -> Option<T> {
        let update = update.as_mut().filter(|it| !it.is_sent)?;
        update.is_sent = true;
        Some(update.value.clone())
    }

    fn resend(update: &mut Option<Self>) {
        update.iter_mut().for_each(|it| it.is_sent = false);
    }
}

#[derive(Debug)]
pub(super) struct AttemptModel {
    token: Token,
    pub(super) stage: Stage,
    /// The first heartbeat that lists it.
    pub(super) first_heartbeat: u64,
    /// When the worker sent the newest message whose answer covers it.
    pub(super) renewed: Instant,
    pub(super) timeout: Option<Instant>,
    /// The cause of a stop, and when the handler is killed for it.
    stop: Option<(StopCause, Instant)>,
    pub(super) reader: Reader,
    pub(super) started: Option<Update<Timestamp>>,
    pub(super) progress: Option<Update<Progress>>,
    pub(super) checkpoint: Option<Update<Bytes>>,
    next_checkpoint: Instant,
    /// The journal write that is not answered, and the number of those that are.
    write: Option<Update<JournalWrite>>,
    written: u64,
    pub(super) printed: Vec<u8>,
    /// The offset at which each write ends.
    write_ends: Vec<u64>,
    /// The attached reader needs no output before this offset.
    pub(super) consumed: u64,
    /// The offset of a following reader, and when its next chunk is due.
    pub(super) follower: Option<(u64, Option<Instant>)>,
    pub(super) report: Option<Box<OwedReport>>,
}

impl AttemptModel {
    pub(super) fn new(token: Token, first_heartbeat: u64, renewed: Instant) -> Self {
        Self {
            token,
            stage: Stage::Running,
            first_heartbeat,
            renewed,
            timeout: None,
            stop: None,
            reader: Reader::None,
            started: None,
            progress: None,
            checkpoint: None,
            next_checkpoint: Instant::default(),
            write: None,
            written: 0,
            printed: Vec::new(),
            write_ends: Vec::new(),
            consumed: 0,
            follower: None,
            report: None,
        }
    }

    pub(super) const fn has_handler(&self) -> bool {
        matches!(self.stage, Stage::Running | Stage::Killed)
    }

    /// Whether it keeps a draining worker from exiting.
    pub(super) fn is_active(&self) -> bool {
        self.has_handler() || self.stage == Stage::Unread
    }

    /// Whether the report is still sent after the leader has stopped renewing the lease, as it does
    /// 15 s after a stop.
    pub(super) fn outlasts_its_lease(&self) -> bool {
        let outcome = self.report.as_ref().map(|report| report.fields.outcome);
        let is_stop = matches!(outcome, Some(AttemptOutcome::Cancelled | AttemptOutcome::TimedOut));
        self.is_active() || (self.stage == Stage::Finished && is_stop)
    }

    /// The next time at which the worker must act for this attempt.
    pub(super) fn due(&self, times: &StopTimes) -> Option<Instant> {
        let own = match (self.stage, self.stop) {
            (Stage::Running, Some((_, kill_at))) => Some(kill_at.min(self.renewed + times.kill)),
            (Stage::Running, None) => {
                self.timeout.into_iter().chain([self.renewed + times.term]).min()
            }
            (Stage::Unread, Some((_, until))) => Some(until),
            _ => None,
        };
        let reader = match self.reader {
            Reader::Absent(since) => since.map(|since| since + READER_TIMEOUT),
            Reader::None | Reader::Connected => None,
        };
        let chunk = self.follower.and_then(|(_, due)| due).filter(|_| self.is_active());
        [own, reader, chunk].into_iter().flatten().min()
    }

    /// Handles the deadlines that have passed.
    pub(super) fn expire(&mut self, now: Instant, times: &StopTimes, owed: &mut Vec<Action>) {
        let signal = |signal| Action::Signal(self.token, signal);
        match (self.stage, self.stop) {
            (Stage::Running, stop) if now >= self.renewed + times.kill => {
                let cause = stop.map_or(StopCause::Lease, |it| it.0.max(StopCause::Lease));
                (self.stage, self.stop) =
                    (Stage::Killed, Some((cause, stop.map_or(now, |it| it.1.min(now)))));
                owed.extend([Action::LogFenced(self.token), signal(HandlerSignal::Kill)]);
            }
            (Stage::Running, None) if now >= self.renewed + times.term => {
                let kill_at = (now + times.grace).min(self.renewed + times.kill);
                self.stop = Some((StopCause::Lease, kill_at));
                owed.extend([Action::LogFenced(self.token), signal(HandlerSignal::Term)]);
            }
            (Stage::Running, None) if self.timeout.is_some_and(|at| now >= at) => {
                self.stop = Some((StopCause::Timeout, now + times.grace));
                owed.push(signal(HandlerSignal::Term));
            }
            (Stage::Running, Some((_, kill_at))) if now >= kill_at => {
                self.stage = Stage::Killed;
                owed.push(signal(HandlerSignal::Kill));
            }
            (Stage::Unread, Some((_, until))) if now >= until => self.release_report(),
            _ => {}
        }
        if matches!(self.reader, Reader::Absent(Some(since)) if now >= since + READER_TIMEOUT) {
            self.detach_absent_reader(owed);
        }
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// Only the first stop signals the handler. A later one can strengthen the cause and bring the
    /// kill forward.
    pub(super) fn stop(&mut self, cause: StopCause, kill_at: Instant, owed: &mut Vec<Action>) {
        if !self.is_active() {
            return;
        }
        if self.stop.is_none() && self.has_handler() {
            owed.push(Action::Signal(self.token, HandlerSignal::Term));
        }
        let earlier = self.stop.unwrap_or((cause, kill_at));
        self.stop = Some((cause.max(earlier.0), kill_at.min(earlier.1)));
        self.detach_absent_reader(owed);
    }

    pub(super) fn write(&mut self, changes: JournalChanges) {
        self.write =
            Update::new(JournalWrite { token: self.token, sequence: self.written + 1, changes });
    }

    /// The handler gets the first answer to its write.
    pub(super) fn on_written(&mut self, answer: &JournalWritten, owed: &mut Vec<Action>) {
        if self.has_handler()
            && self.write.take_if(|it| it.value.sequence == answer.sequence).is_some()
        {
            self.written += 1;
            owed.push(Action::Written(self.token, format!("{:?}", answer.result)));
        }
    }

    pub(super) fn print(&mut self, data: &[u8]) {
        self.printed.extend_from_slice(data);
        self.write_ends.push(self.printed.len() as u64);
    }

    /// Attaches a reader, which gets the output from now on unless an earlier one is attached.
    pub(super) fn attach(&mut self, reader: Reader) {
        if self.reader == Reader::None {
            self.consumed = self.printed.len() as u64;
        }
        self.reader = reader;
    }

    /// Lets the handler write as much as its reader has consumed.
    pub(super) fn allow_output(&self, owed: &mut Vec<Action>) {
        let read = &self.write_ends[..self.write_ends.partition_point(|end| *end <= self.consumed)];
        let cost = read.last().unwrap_or(&0) + WRITE_BYTES * read.len() as u64;
        owed.push(Action::AllowOutput(self.token, cost + UNREAD_BYTES_MAX));
    }

    pub(super) fn on_consumed(&mut self, offset: u64, owed: &mut Vec<Action>) {
        let written = self.printed.len() as u64;
        self.consumed = self.consumed.max(offset.min(written));
        self.allow_output(owed);
        if self.consumed == written && self.stage == Stage::Unread {
            self.release_report();
        }
    }

    pub(super) fn detach_absent_reader(&mut self, owed: &mut Vec<Action>) {
        if let Reader::Absent(_) = self.reader {
            self.reader = Reader::None;
            owed.push(Action::AllowOutput(self.token, u64::MAX));
            if self.stage == Stage::Unread {
                self.release_report();
            }
        }
    }

    pub(super) fn on_exit(&mut self, now: Now, exit: &HandlerExit, owed: &mut Vec<Action>) {
        let times = (self.started.as_ref().map_or(now.wall, |it| it.value), now.wall);
        let (cause, saved) = (self.stop.map(|it| it.0), self.checkpoint.as_ref());
        let saved = saved.map(|it| it.value.clone());
        let progress = self.progress.as_ref().map(|it| it.value.clone());
        let report = OwedReport::finished(self.token, times, exit, cause, saved, progress);
        owed.extend(report.is_problem().then_some(Action::LogProblem(self.token)));
        // The report of any other outcome carries the checkpoint itself.
        if !exit.succeeded || (cause.is_some() && !exit.conclusive) {
            (self.progress, self.checkpoint, self.write) = (None, None, None);
        }
        self.report = Some(Box::new(report));
        self.stop = self.stop.map(|(cause, at)| (cause, at.max(now.mono + LAST_OUTPUT_WAIT)));
        self.stage = Stage::Unread;
        if self.reader == Reader::None || self.consumed == self.printed.len() as u64 {
            self.release_report();
        }
    }

    const fn release_report(&mut self) {
        (self.stage, self.reader) = (Stage::Finished, Reader::None);
    }

    pub(super) fn on_session_end(&mut self) {
        self.follower = None;
        if self.reader != Reader::None {
            self.reader = Reader::Absent(None);
        }
    }

    /// A new session's leader may know nothing, so everything is sent again.
    pub(super) fn on_new_session(&mut self, now: Instant) {
        Update::resend(&mut self.started);
        Update::resend(&mut self.progress);
        Update::resend(&mut self.checkpoint);
        Update::resend(&mut self.write);
        if self.reader != Reader::None {
            self.reader = Reader::Absent(Some(now));
        }
        if self.stage == Stage::Reported {
            self.stage = Stage::Finished;
        }
    }

    /// The messages that are due at the end of an event-loop iteration with a session.
    pub(super) fn take_messages(
        &mut self,
        now: Instant,
        may_send_progress: bool,
        owed: &mut Vec<Action>,
    ) {
        let token = self.token;
        if self.stage == Stage::Finished {
            self.stage = Stage::Reported;
            owed.push(Action::Report(token));
        }
        if !self.is_active() {
            return;
        }
        if let Some((offset, due)) = &mut self.follower
            && *offset < self.printed.len() as u64
        {
            due.get_or_insert(now + OUTPUT_DELAY);
        }
        owed.extend(Update::take_unsent(&mut self.started).map(|at| Action::Started(token, at)));
        // An attempt that has lost its lease writes nothing.
        let is_lost = matches!(self.stop, Some((StopCause::Lease, _)));
        let write = Update::take_unsent(&mut self.write).filter(|_| !is_lost);
        owed.extend(write.map(|write| Action::Write(token, format!("{write:?}"))));
        if now >= self.next_checkpoint
            && let Some(data) = Update::take_unsent(&mut self.checkpoint)
        {
            self.next_checkpoint = now + SAVE_PERIOD;
            owed.extend((data.len() <= SAVED_BYTES_MAX).then_some(Action::Save(token, data)));
        }
        if may_send_progress && let Some(progress) = Update::take_unsent(&mut self.progress) {
            owed.push(Action::Progress(token, progress.percent, progress.note, progress.data));
        }
    }

    pub(super) fn has_unsent_progress(&self) -> bool {
        self.is_active() && self.progress.as_ref().is_some_and(|it| !it.is_sent)
    }
}
