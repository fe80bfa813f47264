//! What follows in an entry without a command of its own: ends by a timeout or a deadline (S41),
//! notifications (S40), and in `steps` what runs wait for. Each thing that the state did must have its cause
//! in the ledger's books, and nothing that has one may be left undone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::id::{InstanceId, RecordRef, Serial};
use dtask_core::spec::steps::Step;
use dtask_core::spec::{Event, StopWhy};
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{Changes, Finished, State};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::steps::{Graph, Outcome};
use super::{End, Kind, Ledger, Meaning, Record};
use crate::check::{Verdict, Violation, hold};

/// What the ledger keeps of a run for that.
#[derive(Clone, Debug, Default)]
pub(super) struct Flow {
    /// When it came into the log, and when it was due.
    born: Timestamp,
    due: Timestamp,
    /// Since when its `queue_timeout` counts, at the earliest and at the latest: jitter is not known here.
    since: (Option<Timestamp>, Option<Timestamp>),
    told_late: bool,
    /// Attempts that were handed back.
    pub(super) handed_back: u32,
    /// What was saved when its latest attempt opened, and since.
    pub(super) saved: Vec<Vec<u8>>,
    /// Tasks that it comes after, and how each has ended.
    pub(super) after: Vec<(u64, Option<Outcome>)>,
    /// What it hands on.
    pub(super) outcome: Outcome,
    /// Of a step: its run.
    pub(super) of: Option<u64>,
}

/// The same of all runs together.
#[derive(Debug, Default)]
pub(super) struct Flows {
    /// Tables of steps, by the hash of their bytes.
    pub(super) tables: BTreeMap<u64, Vec<Step>>,
    /// Runs with steps that have begun.
    pub(super) graphs: BTreeMap<u64, Graph>,
    /// Unfinished runs that have, or had, conditions or steps.
    pub(super) watched: BTreeSet<u64>,
    /// Ids of notifications that are to be made.
    owed: BTreeSet<String>,
    /// When queues went on.
    pub(super) resumed: BTreeMap<Box<str>, Timestamp>,
}

impl Record {
    /// By when it must have ended.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let from = if self.backfilled || self.repeats { self.flow.born } else { self.flow.due };
        Some(from + Duration::from_millis(self.profile.conditions().deadline_ms?))
    }

    /// Whether it may have gone to the front of its line.
    pub const fn was_handed_back(&self) -> bool {
        self.flow.handed_back > 0
    }

    /// Whether a task that it comes after has not ended.
    pub fn awaits(&self) -> bool {
        self.flow.after.iter().any(|(_, end)| end.is_none())
    }
}

impl Ledger {
    /// A run has come into the log, or has another profile.
    pub(super) fn watch(&mut self, serial: u64) {
        let Some(run) = self.records.get_mut(&serial) else { return };
        if run.flow.born == Timestamp::default() {
            run.flow.born = self.at;
        }
        let is_special = !run.profile.is_plain() || self.default_late_after(serial).is_some();
        if is_special && self.unfinished.contains(&serial) {
            self.flows.watched.insert(serial);
        }
    }

    /// An event of a run has happened.
    pub(super) fn owe(&mut self, serial: u64, event: Event) {
        let run = &self.records[&serial];
        if run.backfilled {
            return;
        }
        if let Some(url) = self.default_conditions(run).as_ref().and_then(|it| it.url(event)) {
            self.owe_default(serial, event, url);
        } else if run.profile.conditions().url(event).is_some() {
            self.flows.owed.insert(format!("{}~{}.{serial}", run.id, event.name()));
        }
    }

    /// Takes in what an entry did behind its commands.
    pub fn entry_ends(
        &mut self,
        state: &State,
        changes: &Changes,
    ) -> Result<Vec<Meaning>, Violation> {
        let mut meanings = Vec::new();
        self.s24_no_task_needs_a_higher_level(state)?;
        let owed = self.owed_for_skips(state);
        self.flows.owed.extend(owed);
        self.wind_clocks(state);
        for &made in &changes.made {
            self.made(made, state)?;
        }
        for ended in &changes.finished {
            if self.unfinished.contains(&ended.target.serial.0) {
                meanings.push(self.ends_by_itself(ended)?);
            }
        }
        for (token, ..) in changes.stops.iter().filter(|(.., why)| *why != StopWhy::TimedOut) {
            let serial = self.attempts[token].serial;
            if self.is_stopped_with_its_run(serial) {
                self.stop(serial, self.at);
            }
        }
        for &task in &changes.made {
            let made = task.serial.0;
            let is_default = self.records[&made].id.starts_with("cluster~");
            if let Some(view) = is_default.then(|| state.task_view(task)).flatten() {
                self.s48_a_default_notification_has_its_cause(&view)?;
                meanings.push(Meaning::NotifiedByDefault);
                continue;
            }
            meanings.push(match self.records[&made].flow.of {
                Some(run) => self.s36_a_step_begins_in_its_turn(run, made)?,
                None => self.s40_a_notification_has_its_event(made)?,
            });
        }
        self.wind_clocks(state);
        // One entry looks at a bounded number of runs.
        if !state.is_behind_alarms() {
            hold!("S40", self.flows.owed.is_empty(), "nobody is told of {:?}", self.flows.owed);
            self.s48_nothing_is_dropped_silently(state)?;
            for &serial in &self.flows.watched {
                self.s41_no_moment_passes(&self.records[&serial], state)?;
                self.s36_nothing_is_left_waiting(serial)?;
            }
        }
        Ok(meanings)
    }

