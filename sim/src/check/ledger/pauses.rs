//! Checks pauses of tasks, queues and the cluster, and how schedules resume (S34, S44). Whether a
//! run is held is computed on each query instead of being stored.

use std::collections::BTreeSet;

use dtask_core::limits::FIRES_COUNTED_MAX;
use dtask_core::spec::RecurrenceRule;
use dtask_core::state::view::PauseView;
use dtask_core::state::{Applied, Refusal, ResumePoint, SkippedFires};
use dtask_core::time::Timestamp;

use super::{EntryContext, FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// How often the same plan can be refused. By then the leader has long seen the state that refuses
/// it.
const REFUSALS_MAX: u32 = 40;

/// The tasks that the current entry changed.
#[derive(Clone, Debug, Default)]
pub struct Touched {
    pub tasks: BTreeSet<u64>,
    /// One-off tasks that were skipped by debounce or because of their upstream tasks.
    pub skipped: BTreeSet<u64>,
}

impl Ledger {
    /// Whether the queue or the cluster is paused.
    pub fn is_paused(&self, queue: &str) -> bool {
        self.queue_pauses.contains_key("") || self.queue_pauses.contains_key(queue)
    }

    /// The index of the entry that paused a queue. The empty name stands for the cluster.
    pub fn queue_paused_at(&self, queue: &str) -> Option<u64> {
        self.queue_pauses.get(queue).map(|(index, _)| *index)
    }

    /// The paused queues. The empty name stands for the cluster.
    pub fn paused_queues(&self) -> impl Iterator<Item = &str> {
        self.queue_pauses.keys().map(AsRef::as_ref)
    }

    pub fn was_queue_paused(&self, queue: &str) -> bool {
        self.ever_paused.contains(queue)
    }

    /// The index of the latest entry that paused, resumed or limited the queue or the cluster.
    pub fn queue_changed_at(&self, queue: &str) -> u64 {
        let at = |queue: &str| self.queue_changes.get(queue).copied().unwrap_or(0);
        at(queue).max(at(""))
    }

    pub fn paused_serials(&self) -> impl Iterator<Item = u64> {
        self.paused.iter().copied()
    }

    pub fn paused(&self) -> impl Iterator<Item = &LedgerRecord> {
        self.paused.iter().filter_map(|serial| self.records.get(serial))
    }

    /// Whether a run is set aside or suspended.
    pub fn is_held(&self, run: &LedgerRecord) -> bool {
        self.is_set_aside(run) || run.suspension().is_some()
    }

    /// Whether a run is held by an upstream task, or by its task's pause unless it is a manual run.
    pub(super) fn is_set_aside(&self, run: &LedgerRecord) -> bool {
        run.awaits_upstream()
            || match run.kind {
                RecordKind::OneOff => run.paused.is_some(),
                RecordKind::Run { parent } => {
                    let paused = |task: &LedgerRecord| task.paused.is_some();
                    !run.is_manual && self.records.get(&parent).is_some_and(paused)
                }
                RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => false,
            }
    }

    /// Whether a run needs only its due time and a free worker to start.
    pub fn may_start(&self, run: &LedgerRecord) -> bool {
        // A run with a concurrency key can wait for others.
        let (queue, alone) = (&run.profile.queue, run.profile.key.is_empty());
        let free = alone && !self.is_held(run) && !self.waits_for_previous_run(run);
        // The simulator may have no worker that meets special needs.
        let needs = &run.profile.conditions().needs;
        let served = needs.require.is_empty()
            && needs.extra_slots == 0
            && !needs.broadcast
            && queue.rsplit('/').next() != Some("notify");
        free && served && !self.is_paused(queue) && !self.is_limited(queue)
    }

    /// Whether a run may be queued, and whether it must be, leaving its concurrency key aside. The two
    /// differ because of jitter, and among runs that wait for each other.
    pub fn is_queued(&self, run: &LedgerRecord) -> (bool, bool) {
        let free = run.done.is_none()
            && run.open.is_none()
            && run.not_before <= self.at
            && !self.is_held(run)
            && !self.waits_for_previous_run(run);
        (free, free && run.due_by <= self.at && !self.has_rival(run))
    }

    pub fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.touched)
    }

    /// S44: no attempt opens in a paused cluster or queue, or in a paused task unless the run is
    /// manual.
    pub(super) fn s44_no_start_while_paused(
        &self,
        token: dtask_core::id::Token,
        serial: u64,
    ) -> Verdict {
        let Some(run) = self.records.get(&serial) else { return Ok(()) };
        let (id, queue) = (&run.id, &run.profile.queue);
        hold!("S44", !self.is_paused(queue), "token {token} opens {id}; queue {queue} is paused");
        hold!("S44", !self.is_held(run), "token {token} opens {id}, which is held");
        Ok(())
    }

    /// S44: a paused task or cluster consumes no fire time.
    pub(super) fn s44_no_fire_while_paused(&self, serial: u64) -> Verdict {
        let Some(task) = self.records.get(&serial) else { return Ok(()) };
        let stands = task.paused.is_some() || self.queue_pauses.contains_key("");
        hold!("S44", !stands, "{} fires, although it or the cluster is paused", task.id);
        Ok(())
    }

    /// B4: the leader does not propose a refused plan forever.
    pub(super) fn count_refusal(
        &mut self,
        plan: (u64, u64),
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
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
        Ok(if met { LedgerEvent::RefusedByPause } else { LedgerEvent::Nothing })
    }

    pub(super) fn pause(
        &mut self,
        serial: u64,
        note: &str,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        if answer != Applied::Done {
            return Ok(LedgerEvent::Nothing);
        }
        let Some(task) = self.records.get(&serial) else {
            return Err(Violation::new("S8", format!("unknown {serial} is paused")));
        };
        hold!("S13", task.done.is_none(), "{} is paused after {:?}", task.id, task.done);
        self.set_paused(serial, note);
        Ok(LedgerEvent::Nothing)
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
        entry: EntryContext<'_>,
        serial: u64,
        onward: Option<&ResumePoint>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let Some(task) = self.records.get_mut(&serial).filter(|_| answer == Applied::Done) else {
            return Ok(LedgerEvent::Nothing);
        };
        if task.paused.take().is_none() {
            return Ok(LedgerEvent::Nothing);
        }
        task.resumed_at = entry.at;
        let (id, due) = (task.id.clone(), task.due(entry.at));
        let clock = match &task.kind {
            RecordKind::Recurring { timetable, .. } => timetable.clone(),
            RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. } => None,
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
            self.skip_occurrences(serial, onward)?;
            self.skip_fire_times(entry, serial, (due, onward.skipped, onward.next), "paused")?;
        }
        let waited = |run: &LedgerRecord| {
            run.began.is_some() && run.open.is_none() && !run.is_manual && run.due_by <= entry.at
        };
        let retried = self.unfinished_runs(serial).iter().any(|run| waited(&self.records[run]));
        Ok(LedgerEvent::Resumed { missed: due.is_some(), retried })
    }

    pub(super) fn set_queue_pause(
        &mut self,
        entry: EntryContext<'_>,
        queue: &str,
        note: Option<&str>,
        answer: Applied,
    ) {
        if answer != Applied::Done {
            return;
        }
        self.queue_changes.insert(queue.into(), entry.index);
        if let Some(note) = note {
            let first = (entry.index, PauseView { since: entry.at, note: Box::default() });
            self.queue_pauses.entry(queue.into()).or_insert(first).1.note = note.into();
            self.ever_paused.insert(queue.into());
        } else if self.queue_pauses.remove(queue).is_some() {
            self.flows.resumed.insert(queue.into(), entry.at);
        }
    }

    /// S34: omitted fire times become one skipped run that gives their number.
    pub(super) fn skip_fire_times(
        &mut self,
        entry: EntryContext<'_>,
        serial: u64,
        (due, passed, first): (Timestamp, SkippedFires, Option<Timestamp>),
        why: &str,
    ) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let id = &task.id;
        let RecordKind::Recurring { recurrence, timetable, next, consumed, .. } = &mut task.kind
        else {
            return Err(Violation::new("S34", format!("{id} has fire times and does not recur")));
        };
        hold!("S15", consumed.insert(due), "{id} takes its fire time {due} twice");
        let also_missed = passed.also_missed;
        hold!("S34", passed.due == due, "{id} leaves {:?} behind, and {due} is due", passed);
        if let Some(timetable) = timetable.as_ref().filter(|_| !recurrence.details.from_finish) {
            let between = timetable.between(due, entry.at.plus_micros(1));
            // The fire times of a cron schedule are counted only up to a limit.
            let most = match recurrence.rule {
                RecurrenceRule::Every { .. } => u64::MAX,
                RecurrenceRule::Cron { .. } => u64::from(FIRES_COUNTED_MAX),
            };
            hold!(
                "S34",
                between.min(most) == u64::from(also_missed),
                "{id} is {why} since {due}: {between} more fire times have passed by {}, and \
                 {also_missed} are told",
                entry.at
            );
        }
        // If no fire time is left, `set_closing` takes the last one.
        *next = first.or(*next);
        self.add_skipped_run(serial, passed, why);
        if first.is_none() {
            self.set_closing(serial, FinalStatus::Exhausted, entry.at);
        }
        Ok(())
    }

    /// The serials of a task's unfinished runs. A one-off task is its own run.
    pub fn unfinished_runs(&self, serial: u64) -> Vec<u64> {
        match self.records.get(&serial).map(|task| (&task.kind, task.done)) {
            Some((
                RecordKind::Recurring { unfinished, .. } | RecordKind::Rerun { unfinished },
                _,
            )) => unfinished.iter().copied().collect(),
            Some((RecordKind::OneOff | RecordKind::Run { .. }, None)) => vec![serial],
            Some((RecordKind::OneOff | RecordKind::Run { .. }, Some(_))) | None => Vec::new(),
        }
    }
}

impl LedgerRecord {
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
            RecordKind::Recurring { next, .. } => next.filter(|next| *next <= at),
            RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. } => None,
        }
    }
}
