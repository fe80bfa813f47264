//! Admits runs to their ready queues: every new or released run goes through [`State::admit`].
//!
//! Whether a run is held is computed from replicated rows, not tracked in a counter. It is
//! recomputed after each event that can change it, and recomputing it twice is harmless.

use crate::id::{InstanceId, Slot, Token};
use crate::seeded_bugs::Bug;
use crate::spec::Overlap;
use crate::state::changes::Changes;
use crate::state::index::keys::KeyedRun;
use crate::state::rows::meta::FIRST_SEQUENCE;
use crate::state::rows::record::{Hold, Phase, Record, RunHead, flag};
use crate::state::rows::schedules::RunSeries;
use crate::state::tables::Records;
use crate::state::{State, keys};

impl State {
    /// Moves a touched, unlinked run to its ready queue, unless something holds it. If the worker
    /// `open` accepts attempts and the queue has capacity, starts an attempt on it instead (P2.2).
    pub(in crate::state) fn admit(
        &mut self,
        slot: Slot,
        open: Option<InstanceId>,
        changes: &mut Changes,
    ) -> Option<Token> {
        let record = self.records.require(slot)?;
        if self.records.hold_of(slot, record).is_some() {
            self.edit(slot).set_phase(Phase::Held);
            return None;
        }
        let interned = self.records.profile(record.profile)?;
        let (class, open) = (interned.class, open.filter(|_| interned.plain));
        let member = self.records.keyed_run(slot);
        // The run must not overtake a queued run with the same concurrency key.
        let alone = |run: KeyedRun| self.classes.keys.queued(run.key).next().is_none();
        let open = open.filter(|_| member.is_none_or(alone));
        if let Some(member) = member.filter(|member| keys::must_wait_for_key(self, member)) {
            keys::put_behind_key(self, member);
            return None;
        }
        if let Some(instance) = open
            && self.attempts.accepts(instance)
            && self.class_capacity(class, self.meta.at) > 0
        {
            keys::replace_older_tasks(self, slot, changes);
            return Some(self.start_attempt(slot, Some(self.meta.at), instance, changes));
        }
        let sequence = self.meta.next_sequence;
        self.meta.next_sequence += 1;
        self.edit(slot).enqueue(class, sequence);
        if let Some(member) = member {
            self.classes.keys.add_queued(member);
        }
        None
    }

    /// Moves a touched run that was just queued to the front of its ready queue (P17.5). Runs with
    /// a concurrency key stay in place, which preserves the round-robin order of keys.
    pub(super) fn move_to_front(&mut self, slot: Slot) {
        if let Some(Phase::Ready { sequence, .. }) = self.records.require(slot).map(|run| run.phase)
            && let Some(front) =
                (2 * FIRST_SEQUENCE - 1).checked_sub(sequence).filter(|front| *front < sequence)
            && let Some(class) =
                self.records.class_at(slot).filter(|_| self.records.keyed_run(slot).is_none())
        {
            self.edit(slot).unlink();
            self.edit(slot).enqueue_first(class, front);
        }
    }

    /// Admits the oldest held run of a touched task, once no other run blocks it.
    pub(super) fn admit_next_run(&mut self, task: Slot, changes: &mut Changes) {
        let Some(schedule) = self.records.series(task) else { return };
        let stops = self.records.require(task).is_none_or(|task| task.has(flag::CANCEL));
        if stops
            || schedule.allows_overlap()
            || self.records.first_active_run(schedule, None).is_some()
        {
            return;
        }
        let free = |(slot, run): &(Slot, &Record)| {
            run.phase == Phase::Held && self.records.hold_of(*slot, run).is_none()
        };
        let next = self.records.exclusive_runs(schedule).find(free).map(|(slot, _)| slot);
        if let Some(next) = next {
            self.touch_run(next);
            self.admit(next, None, changes);
        }
    }
}

