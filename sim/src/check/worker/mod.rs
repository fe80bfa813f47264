//! S92 and S93: the contract of the `Worker` state machine. From each input and the worker's own
//! clock, a model derives the actions that are due. The worker must take exactly those, so an action
//! can be neither early, late, missing nor altered.

mod action;
mod attempt;
mod output;
mod report;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::frame::{Assignment, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::Token;
use dtask_core::spec::StopReason;
use dtask_core::time::{Instant, Now};
use dtask_core::worker::{Effect, Input, WorkerConfig, WorkerExit};

use self::action::{Action, action_of};
use self::attempt::{AttemptModel, Reader, Stage, StopTimes, Update};
use self::report::{OwedReport, StopCause};
use self::session::SessionModel;
use super::{Verdict, hold};

/// How long a drained worker waits for the leader's last acknowledgments.
const EXIT_WAIT: Duration = Duration::from_secs(10);
/// The time between two progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// A graceful shutdown.
#[derive(Debug, Default)]
struct Drain {
    /// When the running attempts are interrupted. `None` after that, and for a dismissal.
    deadline: Option<Instant>,
    has_interrupted: bool,
    /// The heartbeat that followed the announcement in this session.
    announced_by: Option<u64>,
    is_confirmed: bool,
    /// When the worker exits without its acknowledgments, and how far bulk data can postpone that.
    exit_at: Option<Instant>,
    exit_limit: Option<Instant>,
}

/// What one worker process must do, given all its inputs so far.
#[derive(Debug)]
pub struct WorkerContract {
    config: WorkerConfig,
    times: StopTimes,
    session: SessionModel,
    output: output::OutputStreams,
    attempts: BTreeMap<Token, AttemptModel>,
    received: BTreeSet<Token>,
    /// Stops that arrived before their attempts.
    early_stops: BTreeMap<Token, StopCause>,
    drain: Option<Drain>,
    refusal: Option<Box<str>>,
    watchdog: Option<Instant>,
    next_progress: Instant,
    /// The actions that the current input requires.
    owed: Vec<Action>,
    /// The assignments whose handlers the current input must start.
    assigned: Vec<Assignment>,
}

impl WorkerContract {
    /// `grace` is the time from SIGTERM to SIGKILL.
    pub fn new(config: WorkerConfig, grace: Duration) -> Self {
        Self {
            times: StopTimes::new(config.lease, grace),
            session: SessionModel::new(config.servers.clone()),
            output: Default::default(),
            attempts: BTreeMap::new(),
            received: BTreeSet::new(),
            early_stops: BTreeMap::new(),
            drain: config.failure_report.then(Drain::default),
            refusal: None,
            watchdog: None,
            next_progress: Instant::default(),
            owed: Vec::new(),
            assigned: Vec::new(),
            config,
        }
    }

    /// Derives the actions for an input. Deadlines come first, so that a renewal that waited during
    /// a pause does not revive a lease.
    pub fn on_input(&mut self, now: Now, input: &Input) {
        for attempt in self.attempts.values_mut() {
            attempt.expire(now.mono, &self.times, &mut self.owed);
        }
        match input {
            Input::Wake | Input::Flush => self.on_time(now.mono),
            Input::Connected { connection }
            | Input::Disconnected { connection }
            | Input::Transferring { connection }
            | Input::Frame { connection, .. }
                if self.session.current() != Some(*connection) => {}
            Input::Connected { .. } => {
                self.owed.extend(self.session.on_connected(now.mono).then_some(Action::Hello));
            }
            Input::Disconnected { .. } => {
                self.end_session();
                self.session.on_failure(now.mono);
            }
            Input::Transferring { .. } => {
                self.session.on_transfer(now.mono, self.config.lease);
                if let Some(Drain { exit_at: Some(at), exit_limit, .. }) = &mut self.drain {
                    let limit = *exit_limit.get_or_insert(now.mono + self.config.lease);
                    *at = limit.min(now.mono + EXIT_WAIT);
                }
            }
            Input::Frame { frame, .. } => self.on_frame(now, frame),
            Input::Drain { within } => {
                let deadline = &mut self.drain.get_or_insert_default().deadline;
                *deadline = deadline.iter().copied().chain([now.mono + *within]).min();
            }
            Input::Started { token }
            | Input::Attached { token }
            | Input::Output { token, .. }
            | Input::Progress { token, .. }
            | Input::Saved { token, .. }
            | Input::Write { token, .. }
            | Input::Finished { token, .. } => self.on_handler_input(now, *token, input),
        }
    }

