//! The work that only the Raft leader does: admitting requests, firing schedules, dispatching runs,
//! tracking workers and their leases, and writing history.
//!
//! Its state is volatile and is dropped at step-down, which can cost time but never correctness. At
//! the end of each turn (event-loop iteration) it proposes commands. Only `State::apply` changes
//! the replicated state.
//!
//! `plan` drafts those commands, `pipeline` tracks their entries, and `settle` handles the results.
//! Every task depends on `requests`, `dispatch`, `workers` and `history`, and a schedule also on
//! `firing`. `waits` records why runs wait, and `memory` limits the growth of accepted work. These
//! features have folders of their own:
//!
//! - `calendars`: edits of calendars, and the fire times of the schedules that name them.
//! - `durable`: journal writes from workers, and events from clients.
//! - `troubles`: the report of `dtask troubles`, and the notifications of troubles and faults.
//!
//! `spec` and `state` have `calendars` and `durable` folders too, for the other parts of those
//! features.

mod calendars;
pub mod clock;
mod confirm;
pub mod dispatch;
pub mod draft;
mod durable;
mod failures;
pub mod firing;
#[cfg(test)]
mod fixture;
pub mod history;
mod memory;
mod origin;
mod pipeline;
mod plan;
pub mod requests;
mod roster;
mod settle;
#[cfg(test)]
pub(crate) mod tests;
mod troubles;
mod virtual_time;
mod waits;
pub mod workers;

use core::time::Duration;

use bytes::Bytes;

use clock::EntryClock;
use dispatch::dispatcher::Dispatcher;
use draft::Drafts;
use failures::FailureLog;
use firing::ScheduleEvaluator;
use history::HistorySync;
use memory::Growth;
use pipeline::Pipeline;
use requests::admission::Admission;
use roster::Roster;
use troubles::{FaultMonitor, TroubleMonitor};
use waits::WaitObserver;
use workers::Workers;

use crate::api::Rejection;
use crate::effect::{Effect, LogEvent};
use crate::id::{ClusterId, NodeId, RecordRef, Ticket};
use crate::machine::{Deadline, Outbox, WakeTime};
use crate::member::{LEVEL_FLOOR, NodeInfo};
use crate::spec::Overlap;
use crate::spec::destination::DestinationReader;
use crate::state::State;
use crate::time::{Instant, Now, Timestamp};

pub use confirm::Unconfirmed;
pub use history::delay::HistoryPacing;
pub use history::fit::HistoryCursor;
pub use memory::MemoryBudget;
pub use settle::EntryId;

#[derive(Clone, Debug)]
pub struct LeaderConfig {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub member: NodeInfo,
    pub heartbeat: Duration,
    /// The most bytes that may be proposed but not applied (P8.4).
    pub inflight_bytes_max: usize,
    /// The byte budget for the attempts that are sent to workers in one turn.
    pub delivery_bytes_max: usize,
    /// The limit of the history backlog (P9.5).
    pub outbox_bytes_max: u64,
    /// How many finished tasks and runs stay in memory when there is no history database (P9.5).
    pub finished_kept: u64,
    pub history_pacing: HistoryPacing,
}

/// The volatile state of one node's leadership in one term.
#[derive(Debug)]
pub struct Leader {
    config: LeaderConfig,
    term: u64,
    /// An entry of `term` is applied. Nothing is planned before that (P2.4).
    has_applied: bool,
    /// The feature level has also reached the floor, so the leader serves requests (P15.4).
    awake: bool,
    clock: EntryClock,
    admission: Admission,
    memory: MemoryBudget,
    firing: ScheduleEvaluator,
    dispatcher: Dispatcher,
    drafts: Drafts,
    pipeline: Pipeline,
    failures: FailureLog,
    waits: WaitObserver,
    notices: TroubleMonitor,
    pub(crate) workers: Workers,
    pub(crate) history: HistorySync,
    pub(crate) roster: Roster,
    pub(crate) faults: FaultMonitor,
}