impl Records {
    /// Returns what keeps a due run out of its ready queue, if anything does.
    pub(in crate::state) fn hold_of(&self, slot: Slot, record: &Record) -> Option<Hold> {
        // A pause does not delay an ending, which starts no attempt.
        if self.ending(slot).is_some() {
            return Some(Hold::Journal);
        }
        let own = self.conditions(slot).and_then(|it| {
            let wait = it.journal().and_then(|journal| journal.hold(&journal.head.awaits));
            it.head.waits.then_some(Hold::Upstream).or(wait.map(|_| Hold::Journal))
        });
        if !record.has(flag::RUN) {
            let paused = record.has(flag::EXTRAS) && self.is_paused(slot);
            return paused.then_some(Hold::Pause).or(own);
        }
        let head = record.body.run_head();
        if self.is_held_by_pause(&head) {
            return Some(Hold::Pause);
        }
        own.or_else(|| self.blocking_predecessor(slot, record, &head).map(Hold::Previous))
    }

    /// Why a held run is still held. Level 3 does not release it when the run before it begins an
    /// ending (P19.7) that blocks no other run.
    pub(in crate::state) fn cause_of_hold(&self, slot: Slot, record: &Record) -> Option<Hold> {
        self.hold_of(slot, record).or_else(|| {
            let schedule = self.series(self.parent_of(slot)?.slot)?;
            let mut runs = self.exclusive_runs(schedule).map(|(run, _)| run);
            let ending = runs.find(|run| self.ending(*run).is_some())?;
            (record.attempts == 0 && !schedule.allows_overlap()).then_some(Hold::Previous(ending))
        })
    }

    /// Whether the task's pause applies to this run. It does not apply to manual runs, because
    /// operators pause a schedule in order to test it manually.
    fn is_held_by_pause(&self, head: &RunHead<'_>) -> bool {
        !head.cause.is_manual() && self.is_paused(head.parent.slot)
    }

    fn is_paused(&self, task: Slot) -> bool {
        self.extras(task).is_some_and(|extras| extras.paused.is_some())
    }

    /// The slot of the run that this run must wait for. A started run never waits. Upholds S35:
    /// unless the overlap policy allows more, only one run of a task is queued or started.
    fn blocking_predecessor(
        &self,
        slot: Slot,
        record: &Record,
        head: &RunHead<'_>,
    ) -> Option<Slot> {
        let schedule = self.series(head.parent.slot)?;
        let alone = schedule.live.len() <= 1 || record.attempts > 0 || head.concurrent;
        if alone || schedule.allows_overlap() {
            None
        } else {
            self.first_active_run(schedule, Some(slot))
        }
    }

    /// The task's first run other than `except` that is queued, waits for its key or has started.
    fn first_active_run(&self, schedule: &RunSeries, except: Option<Slot>) -> Option<Slot> {
        let mut others = self.exclusive_runs(schedule).filter(|(slot, run)| {
            Some(*slot) != except && !(Bug::RunOverlapsStoppingRun.is_on() && run.has(flag::CANCEL))
        });
        others.find(|(_, run)| run.is_runnable() || self.is_in_progress(run)).map(|(slot, _)| slot)
    }

    /// Whether a run has started and is not held by a pause. A paused retry blocks no other run.
    fn is_in_progress(&self, run: &Record) -> bool {
        run.phase == Phase::Running
            || run.attempts > 0 && !self.is_held_by_pause(&run.body.run_head())
    }

    /// The unfinished runs of a task that are subject to its overlap policy, oldest first.
    pub(in crate::state) fn exclusive_runs<'a>(
        &'a self,
        schedule: &'a RunSeries,
    ) -> impl DoubleEndedIterator<Item = (Slot, &'a Record)> {
        let runs = schedule.live.values().filter_map(|&slot| Some((slot, self.require(slot)?)));
        runs.filter(|(_, run)| !run.body.run_head().concurrent)
    }

    /// Whether the overlap policy would let a new run of the task start immediately.
    pub(in crate::state) fn starts_at_once(&self, schedule: &RunSeries) -> bool {
        schedule.allows_overlap() || self.exclusive_runs(schedule).next().is_none()
    }
}

impl RunSeries {
    pub(in crate::state) fn allows_overlap(&self) -> bool {
        self.recurrence.as_ref().is_none_or(|it| it.overlap == Overlap::Allow)
    }
}