    fn on_handler_input(&mut self, now: Now, token: Token, input: &Input) {
        let Some(attempt) = self.attempts.get_mut(&token).filter(|it| it.has_handler()) else {
            return;
        };
        match input {
            Input::Started { .. } => attempt.started = Update::new(now.wall),
            Input::Attached { .. } if attempt.reader == Reader::None => {
                attempt.attach(Reader::Absent(self.session.is_open().then_some(now.mono)));
            }
            Input::Output { data, .. } => attempt.print(data),
            Input::Progress { progress, .. } => attempt.progress = Update::new(progress.clone()),
            Input::Saved { data, .. } => attempt.checkpoint = Update::new(data.clone()),
            Input::Write { changes, .. } => attempt.write(changes.clone()),
            Input::Finished { exit, .. } => attempt.on_exit(now, exit, &mut self.owed),
            _ => {}
        }
    }

    fn on_time(&mut self, now: Instant) {
        if self.session.timeout().is_some_and(|at| now >= at) {
            self.disconnect();
            self.session.on_failure(now);
        }
        if let Some(drain) = &mut self.drain
            && drain.deadline.take_if(|at| now >= *at).is_some()
            && !std::mem::replace(&mut drain.has_interrupted, true)
        {
            self.interrupt_all(now);
        }
    }

    fn interrupt_all(&mut self, now: Instant) {
        for attempt in self.attempts.values_mut() {
            attempt.stop(StopCause::Shutdown, now + self.times.grace, &mut self.owed);
        }
    }

    fn disconnect(&mut self) {
        self.owed.push(Action::Disconnect);
        self.end_session();
    }

    fn end_session(&mut self) {
        self.owed.extend(self.session.is_open().then_some(Action::LogSessionEnd));
        for attempt in self.attempts.values_mut() {
            attempt.on_session_end();
        }
    }

    fn on_frame(&mut self, now: Now, frame: &LeaderFrame) {
        self.output.on_frame(frame);
        let owed = &mut self.owed;
        match frame {
            LeaderFrame::Welcome { heartbeat_ms, extends, .. } => {
                owed.push(Action::LogSessionStart);
                self.session.on_welcome(Duration::from_millis(*heartbeat_ms));
                self.renew(now.mono, u64::MAX, extends);
                self.attempts.values_mut().for_each(|it| it.on_new_session(now.mono));
                self.drain.iter_mut().for_each(|drain| drain.announced_by = None);
            }
            LeaderFrame::NotLeader { leader } => {
                self.disconnect();
                self.session.on_redirect(now.mono, leader.as_ref().map(|it| it.1.clone()));
            }
            LeaderFrame::Refused { reason } => {
                self.disconnect();
                self.session.close();
                self.refusal = Some(reason.clone());
                self.interrupt_all(now.mono);
            }
            LeaderFrame::Open(assignments) => assignments.iter().for_each(|it| self.open(now, it)),
            LeaderFrame::Renewed { seq, extends } => {
                if self.session.on_renewed(*seq) {
                    self.renew(now.mono, *seq, extends);
                    if let Some(drain) = &mut self.drain {
                        drain.is_confirmed |= drain.announced_by.is_some_and(|it| it <= *seq);
                    }
                }
            }
            LeaderFrame::Written(answers) => {
                for answer in answers {
                    self.attempts.entry(answer.token).and_modify(|it| it.on_written(answer, owed));
                }
            }
            LeaderFrame::Dismiss => {
                owed.extend(self.drain.is_none().then_some(Action::LogDismissed));
                self.drain.get_or_insert_default();
            }
            LeaderFrame::Stop { token, why } => {
                let (cause, grace) = match why {
                    StopReason::Cancelled => (StopCause::Cancel, self.times.grace),
                    StopReason::TimedOut => (StopCause::Deadline, self.times.grace),
                    StopReason::Terminated => (StopCause::Cancel, Duration::ZERO),
                };
                match self.attempts.get_mut(token) {
                    Some(attempt) => attempt.stop(cause, now.mono + grace, owed),
                    None => _ = self.early_stops.insert(*token, cause),
                }
            }
            LeaderFrame::Acknowledged(ranges) => self.attempts.retain(|token, attempt| {
                attempt.stage != Stage::Reported
                    || !ranges.iter().any(|(first, last)| (first..=last).contains(&token))
            }),
            LeaderFrame::Follow { token, attached: true, .. }
            | LeaderFrame::Unfollow { token, attached: true }
            | LeaderFrame::Taken { token, .. } => {
                let Some(attempt) = self.attempts.get_mut(token).filter(|it| it.is_active()) else {
                    return;
                };
                match frame {
                    LeaderFrame::Follow { .. } => {
                        attempt.attach(Reader::Connected);
                        attempt.allow_output(owed);
                    }
                    _ if attempt.reader == Reader::None => {}
                    LeaderFrame::Taken { offset, .. } => attempt.on_consumed(*offset, owed),
                    _ => {
                        attempt.reader = Reader::Absent(Some(now.mono));
                        if attempt.is_stopping() {
                            attempt.detach_absent_reader(owed);
                        }
                    }
                }
            }
            LeaderFrame::Follow { token, offset, .. } => self.set_follower(*token, Some(*offset)),
            LeaderFrame::Unfollow { token, .. } => self.set_follower(*token, None),
        }
    }