    fn wind_clocks(&mut self, state: &State) {
        self.flows.watched.retain(|serial| self.unfinished.contains(serial));
        for serial in self.flows.watched.clone() {
            let (at, held) = (self.at, self.is_held(&self.records[&serial]));
            let started = self.has_started(serial);
            let default_late_after = self.default_late_after(serial);
            let Some(run) = self.records.get_mut(&serial) else { continue };
            let conditions = run.profile.conditions();
            let queues = conditions.queue_timeout_ms.is_some() && run.open.is_none() && !held;
            let since =
                |known: Option<Timestamp>, due| known.or(Some(at)).filter(|_| queues && due <= at);
            run.flow.since =
                (since(run.flow.since.0, run.not_before), since(run.flow.since.1, run.due_by));
            // That a fire time is the right one is S15's.
            let view = state.run_of(RecordRef { slot: run.slot, serial: Serial(serial) });
            run.flow.due = view.map_or(run.flow.due, |(_, view)| view.scheduled_for);
            if run.repeats {
                run.flow.due = run.flow.born;
            }
            let late = conditions
                .late_after_ms
                .or(default_late_after)
                .is_some_and(|it| run.flow.due + Duration::from_millis(it) <= at);
            if late && !started && !std::mem::replace(&mut run.flow.told_late, true) {
                self.owe(serial, Event::Late);
            }
        }
    }

    /// A task that nobody submitted.
    fn made(&mut self, made: RecordRef, state: &State) -> Verdict {
        let view = state
            .task_view(made)
            .ok_or_else(|| Violation::new("S8", format!("{made:?} is gone")))?;
        hold!("S36", !self.by_id.contains_key(&view.id), "{} is made twice", view.id);
        let serial = made.serial.0;
        self.add(made, view.id.clone(), Kind::OneShot, (*view.profile).clone(), self.at)?;
        self.by_id.insert(view.id.clone(), serial);
        let of = self.enter_step(&view.id, serial);
        if let Some(task) = self.records.get_mut(&serial) {
            (task.payload, task.priority, task.flow.of) =
                (xxh3_64(&view.payload), view.priority, of);
        }
        Ok(())
    }

    /// S40: one notification an event.
    fn s40_a_notification_has_its_event(&mut self, serial: u64) -> Result<Meaning, Violation> {
        let id = &self.records[&serial].id;
        // The ledger does not know the serial of a skipped run, which ends such an id.
        let without_serial = id.rsplit_once('.').map_or("", |(start, _)| start);
        let is_owed = self.flows.owed.remove(&**id) || self.flows.owed.remove(without_serial);
        hold!("S40", is_owed, "{id} tells of nothing that has happened");
        Ok(Meaning::Notified)
    }

    /// S41: a run that no command ended has met its moment, or what it waited for says so.
    fn ends_by_itself(&mut self, ended: &Finished) -> Result<Meaning, Violation> {
        let (serial, status, at) = (ended.target.serial.0, ended.status, self.at);
        let run = &self.records[&serial];
        let meaning =
            if run.open.is_some_and(|it| self.attempts[&it].instance == InstanceId::SCHEDULER) {
                self.s36_a_run_ends_with_its_steps(serial, status)?
            } else if status == TaskStatus::Cancelled && self.is_stopped_with_its_run(serial) {
                Meaning::CancelledWaiting
            } else if self.may_end_by_upstreams(run, status) {
                Meaning::UpstreamEnded
            } else {
                let moments = [run.deadline(), self.queue_timeout(run, run.flow.since.0, 0)];
                let has_come = moments.iter().flatten().any(|moment| *moment <= at);
                let right = has_come && status == TaskStatus::Failed && run.open.is_none();
                hold!(
                    "S41",
                    right,
                    "{} ends as {status:?} at {at}; its moments are {moments:?}: {run:?}",
                    run.id
                );
                Meaning::TimeRanOut
            };
        let end = match status {
            TaskStatus::Succeeded => End::Succeeded,
            TaskStatus::Failed => End::Failed,
            TaskStatus::Skipped => End::Replaced,
            _ => End::Cancelled,
        };
        if end == End::Replaced {
            self.touched.met.insert(serial);
            self.skipped_by_upstreams(serial);
        }
        self.end(serial, end, at);
        self.count_failures(serial, end == End::Succeeded, end == End::Failed);
        Ok(meaning)
    }

    /// S41: nothing waits beyond its moment, and nothing runs beyond its deadline without being stopped.
    fn s41_no_moment_passes(&self, run: &Record, state: &State) -> Verdict {
        let stops = run
            .open
            .and_then(|token| state.open_attempt(token))
            .is_some_and(|it| it.stop.is_some());
        let task = if let Kind::Run { parent } = run.kind { &self.records[&parent] } else { run };
        let since = run.flow.since.1.map(|since| since.max(task.resumed_at));
        let moments = [run.deadline().filter(|_| !stops), self.queue_timeout(run, since, 60)];
        let ahead = moments.iter().flatten().all(|moment| *moment > self.at);
        hold!("S41", ahead, "{} goes on at {}, beyond {moments:?}: {run:?}", run.id, self.at);
        Ok(())
    }

    /// With so many seconds of `grace` behind a pause.
    fn queue_timeout(
        &self,
        run: &Record,
        since: Option<Timestamp>,
        grace: u64,
    ) -> Option<Timestamp> {
        let queue = &*run.profile.queue;
        let resumed =
            [queue, ""].into_iter().filter_map(|name| self.flows.resumed.get(name).copied());
        let since = resumed
            .map(|at| at + Duration::from_secs(grace))
            .fold(since.filter(|_| !self.stands(queue))?, Timestamp::max);
        Some(since + Duration::from_millis(run.profile.conditions().queue_timeout_ms?))
    }
}
