//! The plan of a turn: everything staged, and everything due, becomes commands.
//!
//! Order matters. Reports go first (they never wait), then the one planning entry (P2.3), then
//! what callers ask: a new task takes a slot only when no ready run wants it (P2.2).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::callers::admission::Asked;
use super::callers::later::Staged;
use super::callers::{intake, replies};
use super::origin::Origin;
use super::{Leader, firing};
use crate::effect::{Effect, Note};
use crate::id::InstanceId;
use crate::machine::Outbox;
use crate::member::SECOND;
use crate::seeded_bugs::Bug;
use crate::spec::schedule::searches;
use crate::spec::{NewTask, Profile, Schedule};
use crate::state::view::TaskStatus;
use crate::state::{Command, Create, DueHand, DueSchedule, Start, State};
use crate::time::{Now, Timestamp};

/// Fire times in one planning entry.
const FIRES_MAX: usize = 256;
/// Searches of calendars for one planning entry, at two to three microseconds each: 3 ms. The decision that
/// goes beyond takes up to 500 for each expression of its schedule, mostly 1.5 ms. 256 decisions behind a
/// long outage may take a million, and a leader that is silent for seconds is followed by one that plans
/// the same.
const SEARCHES_MAX: u32 = 1_000;

impl Leader {
    /// Plans the turn: the drafts join those that wait to be proposed. Questions that only a
    /// confirmed leader may answer go to `unknown`.
    pub fn plan(
        &mut self,
        now: Now,
        state: &State,
        unknown: &mut Vec<Asked>,
        out: &mut Outbox<Effect>,
    ) {
        // What raft did not take yet stays first in line.
        if !self.awake || self.pipeline.has_queued() {
            return;
        }
        let at = self.stamp.read(now);
        let newest = self.terms.member.levels.to;
        self.drafts.at_level(if Bug::FeatureLevelIgnored.is_on() { newest } else { state.level() });
        self.roster.plan_level(at, state, &mut self.drafts);
        self.workers.plan(now.mono, at, state, &mut self.drafts);
        self.roster.plan_addresses(at, state, &mut self.drafts);
        // Edits go out with the plans, and wait with them: each must find the other applied, and a
        // stream of edits would else keep every plan waiting.
        let may_edit = !self.pipeline.has_planning();
        self.dispatcher.begin_plan(now.mono, at, state, self.workers.sessions_mut());
        self.plan_own(now, at, state, out);
        self.plan_changes((at, may_edit), state, unknown, out);
        self.plan_creates(at, state, out);
        self.drafts.speak_for(None);
        self.history.plan(at, state, &self.terms, &mut self.drafts, out);
        self.faults.plan(at, &mut self.drafts);
        self.wake_due(at, state);
        self.pipeline.enqueue(self.drafts.finish());
        if self.pipeline.has_queued() {
            self.stamp.take(now);
        }
    }

    /// The one planning entry: lost leases, run timeouts, fire times, opens (P2.3).
    fn plan_own(&mut self, now: Now, at: Timestamp, state: &State, out: &mut Outbox<Effect>) {
        if self.pipeline.is_suspended() {
            self.dispatcher.withhold_all();
            return;
        }
        if !self.pipeline.try_begin_planning(now.mono) {
            if self.admission.wants_slots() {
                self.dispatcher.withhold_for_ready(at, state);
            }
            return;
        }
        self.workers.plan_due(now.mono, at, state, &mut self.drafts, out);
        self.dispatcher.plan(now.mono, at, state, &mut self.workers, &mut self.drafts);
        self.plan_fires(at, state, out);
        self.plan_hands(at, state);
        for moved in self.firing.verify(state, at) {
            self.drafts.push(
                at,
                &Command::Reschedule(moved),
                Origin::Fire { open: None, loose: false },
            );
        }
    }

    fn plan_fires(&mut self, at: Timestamp, state: &State, out: &mut Outbox<Effect>) {
        let firing = &self.firing;
        let due = state.due_schedules(at, FIRES_MAX, |task| !firing.leaves(task.serial));
        if due.is_empty() || (Bug::FloodDelaysFires.is_on() && self.pipeline.has_in_flight()) {
            return;
        }
        let mut asked = 0;
        // `apply` refuses a fire time above the entry's stamp.
        self.drafts.cut_before(at);
        self.firing.rest();
        for schedule in due {
            if self.firing.is_spent() {
                break;
            }
            if let Some(command) = self.firing.correct(schedule.task, state, at) {
                self.drafts.push(at, &command, Origin::Fire { open: None, loose: false });
                continue;
            }
            let Some(mut fire) = self.firing.fire(&schedule, at) else {
                out.push(Effect::Note(unknown_calendar(&schedule, state)));
                continue;
            };
            if schedule.recurrence.overlap.replaces() {
                self.drafts.reaches(state.unfinished_runs(schedule.task));
            }
            // A run that `apply` will skip for overlap, or let wait, gets no slot.
            if fire.skip.is_none()
                && schedule.starts
                && let Some(profile) = state.profile_of(schedule.task)
            {
                fire.open = self.slot_for_new(profile, state);
            }
            let open = fire.open;
            let free = state.class_of(schedule.task).is_none_or(|(queue, _)| is_free(queue, state));
            let loose = open.is_none() && free;
            // What a pause has missed is counted however young it is.
            let late = schedule.skips_through.map_or(at.since(fire.fire_time), |_| Duration::MAX);
            asked += searches(&schedule.recurrence, late, fire.also_missed);
            self.drafts.push(at, &Command::Fire(fire), Origin::Fire { open, loose });
            if asked > SEARCHES_MAX {
                // The others are due in the next turn.
                break;
            }
        }
    }