    fn set_follower(&mut self, token: Token, offset: Option<u64>) {
        if let Some(attempt) = self.attempts.get_mut(&token) {
            attempt.follower = offset.map(|offset| (offset, None));
        }
    }

    /// Starts an assignment, or declines it. A repeated one is ignored (P7.5).
    fn open(&mut self, now: Now, assignment: &Assignment) {
        let (token, renewed) = (assignment.token, self.session.answered);
        if !self.received.insert(token) {
            return;
        }
        let running = self.attempts.values().filter(|it| it.has_handler()).count();
        let cannot_start = self.drain.is_some()
            || running >= self.config.slots as usize
            || now.mono >= renewed + self.times.term;
        let cause = (self.early_stops.remove(&token))
            .or(self.config.failure_report.then_some(StopCause::Lease))
            .or(cannot_start.then_some(StopCause::Shutdown));
        let mut attempt = AttemptModel::new(token, self.session.seq + 1, renewed);
        if let Some(cause) = cause {
            attempt.stage = Stage::Finished;
            attempt.report = Some(Box::new(OwedReport::declined(token, now.wall, cause)));
            self.owed.push(Action::LogDeclined(token));
        } else {
            let timeout = Duration::from_millis(assignment.run_timeout_ms);
            attempt.timeout = (!timeout.is_zero()).then_some(now.mono + timeout);
            self.owed.push(Action::Start(token));
            self.assigned.push(assignment.clone());
        }
        self.attempts.insert(token, attempt);
    }

    /// Handles the answer to the message `seq`. It ends the attempts that it could list and does not.
    fn renew(&mut self, now: Instant, seq: u64, extends: &[Token]) {
        self.attempts.retain(|token, attempt| {
            if extends.contains(token) {
                attempt.renewed = attempt.renewed.max(self.session.answered);
            } else if attempt.first_heartbeat <= seq {
                if !attempt.outlasts_its_lease() {
                    return false;
                }
                let is_news = attempt.is_active() && !attempt.is_stopping();
                self.owed.extend(is_news.then_some(Action::LogAborted(*token)));
                attempt.stop(StopCause::Lease, now + self.times.grace, &mut self.owed);
            }
            true
        });
    }

