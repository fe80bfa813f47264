//! Checks pauses of tasks, queues and the cluster, and how schedules resume (S34, S44). Whether a
//! run is held is computed on each query instead of being stored.

use std::collections::BTreeSet;

use dtask_core::limits::FIRES_COUNTED_MAX;
use dtask_core::spec::Rule;
use dtask_core::state::view::PauseView;
use dtask_core::state::{Applied, Onward, Passed, Refusal};
use dtask_core::time::Timestamp;

use super::{End, Entry, Kind, Ledger, Meaning, Record};
use crate::check::{Verdict, Violation, hold};

/// How often the same plan can be refused. By then the leader has long seen the state that refuses
/// it.
const REFUSALS_MAX: u32 = 40;

/// The tasks that the current entry changed.
#[derive(Clone, Debug, Default)]
pub struct Touched {
    pub tasks: BTreeSet<u64>,
    /// One-off tasks that were skipped by debounce or because of their upstream tasks.
    pub met: BTreeSet<u64>,
}

impl Ledger {
    /// Whether the queue or the cluster is paused.
    pub fn stands(&self, queue: &str) -> bool {
        self.valves.contains_key("") || self.valves.contains_key(queue)
    }

    /// The index of the entry that paused a queue. The empty name stands for the cluster.
    pub fn valve(&self, queue: &str) -> Option<u64> {
        self.valves.get(queue).map(|(index, _)| *index)
    }

    /// The paused queues. The empty name stands for the cluster.
    pub fn valves(&self) -> impl Iterator<Item = &str> {
        self.valves.keys().map(AsRef::as_ref)
    }

    pub fn was_valve_closed(&self, queue: &str) -> bool {
        self.valves_known.contains(queue)
    }

    /// The index of the latest entry that paused, resumed or limited the queue or the cluster.
    pub fn moved_at(&self, queue: &str) -> u64 {
        let at = |queue: &str| self.moved.get(queue).copied().unwrap_or(0);
        at(queue).max(at(""))
    }

    pub fn paused_serials(&self) -> impl Iterator<Item = u64> {
        self.paused.iter().copied()
    }

    pub fn paused(&self) -> impl Iterator<Item = &Record> {
        self.paused.iter().filter_map(|serial| self.records.get(serial))
    }

    /// Whether a run is held by an upstream task, or by its task's pause unless it is a manual run.
    pub fn is_held(&self, run: &Record) -> bool {
        run.awaits()
            || match run.kind {
                Kind::OneShot => run.paused.is_some(),
                Kind::Run { parent } => {
                    let paused = |task: &Record| task.paused.is_some();
                    !run.by_hand && self.records.get(&parent).is_some_and(paused)
                }
                Kind::Recurring { .. } | Kind::Again { .. } => false,
            }
    }

    /// Whether a run needs only its due time and a free worker to start.
    pub fn may_start(&self, run: &Record) -> bool {
        // A run with a concurrency key can wait for others.
        let (queue, alone) = (&run.profile.queue, run.profile.key.is_empty());
        let free = alone && !self.is_held(run) && !self.is_behind(run);
        // The simulator may have no worker that meets special needs.
        let needs = &run.profile.conditions().needs;
        let served = needs.require.is_empty()
            && needs.more_slots == 0
            && !needs.broadcast
            && queue.rsplit('/').next() != Some("notify");
        free && served && !self.stands(queue) && !self.is_limited(queue)
    }

    /// Whether a run may be queued, and whether it must be, leaving its concurrency key aside. The two
    /// differ because of jitter, and among runs that wait for each other.
    pub fn is_queued(&self, run: &Record) -> (bool, bool) {
        let free = run.done.is_none()
            && run.open.is_none()
            && run.not_before <= self.at
            && !self.is_held(run)
            && !self.is_behind(run);
        (free, free && run.due_by <= self.at && self.rivals(run).len() <= 1)
    }

