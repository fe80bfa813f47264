//! The one way into a line: whoever makes a run, or lets one go on, asks here.
//!
//! Whether something holds a run is no counter that events keep, but the answer to a question about
//! agreed rows. It is asked again after each event that may change it; to ask twice does no harm.

use crate::id::{InstanceId, Token};
use crate::seeded_bugs::Bug;
use crate::spec::Overlap;
use crate::state::State;
use crate::state::apply::Changes;
use crate::state::index::keys::Member;
use crate::state::rows::meta::FIRST_SEQUENCE;
use crate::state::rows::record::{Hold, NONE, Phase, Record, RunHead, flag};
use crate::state::rows::schedules::Series;
use crate::state::view::RunCause;

impl State {
    /// What holds a run that exists, and whose moment has come.
    pub(in crate::state) fn hold_of(&self, slot: u32, record: &Record) -> Option<Hold> {
        let upstream =
            self.courses.at(slot).is_some_and(|it| it.head.waits).then_some(Hold::Upstream);
        if !record.has(flag::RUN) {
            let paused = record.has(flag::EXTRAS) && self.is_paused(slot);
            return paused.then_some(Hold::Pause).or(upstream);
        }
        let head = record.body.run_head();
        if self.rests(&head) {
            return Some(Hold::Pause);
        }
        upstream.or_else(|| self.previous(slot, record, &head).map(Hold::Previous))
    }

    /// Whether its task's pause holds a run, once it does not run. What a person asks for it does not
    /// hold: people pause a schedule to try it by hand.
    fn rests(&self, head: &RunHead<'_>) -> bool {
        !is_by_hand(head.cause) && self.is_paused(head.parent.slot.0)
    }

    fn is_paused(&self, task: u32) -> bool {
        self.extras.get(&task).is_some_and(|extras| extras.paused.is_some())
    }

    /// The run that an unfinished one waits for. Upholds S35: unless its policy allows it, one run of a
    /// task stands in line or has begun, and the others wait; what has begun goes on to its end.
    fn previous(&self, slot: u32, record: &Record, head: &RunHead<'_>) -> Option<u32> {
        let schedule = self.schedules.at(head.parent.slot.0)?;
        let alone = schedule.live.len() <= 1 || record.attempts > 0 || head.beside;
        if alone || schedule.allows_overlap() { None } else { self.first_up(schedule, Some(slot)) }
    }

    /// The run of a task that stands in line, waits for its key or has begun, but for the one in slot
    /// `beside`.
    fn first_up(&self, schedule: &Series, beside: Option<u32>) -> Option<u32> {
        let mut others = self.group(schedule).filter(|(slot, run)| {
            Some(*slot) != beside && !(Bug::RunOverlapsStoppingRun.is_on() && run.has(flag::CANCEL))
        });
        others.find(|(_, run)| run.is_up() || self.goes_on(run)).map(|(slot, _)| slot)
    }

    /// Whether a run has begun, and waits for no pause to end: a retry that does keeps nobody waiting.
    fn goes_on(&self, run: &Record) -> bool {
        run.phase == Phase::Running || run.attempts > 0 && !self.rests(&run.body.run_head())
    }

    /// The unfinished runs of a task that wait for each other, oldest first.
    pub(super) fn group<'a>(
        &'a self,
        schedule: &'a Series,
    ) -> impl DoubleEndedIterator<Item = (u32, &'a Record)> {
        let runs = schedule.live.values().filter_map(|&slot| Some((slot, self.slab.at(slot)?)));
        runs.filter(|(_, run)| !run.body.run_head().beside)
    }

    /// Lets a touched run that is in no structure go on: into its line, or at once to the worker
    /// `open`, when that one takes attempts and the queue starts any (P2.2).
    pub(super) fn admit(
        &mut self,
        slot: u32,
        open: Option<InstanceId>,
        changes: &mut Changes,
    ) -> Option<Token> {
        let record = self.slab.at(slot)?;
        if self.hold_of(slot, record).is_some() {
            self.slab.at_mut(slot)?.phase = Phase::Held;
            return None;
        }
        let held = self.profiles.at(record.profile)?;
        let (class, open) = (held.class, open.filter(|_| held.plain));
        let member = self.keyed(slot);
        // Whoever of its key stands in line goes before it.
        let alone = |run: Member| self.classes.keys.standing(run.key).next().is_none();
        let open = open.filter(|_| member.is_none_or(alone));
        if let Some(member) = member.filter(|member| self.is_behind(member)) {
            self.slab.at_mut(slot)?.phase = Phase::Behind;
            self.classes.keys.wait(member);
            return None;
        }
        if let Some(instance) = open
            && self.instances.accepts(instance)
            && self.room_for(class, self.meta.at) > 0
        {
            return Some(self.start_attempt(slot, instance, changes));
        }
        let sequence = self.meta.next_sequence;
        self.meta.next_sequence += 1;
        self.slab.at_mut(slot)?.phase = Phase::Ready { sequence, prev: NONE, next: NONE };
        self.classes.push(&mut self.slab, class, slot);
        if let Some(member) = member {
            self.classes.keys.stand(member);
        }
        None
    }

    /// Moves a touched run that has just come into its line to the front (P17.5). Keys keep their turns.
    pub(super) fn step_to_front(&mut self, slot: u32) {
        if let Some(Phase::Ready { sequence, .. }) = self.slab.at(slot).map(|run| run.phase)
            && let Some(front) =
                (2 * FIRST_SEQUENCE - 1).checked_sub(sequence).filter(|front| *front < sequence)
            && let Some(class) = self.class_at(slot).filter(|_| self.keyed(slot).is_none())
        {
            self.unlink(slot);
            if let Some(run) = self.slab.at_mut(slot) {
                run.phase = Phase::Ready { sequence: front, prev: NONE, next: NONE };
            }
            self.classes.push_front(&mut self.slab, class, slot);
        }
    }

    /// A run of a touched task has ended, or stands in line no more: the oldest that waited for it goes
    /// on.
    pub(super) fn step_up(&mut self, task: u32, changes: &mut Changes) {
        let Some(schedule) = self.schedules.at(task) else { return };
        let stops = self.slab.at(task).is_none_or(|task| task.has(flag::CANCEL));
        if stops || schedule.allows_overlap() || self.first_up(schedule, None).is_some() {
            return;
        }
        let free = |(slot, run): &(u32, &Record)| {
            run.phase == Phase::Held && self.hold_of(*slot, run).is_none()
        };
        let next = self.group(schedule).find(free).map(|(slot, _)| slot);
        if let Some(next) = next {
            self.touch_run(next);
            self.admit(next, None, changes);
        }
    }

    /// Whether a new run of a task could start at once.
    pub(in crate::state) fn starts_at_once(&self, schedule: &Series) -> bool {
        schedule.allows_overlap() || self.group(schedule).next().is_none()
    }
}

impl Series {
    /// Whether its runs never wait for each other.
    pub(in crate::state) fn allows_overlap(&self) -> bool {
        self.recurrence.as_ref().is_none_or(|it| it.overlap == Overlap::Allow)
    }
}

/// Whether a person asked for a run.
pub(super) const fn is_by_hand(cause: RunCause) -> bool {
    match cause {
        RunCause::Submit | RunCause::Schedule => false,
        RunCause::Trigger | RunCause::Retry | RunCause::Backfill => true,
    }
}