impl Leader {
    pub fn new(config: LeaderConfig, term: u64, now: Now) -> Self {
        let mut roster = Roster::default();
        roster.on_announcement(config.node, config.member.clone());
        Self {
            workers: Workers::new(config.heartbeat, config.delivery_bytes_max, now.mono),
            admission: Admission::new(config.inflight_bytes_max),
            config,
            term,
            has_applied: false,
            awake: false,
            clock: EntryClock::new(now.wall, now),
            memory: MemoryBudget::default(),
            firing: ScheduleEvaluator::default(),
            dispatcher: Dispatcher::default(),
            drafts: Drafts::new(LEVEL_FLOOR),
            pipeline: Pipeline::default(),
            failures: FailureLog::default(),
            waits: WaitObserver::default(),
            notices: TroubleMonitor::default(),
            history: HistorySync::default(),
            roster,
            faults: FaultMonitor::default(),
        }
    }

    /// Lets the leader give each `http` run to a worker that allows its URL.
    #[must_use]
    pub fn with_destinations(self, read: DestinationReader) -> Self {
        Self { dispatcher: Dispatcher::new(read), ..self }
    }

    /// Starts to serve. An entry of this term must be applied, so that `state` has every committed
    /// entry, and its feature level must be at least the floor.
    pub fn wake(&mut self, now: Now, state: &State, out: &mut Outbox<Effect>) {
        self.awake = true;
        self.clock = EntryClock::new(state.at(), now);
        self.workers.adopt_open_attempts(now, state);
        self.history.open(&self.config, now.mono, out);
        out.push(Effect::Note(LogEvent::Leading { term: self.term }));
    }

    /// Handles a message whose ReadIndex round has completed. This node was therefore the leader
    /// when the message arrived, and has applied everything committed before it (P7.3).
    pub fn on_confirmed(
        &mut self,
        now: Now,
        confirm: Unconfirmed,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        match confirm {
            Unconfirmed::Hello(id) => self.workers.confirm_hello(now.mono, id, state),
            Unconfirmed::Heartbeat { session, seq, tokens } => {
                self.workers.renew(now.mono, session, seq, &tokens, state);
            }
            Unconfirmed::Cursor(cursor) => self.history.on_confirmed(now.mono, cursor, state, out),
        }
    }

    pub const fn term(&self) -> u64 {
        self.term
    }

    pub const fn is_awake(&self) -> bool {
        self.awake
    }

    /// Suspends or resumes planning while the voters' states differ without a majority (P5.3).
    ///
    /// A suspended leader starts no runs, fires no schedules, and expires no leases or run
    /// timeouts, because its state may be the wrong one. It still accepts requests and reports, and
    /// workers keep their own timers. Overdue work is planned as soon as a majority agrees.
    pub const fn set_suspended(&mut self, suspended: bool) {
        self.pipeline.set_suspended(suspended);
    }

    /// Sets how far the following plans may let accepted work grow.
    pub const fn set_memory(&mut self, memory: MemoryBudget) {
        self.memory = memory;
    }

    /// Ends a turn by emitting the next history batch and the queued frames for workers.
    pub fn end_turn(&mut self, now: Now, state: &State, out: &mut Outbox<Effect>) {
        self.history.end_turn(now.mono, state, out);
        self.workers.end_turn(now.mono, state, out);
        if !self.pipeline.has_in_flight() {
            self.admission.reset_budget();
        }
    }

    /// The next entry to propose. It stays queued until [`Leader::on_proposed`] is called.
    pub fn next_proposal(&self) -> Option<Bytes> {
        self.pipeline.next_proposal()
    }

    pub fn on_proposed(&mut self, term: u64, index: u64) {
        self.pipeline.on_proposed(term, index);
    }

    /// When the leader needs a turn even if no input arrives.
    pub fn next_deadline(&self, now: Now, state: &State) -> Option<Deadline> {
        if !self.awake {
            return None;
        }
        let mono = |at: Option<Instant>, why| at.map(|at| Deadline { at: WakeTime::Mono(at), why });
        let deadlines = [
            mono(self.history.next_deadline(), "a history batch"),
            mono(self.workers.registry().next_deadline(), "an instance to retire"),
            mono(self.workers.has_unsent().then_some(now.mono), "attempts to be sent"),
            self.planning_deadline(now, state),
        ];
        deadlines.into_iter().flatten().reduce(|a, b| a.earliest(Some(b), now))
    }

