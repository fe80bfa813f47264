//! The event loop of a trial. It hosts the leader and the state, and moves the wall clock.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use dtask_core::api::{Mutation, Rejection, Reply, Requester};
use dtask_core::effect::Effect;
use dtask_core::frame::{Assignment, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{ClusterId, IndexKey, NodeId, SessionId, Ticket};
use dtask_core::leader::requests::admission::{PendingMutation, Submission};
use dtask_core::leader::{EntryId, HistoryPacing, Leader, LeaderConfig};
use dtask_core::limits;
use dtask_core::machine::Outbox;
use dtask_core::member::NodeInfo;
use dtask_core::spec::NewTask;
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::{Changes, Command, State};
use dtask_core::time::{Instant, Now, Timestamp};

use super::arrivals::Arrivals;
use super::gauges::{Gauges, Window};
use super::rows::Rows;
use super::stubs::Stubs;
use super::tally::Tally;
use super::{Event, ForecastError, Model, Options, Start, Trial};

/// The id of the only node.
pub(super) const NODE: NodeId = NodeId(1);
/// The most turns without a request or a later time. A turn starts or fires hundreds of runs, so
/// only a leader whose commands are refused needs this many.
const TURNS_MAX: u32 = 1_000_000;
/// The number of events between two progress reports: about 50 ms.
const EVENTS_PER_REPORT: u64 = 16_384;

/// A trial in progress.
pub(super) struct Engine<'a> {
    pub(super) state: State,
    pub(super) now: Now,
    pub(super) window: Window,
    leader: Leader,
    changes: Changes,
    out: Outbox<Effect>,
    arrivals: Arrivals<'a>,
    stubs: Stubs,
    tally: Tally<'a>,
    gauges: Gauges,
    options: Options,
    on_event: &'a mut dyn FnMut(Event<'_>),
    attempts: u64,
    attempts_in_window: u64,
    turns: u32,
    /// The leader's refusal of the latest request or worker.
    refusal: Option<Rejection>,
    worker_refusal: Option<Box<str>>,
}