    pub fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.touched)
    }

    /// S44: no attempt opens in a paused cluster or queue, or in a paused task unless the run is
    /// manual.
    pub(super) fn s44_nothing_starts_under_a_pause(
        &self,
        token: dtask_core::id::Token,
        serial: u64,
    ) -> Verdict {
        let Some(run) = self.records.get(&serial) else { return Ok(()) };
        let (id, queue) = (&run.id, &run.profile.queue);
        hold!("S44", !self.stands(queue), "token {token} opens {id}; queue {queue} is paused");
        hold!("S44", !self.is_held(run), "token {token} opens {id}, whose task is paused");
        Ok(())
    }

    /// S44: a paused task or cluster consumes no fire time.
    pub(super) fn s44_nothing_fires_under_a_pause(&self, serial: u64) -> Verdict {
        let Some(task) = self.records.get(&serial) else { return Ok(()) };
        let stands = task.paused.is_some() || self.valves.contains_key("");
        hold!("S44", !stands, "{} fires, although it or the cluster is paused", task.id);
        Ok(())
    }

    /// B4: the leader does not propose a refused plan forever.
    pub(super) fn refused(
        &mut self,
        plan: (u64, u64),
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        let times = self.refused.entry(plan).or_default();
        *times += 1;
        hold!(
            "B4",
            *times <= REFUSALS_MAX,
            "the same plan, for serial {}, is refused the {times}. time: {answer:?}",
            plan.0
        );
        let held = self.records.get(&plan.0).is_some_and(|it| !self.may_start(it));
        let met = answer == Applied::Refused(Refusal::Paused)
            || answer == Applied::Refused(Refusal::Stale) && held;
        Ok(if met { Meaning::PauseMet } else { Meaning::Nothing })
    }

    pub(super) fn pause(
        &mut self,
        serial: u64,
        note: &str,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        if answer != Applied::Done {
            return Ok(Meaning::Nothing);
        }
        let Some(task) = self.records.get(&serial) else {
            return Err(Violation::new("S8", format!("unknown {serial} is paused")));
        };
        hold!("S13", task.done.is_none(), "{} is paused after {:?}", task.id, task.done);
        self.set_paused(serial, note);
        Ok(Meaning::Nothing)
    }

    /// Pauses a task. A second pause replaces only the note.
    pub(super) fn set_paused(&mut self, serial: u64, note: &str) {
        let Some(task) = self.records.get_mut(&serial) else { return };
        let since = task.paused.and(task.visible.pause.as_ref()).map_or(self.at, |it| it.since);
        task.visible.pause = Some(PauseView { since, note: note.into() });
        task.paused.get_or_insert(self.index);
        task.pauses += 1;
        self.paused.insert(serial);
        self.touched.tasks.insert(serial);
    }

    /// S34: a resumed schedule either keeps its next fire time and leaves the missed ones to its
    /// misfire policy, or records them as one skipped run and continues with the first future one.
    pub(super) fn resume(
        &mut self,
        entry: Entry<'_>,
        serial: u64,
        onward: Option<Onward>,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        let Some(task) = self.records.get_mut(&serial).filter(|_| answer == Applied::Done) else {
            return Ok(Meaning::Nothing);
        };
        if task.paused.take().is_none() {
            return Ok(Meaning::Nothing);
        }
        task.resumed_at = entry.at;
        let (id, due) = (task.id.clone(), task.due(entry.at));
        let clock = match &task.kind {
            Kind::Recurring { timetable, .. } => timetable.clone(),
            Kind::OneShot | Kind::Again { .. } | Kind::Run { .. } => None,
        };
        self.paused.remove(&serial);
        self.touched.tasks.insert(serial);
        if let (Some(due), Some(onward)) = (due, onward) {
            let first = clock.as_ref().and_then(|clock| clock.next_after(entry.at));
            let from_finish = task.recurrence().is_some_and(|it| it.details.from_finish);
            hold!(
                "S34",
                clock.is_none() || first == onward.next || from_finish,
                "{id} continues with {:?} at {}; the first fire time ahead is {first:?}",
                onward.next,
                entry.at
            );
            self.pass_over(entry, serial, (due, onward.passed, onward.next), "paused")?;
        }
        let waited = |run: &Record| {
            run.began.is_some() && run.open.is_none() && !run.by_hand && run.due_by <= entry.at
        };
        let retried = self.runs_left(serial).iter().any(|run| waited(&self.records[run]));
        Ok(Meaning::Resumed { missed: due.is_some(), retried })
    }

    pub(super) fn set_valve(
        &mut self,
        entry: Entry<'_>,
        queue: &str,
        note: Option<&str>,
        answer: Applied,
    ) {
        if answer != Applied::Done {
            return;
        }
        self.moved.insert(queue.into(), entry.index);
        if let Some(note) = note {
            let first = (entry.index, PauseView { since: entry.at, note: Box::default() });
            self.valves.entry(queue.into()).or_insert(first).1.note = note.into();
            self.valves_known.insert(queue.into());
        } else if self.valves.remove(queue).is_some() {
            self.flows.resumed.insert(queue.into(), entry.at);
        }
    }

    /// S34: omitted fire times become one skipped run that gives their number.
    pub(super) fn pass_over(
        &mut self,
        entry: Entry<'_>,
        serial: u64,
        (due, passed, first): (Timestamp, Passed, Option<Timestamp>),
        why: &str,
    ) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let id = &task.id;
        let Kind::Recurring { recurrence, timetable, next, taken, .. } = &mut task.kind else {
            return Err(Violation::new("S34", format!("{id} has fire times and does not recur")));
        };
        hold!("S15", taken.insert(due), "{id} takes its fire time {due} twice");
        let also_missed = passed.also_missed;
        hold!("S34", passed.due == due, "{id} leaves {:?} behind, and {due} is due", passed);
        if let Some(timetable) = timetable.as_ref().filter(|_| !recurrence.details.from_finish) {
            let between = timetable.between(due, entry.at.plus_micros(1));
            // The fire times of a cron schedule are counted only up to a limit.
            let most = match recurrence.rule {
                Rule::Every { .. } => u64::MAX,
                Rule::Cron { .. } => u64::from(FIRES_COUNTED_MAX),
            };
            hold!(
                "S34",
                between.min(most) == u64::from(also_missed),
                "{id} is {why} since {due}: {between} more fire times have passed by {}, and \
                 {also_missed} are told",
                entry.at
            );
        }
        *next = first;
        self.add_skipped_run(serial, due, why, also_missed);
        if first.is_none() {
            self.set_closing(serial, End::Exhausted, entry.at);
        }
        Ok(())
    }

    /// The serials of a task's unfinished runs. A one-off task is its own run.
    pub fn runs_left(&self, serial: u64) -> Vec<u64> {
        match self.records.get(&serial).map(|task| (&task.kind, task.done)) {
            Some((Kind::Recurring { unfinished, .. } | Kind::Again { unfinished }, _)) => {
                unfinished.iter().copied().collect()
            }
            Some((Kind::OneShot | Kind::Run { .. }, None)) => vec![serial],
            Some((Kind::OneShot | Kind::Run { .. }, Some(_))) | None => Vec::new(),
        }
    }
}

impl Record {
    /// Whether a schedule is paused with a fire time that was due at `at` in every state on which a
    /// leader can have planned a resume, because no command has ever set its next fire time.
    pub fn was_surely_due(&self, at: Timestamp) -> bool {
        let is_unchanged = self.revision == 1
            && self.resumed_at == Timestamp::default()
            && self.recurrence().is_some_and(|it| !it.details.from_finish);
        is_unchanged && self.paused.is_some() && self.due(at).is_some()
    }

    /// The schedule's next fire time, if it is not after `at`.
    pub(super) fn due(&self, at: Timestamp) -> Option<Timestamp> {
        match &self.kind {
            Kind::Recurring { next, .. } => next.filter(|next| *next <= at),
            Kind::OneShot | Kind::Again { .. } | Kind::Run { .. } => None,
        }
    }
}