    /// When the next timer or fire time is due, if nothing is running or in flight. A test host
    /// advances its clock to that time.
    pub fn idle_until(&self, state: &State) -> Option<Timestamp> {
        let idle = self.awake
            && !self.pipeline.has_in_flight()
            && !self.pipeline.has_queued()
            && self.pipeline.backoff_until().is_none()
            && self.workers.leases().iter().next().is_none();
        let times = self.next_due(state).into_iter().chain(self.dispatcher.next_start());
        idle.then(|| times.min().unwrap_or(Timestamp::MAX))
    }

    /// Ends the leadership and replies to every waiting client. `not_done` is the rejection for
    /// requests that certainly had no effect.
    pub fn step_down(
        self,
        not_done: &Rejection,
        not_leader: &crate::frame::LeaderFrame,
        out: &mut Outbox<Effect>,
    ) {
        let mut answer = |ticket: Ticket, why: Rejection| {
            out.push(Effect::reject(ticket, why));
        };
        // Upholds S90: a proposed command may still commit, so its outcome is unknown (P3.6).
        for (origin, proposed) in self.pipeline.into_origins() {
            if let Some(ticket) = origin.ticket() {
                answer(ticket, if proposed { Rejection::OutcomeUnknown } else { not_done.clone() });
            }
        }
        for (ticket, why) in self.admission.reject_all(not_done) {
            answer(ticket, why);
        }
        self.workers.step_down(not_done, not_leader, out);
        if self.awake {
            out.push(Effect::CloseHistory);
        }
    }

    /// When the next planning entry is due. `None` while one is queued or in flight, because its
    /// apply or Raft's next tick starts a turn anyway (B4).
    fn planning_deadline(&self, now: Now, state: &State) -> Option<Deadline> {
        if self.pipeline.has_planning()
            || self.pipeline.has_queued()
            || self.pipeline.is_suspended()
        {
            return None;
        }
        if let Some(until) = self.pipeline.backoff_until() {
            return Some(Deadline { at: WakeTime::Mono(until), why: "planning after a refusal" });
        }
        let lease = self
            .workers
            .leases()
            .next_deadline()
            .map(|at| Deadline { at: WakeTime::Mono(at), why: "a lease or a run timeout" });
        // An entry in flight wakes the due timers when it is applied.
        let due = self
            .next_due(state)
            .filter(|due| *due > self.clock.read(now) || !self.pipeline.has_in_flight());
        let due = due.map(|due| Deadline {
            at: self.clock.reaches(due, now),
            why: "a timer or a fire time",
        });
        let start = self.dispatcher.next_start().map(|at| Deadline {
            at: self.clock.reaches(at, now),
            why: "a queue whose rate lets the next run start",
        });
        let deadlines = [lease, due, start].into_iter().flatten();
        deadlines.reduce(|a, b| a.earliest(Some(b), now))
    }

    /// The earliest timer, fire time, backfill step or calendar change that this leader can act on.
    fn next_due(&self, state: &State) -> Option<Timestamp> {
        let is_due = self.due_backfills(state).next().is_some() || self.firing.is_rechecking();
        self.next_timer(state).into_iter().chain(is_due.then(|| state.at())).min()
    }

    /// The earliest timer, or fire time of a schedule that this leader can fire.
    fn next_timer(&self, state: &State) -> Option<Timestamp> {
        let fire = state.fires().find(|(_, task)| self.can_fire(*task, state));
        fire.map(|(due, _)| due).into_iter().chain(state.next_wake()).min()
    }

    /// Whether this leader fires a schedule when it is due. One whose unfinished runs pile up waits
    /// for memory, and then treats its missed fire times as it does after an outage.
    fn can_fire(&self, task: RecordRef, state: &State) -> bool {
        let piles_up = || {
            let overlap = state.recurrence(task).map(|recurrence| recurrence.overlap);
            matches!(overlap, Some(Overlap::Allow | Overlap::BufferAll))
                && state.unfinished_runs(task) > 0
        };
        !self.firing.is_blocked(task.serial)
            && (self.memory.admits(Growth::Runs, 0, state) || !piles_up())
    }
}