    /// Derives the frames that end an event-loop iteration.
    fn owe_frames(&mut self, now: Instant) {
        if !self.session.is_open() {
            return;
        }
        let news = self.drain.as_mut().filter(|it| !it.is_confirmed && it.announced_by.is_none());
        let heartbeat = self.session.take_heartbeat(now, news.is_some());
        if let Some(drain) = news {
            drain.announced_by = heartbeat;
            self.owed.push(Action::Draining);
        }
        let sends_progress = self.progress_due().is_some_and(|due| now >= due);
        if sends_progress {
            self.next_progress = now + PROGRESS_INTERVAL;
        }
        for attempt in self.attempts.values_mut() {
            attempt.take_messages(now, sends_progress, &mut self.owed);
        }
        self.owed.extend(heartbeat.map(|seq| Action::Heartbeat(seq, tokens(&self.attempts))));
    }

    fn progress_due(&self) -> Option<Instant> {
        let has_unsent = self.attempts.values().any(AttemptModel::has_unsent_progress);
        (has_unsent && self.session.is_open()).then_some(self.next_progress)
    }

    /// How the worker must exit now, if at all.
    fn owe_exit(&mut self, now: Instant) -> Option<WorkerExit> {
        if self.attempts.values().any(AttemptModel::is_active) {
            return None;
        }
        if let Some(reason) = self.refusal.take() {
            return Some(WorkerExit::Refused { reason });
        }
        let drain = self.drain.as_mut()?;
        let is_late = now >= *drain.exit_at.get_or_insert(now + EXIT_WAIT);
        // Until the leader confirms the drain, more attempts may be in flight.
        let awaits_leader =
            !drain.is_confirmed && (self.session.is_open() || self.config.failure_report);
        match self.attempts.len() {
            0 => (is_late || !awaits_leader).then_some(WorkerExit::Drained),
            results => is_late.then_some(WorkerExit::Unacknowledged { results }),
        }
    }

    /// S92 and S93 for the effects of the latest input. `is_flush` tells whether that ended an
    /// event-loop iteration.
    pub fn s92_worker_takes_the_due_actions(
        &mut self,
        now: Instant,
        is_flush: bool,
        effects: &[Effect],
    ) -> Verdict {
        let mut owed_exit = None;
        if is_flush {
            self.output.check_turn(&self.attempts, effects)?;
            self.owe_frames(now);
            owed_exit = self.owe_exit(now);
        }
        let (mut taken, mut exit) = (Vec::new(), None);
        for effect in effects {
            match effect {
                Effect::Connect { connection, server } => {
                    self.session.s92_connect_is_due(now, *connection, server)?;
                }
                Effect::Disconnect { .. } => taken.push(Action::Disconnect),
                Effect::Send { frame, .. } => self.check_frame(frame, &mut taken)?,
                Effect::ArmWatchdog { until } => self.watchdog = Some(*until),
                Effect::StartHandler(started) => {
                    hold!("S93", self.assigned.contains(started), "{started:?} was not assigned");
                    let limit = self.session.answered + self.times.watchdog;
                    let is_watched = self.watchdog.is_some_and(|until| until <= limit);
                    hold!("S11", is_watched, "token {} starts without a watchdog", started.token);
                    taken.push(Action::Start(started.token));
                }
                Effect::SignalHandler { token, signal } => {
                    taken.push(Action::Signal(*token, *signal))
                }
                Effect::AllowOutput { token, cost_limit } => {
                    taken.push(Action::AllowOutput(*token, *cost_limit));
                }
                Effect::Written { token, result } => {
                    taken.push(Action::Written(*token, format!("{result:?}")))
                }
                Effect::Log(event) => taken.push(action_of(event)),
                Effect::Done(how) => exit = Some(how.clone()),
            }
        }
        hold!("S92", exit == owed_exit, "a worker exits as {exit:?}, not {owed_exit:?}");
        if exit.is_some() {
            self.owed.extend(self.session.current().map(|_| Action::Disconnect));
        }
        taken.sort_unstable();
        self.owed.sort_unstable();
        let WorkerConfig { name, .. } = &self.config;
        hold!("S92", taken == self.owed, "{name} does {taken:?} instead of {:?}", self.owed);
        self.owed.clear();
        self.assigned.clear();
        Ok(())
    }