    /// Backfills that may go on. P9.5: they can wait until history has taken what was made before them.
    pub(super) fn hands<'s>(&self, state: &'s State) -> impl Iterator<Item = DueHand<'s>> {
        let full = intake::is_full_of_history(state, self.terms.outbox_bytes_max);
        let leaves = |hand: &DueHand<'_>| self.firing.leaves(hand.task.serial);
        state.due_hands().filter(move |hand| !full && !leaves(hand))
    }

    /// Backfills go on by one fire time each.
    fn plan_hands(&mut self, at: Timestamp, state: &State) {
        let hands: Vec<DueHand<'_>> = self.hands(state).take(FIRES_MAX).collect();
        let mut asked = 0;
        self.firing.rest();
        for hand in hands {
            if asked > SEARCHES_MAX || self.firing.is_spent() {
                break;
            }
            asked += searches(hand.recurrence, Duration::ZERO, 0);
            let Some(mut fire) = self.firing.fire_again(&hand) else { continue };
            let profile = state.profile_of(hand.task);
            fire.open = profile.and_then(|profile| self.slot_for_new(profile, state));
            let open = fire.open;
            let loose = open.is_none() && profile.is_none_or(|it| is_free(&it.queue, state));
            self.drafts.push(at, &Command::Fire(fire), Origin::Fire { open, loose });
        }
    }

    /// A slot for a run that does not exist yet (P2.2): one that no run in line may want, nor one that
    /// comes into line before it.
    pub(super) fn slot_for_new(&mut self, profile: &Profile, state: &State) -> Option<InstanceId> {
        // In a limited queue a new run would take the place of one in line.
        if self.pipeline.has_unreserved()
            || self.drafts.has_unreserved()
            || !is_free(&profile.queue, state)
            || !profile.is_plain()
        {
            return None;
        }
        self.dispatcher.reserve(profile, self.workers.sessions_mut())
    }

    fn plan_creates(&mut self, at: Timestamp, state: &State, out: &mut Outbox<Effect>) {
        while let Some(staged) = self.admission.pop() {
            let Staged { call, place, task, retry, by } = staged;
            if let Err(why) = replies::check_level(&task.profile, state) {
                if let Some((ticket, reply)) = self.admission.answer(call, place, Err(why)) {
                    out.push(Effect::Answer { ticket, reply });
                }
                continue;
            }
            self.drafts.speak_for(by);
            let (start, status, due) = self.start(&task, at);
            let open = match status {
                TaskStatus::Ready => self.slot_for_new(&task.profile, state),
                TaskStatus::Waiting
                | TaskStatus::Running
                | TaskStatus::Succeeded
                | TaskStatus::Failed
                | TaskStatus::Cancelled
                | TaskStatus::Skipped => None,
            };
            let NewTask { id, name, payload, priority, profile, recalled, trace, schedule: _ } =
                task;
            let create = Create {
                id: &id,
                name: &name,
                payload: &payload,
                profile: 0,
                priority,
                retry,
                start,
                open,
                recalled,
                // Dropped instead of refused: tracing must not fail submits during an upgrade.
                trace: if state.level() >= SECOND { trace.as_stored() } else { "" },
            };
            // The id moves into the origin once its bytes are in the entry.
            // What its own queue holds back delays nobody else.
            let loose =
                status == TaskStatus::Ready && open.is_none() && is_free(&profile.queue, state);
            let id_later = Box::default();
            let origin = Origin::Submit { id: id_later, call, place, status, due, open, loose };

            self.drafts.create(at, &profile, create, origin);
            self.drafts.name_last(id);
        }
    }

    fn start(&mut self, task: &NewTask, at: Timestamp) -> (Start, TaskStatus, Option<Timestamp>) {
        match &task.schedule {
            Schedule::Now => (Start::Ready, TaskStatus::Ready, None),
            // The moment stays part of the spec when it has passed: a repeat is the same task.
            Schedule::At(due) if *due <= at => (Start::At(*due), TaskStatus::Ready, None),
            Schedule::At(due) => (Start::At(*due), TaskStatus::Waiting, Some(*due)),
            Schedule::Recurring(recurrence) => {
                let next = self.firing.first(recurrence, at);
                let recurrence = recurrence.clone();
                let status = next.map_or(TaskStatus::Skipped, |_| TaskStatus::Waiting);
                (Start::Recurring { recurrence, next }, status, next)
            }
        }
    }

    /// P2.1: every entry wakes what is due; when none goes out by itself, an empty one does.
    fn wake_due(&mut self, at: Timestamp, state: &State) {
        // A leader that stands still fires nothing, so that a fire time would stay due for ever.
        let next =
            if self.pipeline.is_suspended() { state.next_wake() } else { self.next_due(state) };
        if next.is_some_and(|due| due <= at)
            && !self.pipeline.has_in_flight()
            && self.pipeline.backoff_until().is_none()
        {
            self.drafts.touch(at);
        }
    }
}

/// Whether workers alone decide when a run of this queue starts.
fn is_free(queue: &str, state: &State) -> bool {
    state.room_in(queue) == u32::MAX
}

/// Said once in a leadership.
fn unknown_calendar(due: &DueSchedule, state: &State) -> Note {
    let id = state.task_view(due.task).map(|view| view.id).unwrap_or_default();
    let text = alloc::format!(
        "task {id} was due at {} but cannot fire: {}",
        due.fire_time,
        firing::unknown(&due.recurrence.rule)
    );
    Note::Warning { text }
}