impl<'a> Engine<'a> {
    /// Creates a leader without workers. An idle cluster starts just before the window.
    pub(super) fn new(
        model: &'a Model,
        start: Start,
        options: &Options,
        on_event: &'a mut dyn FnMut(Event<'_>),
    ) -> Result<Self, ForecastError> {
        let (from, wall, state) = match start {
            Start::Idle(from) => {
                let key = IndexKey(u128::from(options.seed).to_le_bytes());
                (from, from.plus_micros(-1), State::new(key))
            }
            Start::Backup(state) => (state.at(), state.at(), *state),
        };
        let window = Window { from, until: from + options.span, buckets: options.buckets.max(1) };
        let config = LeaderConfig {
            cluster: ClusterId(1),
            node: NODE,
            member: NodeInfo::default(),
            heartbeat: limits::LEASE_HEARTBEAT,
            inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
            delivery_bytes_max: usize::MAX,
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            finished_kept: 0,
            history_pacing: HistoryPacing::DEFAULT,
        };
        let (now, mut out) = (Now { mono: Instant::default(), wall }, Outbox::new());
        let mut leader = Leader::new(config, 1, now);
        leader.wake(now, &state, &mut out);
        let mut tally = Tally::new(Rows::new(model, options.seed), window.until);
        tally.adopt(&state);
        Ok(Self {
            state,
            now,
            window,
            leader,
            changes: Changes::default(),
            out,
            arrivals: Arrivals::new(model, from)?,
            stubs: Stubs::default(),
            tally,
            gauges: Gauges::new(window),
            options: *options,
            on_event,
            attempts: 0,
            attempts_in_window: 0,
            turns: 0,
            refusal: None,
            worker_refusal: None,
        })
    }

    /// Handles all events of the window, and then those of the overtime while a run is unfinished.
    pub(super) fn run(&mut self) -> Result<(), ForecastError> {
        let until = self.window.until;
        for events in 1_u64.. {
            let due = self.leader.next_wall_time(&self.state);
            let arrival = self.arrivals.peek().map(|(at, _)| at);
            let times = [due, arrival, self.stubs.next_end(), self.tally.next_sample()];
            let end =
                if self.tally.has_unfinished() { until + self.options.overtime } else { until };
            let now = times.into_iter().flatten().fold(end, Timestamp::min).max(self.now.wall);
            if now > self.now.wall {
                self.gauges.pass(self.now.wall..now, &self.state);
                (self.now.wall, self.turns) = (now, 0);
            }
            if now >= end {
                break;
            }
            // Real attempts start after a commit, so at equal times a fire time precedes an end.
            if due.is_some_and(|due| due <= now) {
                self.settle()?;
            } else if let Some((template, task)) = self.arrivals.pop(now) {
                self.submit(template, task)?;
            } else if self.report_ends() {
                self.settle()?;
            } else {
                // A wait reason depends on replicated time, for example under a rate limit.
                if self.state.at() < now {
                    self.commit(&[])?;
                }
                self.tally.sample(&self.leader, &self.state);
            }
            if events.is_multiple_of(EVENTS_PER_REPORT) {
                (self.on_event)(Event::Progress { at: now, runs: self.tally.simulated });
            }
        }
        match self.leader.blocked_schedules() {
            0 => super::setup::check_holds(&self.state),
            schedules => Err(ForecastError::UnknownZone { schedules }),
        }
    }

    pub(super) fn finish(self) -> Trial {
        let Window { from, until, .. } = self.window;
        let tasks = self.tally.finish(self.now.wall, &self.state);
        let (queues, slots) = self.gauges.finish();
        let runs = tasks.values().map(|task| task.runs).sum();
        Trial { from, until, tasks, queues, slots, runs, attempts: self.attempts_in_window }
    }

    pub(super) fn submit(&mut self, subject: &str, task: NewTask) -> Result<(), ForecastError> {
        let (by, has_key) = (Requester::default(), !task.profile.key.is_empty());
        let submission = Submission { tasks: vec![task], retry: false };
        self.leader.submit(Ticket(0), submission, by, &self.state, &mut self.out);
        // A node plans again while it commits a submit, and keeping a worker clear uses that
        // worker's turn. This decides where a run starts if its key denies it the slot that was
        // reserved.
        if has_key {
            self.leader.plan(self.now, &self.state, &mut Vec::new(), &mut self.out);
            if let Some(data) = self.leader.next_proposal() {
                self.leader.on_proposed(self.leader.term(), self.state.applied_index() + 1);
                self.leader.plan(self.now, &self.state, &mut Vec::new(), &mut self.out);
                self.apply(&data)?;
            }
        }
        self.await_reply(subject)
    }

    pub(super) fn mutate(
        &mut self,
        subject: &str,
        mutation: Mutation,
    ) -> Result<(), ForecastError> {
        let pending = PendingMutation { ticket: Ticket(0), mutation, confirmed: true, by: None };
        self.leader.mutate(pending, &self.state, &mut self.out);
        self.await_reply(subject)
    }

    /// Connects a worker, which continues the attempts that `hello` lists.
    pub(super) fn connect(&mut self, hello: Hello) -> Result<(), ForecastError> {
        let (session, name) = (SessionId(hello.instance.0), hello.name.clone());
        for &token in &hello.tokens {
            let open = self.state.open_attempt(token);
            if let Some(held) = open.and_then(|open| self.state.assignment(open.target, token)) {
                self.start(session, &held);
            }
        }
        self.send(session, WorkerFrame::Hello(hello));
        self.await_reply(&name)?;
        self.worker_refusal
            .take()
            .map_or(Ok(()), |reason| Err(ForecastError::Worker { name, reason }))
    }

    /// Applies an entry that the leader did not propose.
    pub(super) fn commit(&mut self, commands: &[Command<'_>]) -> Result<(), ForecastError> {
        let mut entry = EntryBuilder::new(self.state.level(), self.now.wall);
        for command in commands {
            entry.push(command);
        }
        self.apply(&entry.finish())
    }

    fn await_reply(&mut self, subject: &str) -> Result<(), ForecastError> {
        self.turns = 0;
        self.settle()?;
        let refused = |why| Err(ForecastError::Refused { subject: subject.into(), why });
        self.refusal.take().map_or(Ok(()), refused)
    }

    /// Lets the leader plan at the current time until it has nothing more to propose.
    fn settle(&mut self) -> Result<(), ForecastError> {
        loop {
            self.turns += 1;
            if self.turns > TURNS_MAX {
                return Err(ForecastError::Stalled { at: self.now.wall });
            }
            let applied = self.state.applied_index();
            self.leader.plan(self.now, &self.state, &mut Vec::new(), &mut self.out);
            while let Some(data) = self.leader.next_proposal() {
                self.leader.on_proposed(self.leader.term(), self.state.applied_index() + 1);
                self.apply(&data)?;
            }
            // There is no history database, so finished runs leave memory like stored ones.
            while self.state.changes() - self.state.stored() >= limits::ROWS_PER_COMMAND_MAX as u64
            {
                self.commit(&[Command::HistoryStored { epoch: 0, through: self.state.changes() }])?;
            }
            self.leader.end_turn(self.now, &self.state, &mut self.out);
            let mut out = core::mem::take(&mut self.out);
            out.drain().for_each(|effect| self.perform(effect));
            self.out = out;
            if self.state.applied_index() == applied {
                return Ok(());
            }
        }
    }

    fn apply(&mut self, data: &[u8]) -> Result<(), ForecastError> {
        let (at, max) = (self.now.wall, self.options.runs_max);
        let entry = EntryId { term: self.leader.term(), index: self.state.applied_index() + 1 };
        self.changes.clear();
        let applied = self.state.apply(entry.index, data, &mut self.changes);
        applied.map_err(|_| ForecastError::Stalled { at })?;
        self.leader.on_applied(self.now, entry, &self.state, &self.changes, &mut self.out);
        self.tally.on_applied(&self.state, &self.changes, self.on_event);
        if self.tally.simulated.max(self.attempts) > max {
            return Err(ForecastError::TooManyRuns { max, at });
        }
        Ok(())
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::ToWorker { session, frame: LeaderFrame::Open(attempts) } => {
                attempts.iter().for_each(|attempt| self.start(session, attempt));
            }
            Effect::ToWorker { frame: LeaderFrame::Stop { token, why }, .. } => {
                self.stubs.stop(self.now.wall, token, why);
            }
            Effect::ToWorker { frame: LeaderFrame::Refused { reason }, .. } => {
                self.worker_refusal = Some(reason);
            }
            Effect::CloseSession { .. } => {
                self.worker_refusal.get_or_insert_with(|| "there are too many workers".into());
            }
            Effect::Reply { reply: Reply::Rejected(why), .. } => self.refusal = Some(why),
            Effect::Reply { reply: Reply::Submitted(results), .. } => {
                self.refusal = results.into_iter().find_map(Result::err);
            }
            _ => {}
        }
    }

    fn start(&mut self, session: SessionId, assignment: &Assignment) {
        let Some(open) = self.state.open_attempt(assignment.token) else { return };
        let Some((queue, _)) = self.state.class_of(open.target) else { return };
        let now = self.now.wall;
        let age = now.since(open.opened_at);
        let usage = self.gauges.occupy(now, queue, 1 + u64::from(open.more_slots));
        self.stubs.start(session, &open, self.tally.rows.draw(assignment, age), usage);
        if let Some(why) = open.stop {
            self.stubs.stop(now, open.token, why);
        }
        self.attempts_in_window += u64::from(now < self.window.until);
        self.attempts += 1;
    }

    /// Sends the reports of the attempts that end now, and returns whether there were any.
    fn report_ends(&mut self) -> bool {
        let mut has_ended = false;
        while let Some((handler, report)) = self.stubs.pop(self.now.wall) {
            self.gauges.release(self.now.wall, handler.usage);
            self.send(handler.session, WorkerFrame::Reports(vec![report]));
            has_ended = true;
        }
        has_ended
    }

    fn send(&mut self, session: SessionId, frame: WorkerFrame) {
        self.leader.on_confirmed_frame(self.now, session, frame, &self.state, &mut self.out);
    }
}