    /// Checks the content of a frame, and adds its elements to `taken`.
    fn check_frame(&mut self, frame: &WorkerFrame, taken: &mut Vec<Action>) -> Verdict {
        // The answer to a heartbeat proves that the leader has read the iteration's other frames.
        let follows_heartbeat = matches!(taken.last(), Some(Action::Heartbeat(..)));
        hold!("S92", !follows_heartbeat, "{frame:?} follows the heartbeat");
        match frame {
            WorkerFrame::Hello(hello) => {
                let WorkerConfig { name, instance, slots, kinds, queues, labels, lease, .. } =
                    self.config.clone();
                let (tokens, draining) = (tokens(&self.attempts), self.drain.is_some());
                let owed = Hello {
                    name,
                    instance,
                    slots,
                    kinds,
                    queues,
                    labels,
                    tokens,
                    draining,
                    lease,
                    durable: self.config.durable,
                    app: "".into(),
                    urls: None,
                };
                hold!("S93", *hello == owed, "a worker sends {hello:?} instead of {owed:?}");
                taken.push(Action::Hello);
            }
            WorkerFrame::Heartbeat { seq, tokens } => {
                taken.push(Action::Heartbeat(*seq, tokens.clone()));
            }
            WorkerFrame::Started(list) => {
                taken.extend(list.iter().map(|(token, at)| Action::Started(*token, *at)));
            }
            WorkerFrame::Reports(reports) => {
                let is_split =
                    reports.is_empty() || matches!(taken.last(), Some(Action::Report(_)));
                hold!("S92", !is_split, "reports are not batched");
                for report in reports {
                    taken.push(Action::Report(report.token));
                    if let Some(AttemptModel { report: Some(owed), printed, .. }) =
                        self.attempts.get(&report.token)
                    {
                        owed.s93_report_is_complete(report, printed)?;
                    }
                }
            }
            WorkerFrame::Draining => taken.push(Action::Draining),
            WorkerFrame::Writes(list) => {
                taken.extend(list.iter().map(|it| Action::Write(it.token, format!("{it:?}"))))
            }
            WorkerFrame::Save { token, data } => taken.push(Action::Save(*token, data.clone())),
            WorkerFrame::Progress(list) => taken.extend(list.iter().map(|(token, it)| {
                Action::Progress(*token, it.percent, it.note.clone(), it.data.clone())
            })),
            // S28 checks the content at its reader.
            WorkerFrame::Output { token, offset, data, end: false, attached: None } => {
                self.set_follower(*token, Some(offset + data.len() as u64));
            }
            WorkerFrame::Output { .. } => {}
        }
        Ok(())
    }

    /// S92 after an event-loop iteration: the worker wakes for its next action, and its watchdog
    /// has the deadline of the lease that ends first.
    pub fn s92_timers_are_set(&self, now: Instant, sleep: Option<Duration>) -> Verdict {
        let running = self.attempts.values().filter(|it| it.stage == Stage::Running);
        let watchdog = running.map(|it| it.renewed + self.times.watchdog).min();
        hold!(
            "S92",
            watchdog.is_none() || watchdog == self.watchdog,
            "a watchdog waits until {:?} instead of {watchdog:?}",
            self.watchdog
        );
        let drain = self
            .drain
            .as_ref()
            .and_then(|drain| drain.exit_at.or(drain.deadline.filter(|_| !drain.has_interrupted)));
        let attempts =
            self.attempts.values().filter_map(|it| it.due(&self.times)).chain(self.progress_due());
        let Some(due) = attempts.chain(self.session.due()).chain(drain).min() else {
            return Ok(());
        };
        let wakes = sleep.is_some_and(|sleep| sleep <= due.since(now));
        hold!("S92", wakes, "a worker sleeps for {sleep:?} at {now:?}, but must act at {due:?}");
        Ok(())
    }
}

fn tokens(attempts: &BTreeMap<Token, AttemptModel>) -> Vec<Token> {
    attempts.keys().copied().collect()
}
