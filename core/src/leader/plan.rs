//! The plan of a turn: everything staged, and everything due, becomes commands.
//!
//! Order matters. Reports go first (they never wait), then the one planning entry (P2.3), then
//! what callers ask: a new task takes a slot only when no ready run wants it (P2.2).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::callers::admission::{Asked, Staged};
use super::callers::{intake, replies};
use super::dispatch::Floor;
use super::draft::Origin;
use super::history::projection::Projection;
use super::workers::leases::Due;
use super::{Leader, dispatch, firing};
use crate::effect::{Effect, Note};
use crate::id::InstanceId;
use crate::machine::Outbox;
use crate::member::Member;
use crate::member::SECOND;
use crate::seeded_bugs::Bug;
use crate::spec::schedule::searches;
use crate::spec::{AttemptOutcome, NewTask, Profile, Schedule};
use crate::state::view::TaskStatus;
use crate::state::{Close, Command, Create, DueHand, DueSchedule, Open, RaiseLevel, Start, State};
use crate::stored_text;
use crate::time::{Now, Timestamp};
use crate::{limits, member};

/// Opens in one planning entry: one entry's worth, so that a turn stays short (P1.3).
const OPENS_MAX: usize = limits::ENTRY_COMMANDS_MAX;
/// Fire times in one planning entry.
const FIRES_MAX: usize = 256;
/// Searches of calendars for one planning entry, at two to three microseconds each: 3 ms. The decision that
/// goes beyond takes up to 500 for each expression of its schedule, mostly 1.5 ms. 256 decisions behind a
/// long outage may take a million, and a leader that is silent for seconds is followed by one that plans
/// the same.
const SEARCHES_MAX: u32 = 1_000;
/// Leases and run timeouts in one planning entry.
const DUE_MAX: usize = 512;
/// Runs that wake at once and are looked at singly. More than that will take whatever is free.
const WAKING_MAX: usize = 100;
/// Changes that one HistoryStored covers (P1.5).
const STORED_STEP: u64 = limits::ROWS_PER_COMMAND_MAX as u64;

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
        if !self.awake || !self.ready.is_empty() {
            return;
        }
        let at = self.stamp.read(now);
        let newest = self.terms.member.levels.to;
        self.drafts.at_level(if Bug::FeatureLevelIgnored.is_on() { newest } else { state.level() });
        self.plan_level(at, state);
        self.plan_reports(at, state);
        self.plan_registry(now, at, state);
        // Edits go out with the plans, and wait with them: each must find the other applied, and a
        // stream of edits would else keep every plan waiting.
        let may_edit = self.planning == 0;
        let mut floor = core::mem::take(&mut self.floor);
        floor.tidy(state.classes_len());
        floor.renew(now.mono, &mut self.sessions);
        Self::mark_waking(at, state, &mut floor);
        self.plan_own(now, at, state, &mut floor, out);
        self.plan_changes((at, may_edit), state, &mut floor, unknown, out);
        self.plan_creates(at, state, &mut floor, out);
        self.drafts.speak_for(None);
        self.floor = floor;
        self.plan_stored(at, state);
        self.plan_heir(at, state, out);
        self.plan_faults(at);
        self.wake_due(at, state);
        self.ready.extend(self.drafts.finish());
        self.ready_bytes = self.ready.iter().map(|draft| draft.data.len()).sum();
        if !self.ready.is_empty() {
            self.stamp.take(now);
        }
    }

    /// Counts a command that goes into a draft.
    pub(super) fn count(&mut self, origin: &Origin) {
        self.planning += u32::from(origin.is_planning());
        self.loose += u32::from(origin.is_loose());
        if let Some((instance, slots)) = origin.promised() {
            self.sessions.promise(instance, slots);
        }
    }

    pub(super) fn push(&mut self, at: Timestamp, command: &Command<'_>, origin: Origin) {
        self.count(&origin);
        self.drafts.push(at, command, origin);
    }

    /// P15.3: the cluster goes on to the next feature level as soon as every member has announced it.
    /// `apply` looks again, for one may go back to an older program meanwhile; and takes it as an
    /// entry's first command only.
    fn plan_level(&mut self, at: Timestamp, state: &State) {
        let to = state.level() + 1;
        if !self.raising && state.may_raise(to, &self.members) {
            self.raising = true;
            let (release, members) = (member::release(to), self.members.clone());
            let command = Command::RaiseLevel(RaiseLevel { to, release, members });
            self.push(at, &command, Origin::Raise);
        }
    }

    fn plan_registry(&mut self, now: Now, at: Timestamp, state: &State) {
        for instance in core::mem::take(&mut self.registry.arriving) {
            let Some(session) = self.sessions.of(instance) else { continue };
            let Some(session) = self.sessions.session(session) else { continue };
            let (name, lease) = (session.hello.name.clone(), session.hello.lease);
            let lease_ms = u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
            let command = Command::RegisterInstance { instance, name: &name, lease_ms };
            self.push(at, &command, Origin::Register { instance });
        }
        for instance in self.registry.retiring(now.mono, &self.sessions) {
            if state.instance(instance).is_some() {
                self.push(at, &Command::RetireInstance { instance }, Origin::Retire { instance });
            }
        }
        for (node, member) in core::mem::take(&mut self.announced) {
            let known = state.member(node);
            if known.map_or(member.grpc.is_empty(), |known| *known == member) {
                continue;
            }
            let Member { grpc, http, levels } = &member;
            let command = Command::SetAddresses { node, grpc, http, levels: *levels };
            self.push(at, &command, Origin::Addresses);
        }
    }

    /// The one planning entry: lost leases, run timeouts, fire times, opens (P2.3).
    fn plan_own(
        &mut self,
        now: Now,
        at: Timestamp,
        state: &State,
        floor: &mut Floor,
        out: &mut Outbox<Effect>,
    ) {
        if self.still {
            floor.close();
            return;
        }
        let held = self.hold_until.is_some_and(|until| until > now.mono);
        if self.planning > 0 || held {
            if self.admission.wants_slots() {
                floor.mark_wanted(at, state);
            }
            return;
        }
        self.hold_until = None;
        self.plan_due(now, at, state, out);
        let (pairings, complete) = dispatch::pair(at, state, (floor, &self.sessions), OPENS_MAX);
        self.plan_begins(now, at, state, &pairings);
        self.next_start = state.next_start(at);
        for pairing in pairings {
            let dispatch::Pairing { target, attempt, instance, slots, .. } = pairing;
            self.sessions.started(instance);
            let command = Command::Open(Open { target, attempt, instance });
            self.push(at, &command, Origin::Open { instance, slots });
        }
        if !complete {
            floor.mark_wanted(at, state);
        }
        self.plan_fires(at, state, floor, out);
        self.plan_hands(at, state, floor);
        for moved in self.firing.verify(state, at) {
            self.push(at, &Command::Reschedule(moved), Origin::Fire { open: None, loose: false });
        }
    }

    fn plan_due(&mut self, now: Now, at: Timestamp, state: &State, out: &mut Outbox<Effect>) {
        for due in self.leases.due(now.mono, DUE_MAX) {
            match due {
                Due::Lost(token, target) => {
                    let close = Close {
                        slot: target.slot,
                        token,
                        outcome: AttemptOutcome::Lost,
                        started_at: None,
                        finished_at: None,
                        exit_code: None,
                        retryable: true,
                        output: &[],
                        error: stored_text::LEASE_EXPIRED,
                        tail: &[],
                        again_after_ms: None,
                    };
                    self.push(at, &Command::Close(close), Origin::Lost { token });
                    let attempt = state.open_attempt(token);
                    let worker = attempt.and_then(|attempt| state.instance(attempt.instance));
                    let task = state.run_of(target).map(|(task, _)| task).unwrap_or_default();
                    let worker = worker.unwrap_or_default().into();
                    out.push(Effect::Note(Note::LeaseExpired { token, task, worker }));
                }
                Due::TimedOut(token, target) => {
                    self.push(at, &Command::TimeOut { token, target }, Origin::TimeOut);
                }
            }
        }
    }

    fn plan_fires(
        &mut self,
        at: Timestamp,
        state: &State,
        floor: &mut Floor,
        out: &mut Outbox<Effect>,
    ) {
        let firing = &self.firing;
        let due = state.due_schedules(at, FIRES_MAX, |task| !firing.leaves(task.serial));
        if due.is_empty() || (Bug::FloodDelaysFires.is_on() && self.in_flight_bytes > 0) {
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
                self.push(at, &command, Origin::Fire { open: None, loose: false });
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
                fire.open = self.slot_for_new(profile, state, floor);
            }
            let open = fire.open;
            let free = state.class_of(schedule.task).is_none_or(|(queue, _)| is_free(queue, state));
            let loose = open.is_none() && free;
            // What a pause has missed is counted however young it is.
            let late = schedule.skips_through.map_or(at.since(fire.fire_time), |_| Duration::MAX);
            asked += searches(&schedule.recurrence, late, fire.also_missed);
            self.push(at, &Command::Fire(fire), Origin::Fire { open, loose });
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
    fn plan_hands(&mut self, at: Timestamp, state: &State, floor: &mut Floor) {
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
            fire.open = profile.and_then(|profile| self.slot_for_new(profile, state, floor));
            let open = fire.open;
            let loose = open.is_none() && profile.is_none_or(|it| is_free(&it.queue, state));
            self.push(at, &Command::Fire(fire), Origin::Fire { open, loose });
        }
    }

    /// Marks the slots that runs may want whose moment has come: the turn's first entry puts them in
    /// line, before its commands make any run. Otherwise: one slot is free, an urgent run's moment has
    /// come, a submit arrives before an entry wakes that run; the new task gets the slot, and the
    /// urgent one waits for all of its time.
    ///
    /// Only workers that serve what wakes are kept from new runs, so that a submit beside many timers
    /// still starts within one commit. A timer costs a look in each turn until it is applied.
    fn mark_waking(at: Timestamp, state: &State, floor: &mut Floor) {
        if state.next_wake().is_none_or(|due| due > at) || floor.is_full() {
            return;
        }
        for (seen, class) in state.waking(at).enumerate() {
            if seen == WAKING_MAX {
                return floor.want_all();
            }
            if let Some((queue, kind)) = class {
                floor.want(queue, kind);
            }
        }
    }

    /// A slot for a run that does not exist yet (P2.2): one that no run in line may want, nor one that
    /// comes into line before it.
    pub(super) fn slot_for_new(
        &self,
        profile: &Profile,
        state: &State,
        floor: &mut Floor,
    ) -> Option<InstanceId> {
        // In a limited queue a new run would take the place of one in line.
        if self.loose > 0 || !is_free(&profile.queue, state) || !profile.is_plain() {
            return None;
        }
        floor.take_unwanted(&profile.queue, &profile.kind)
    }

    fn plan_creates(
        &mut self,
        at: Timestamp,
        state: &State,
        floor: &mut Floor,
        out: &mut Outbox<Effect>,
    ) {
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
                TaskStatus::Ready => self.slot_for_new(&task.profile, state, floor),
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
            let counted = Origin::Submit { id: id_later, call, place, status, due, open, loose };
            self.count(&counted);
            self.drafts.create(at, &profile, create, counted);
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

    fn plan_stored(&mut self, at: Timestamp, state: &State) {
        self.plan_nowhere(state);
        self.plan_dropped(at, state);
        for (epoch, through) in core::mem::take(&mut self.stored) {
            let mut from = self.stored_through.max(state.stored());
            // P9.2: names the database from which history goes on.
            if through <= from && epoch != state.history_epoch() {
                self.push(at, &Command::HistoryStored { epoch, through }, Origin::Stored);
            }
            // P1.5: a command touches a bounded number of rows.
            while from < through {
                from = through.min(from + STORED_STEP);
                let command = Command::HistoryStored { epoch, through: from };
                self.drafts.reaches(limits::ROWS_PER_COMMAND_MAX);
                self.push(at, &command, Origin::Stored);
            }
            self.stored_through = from;
        }
    }

    /// P9.5: history never stops an accepted run. When it has been away for so long that memory
    /// is short, the oldest changes leave memory unstored, and are counted. Each gap costs the
    /// database a look at all tasks, so room is made for a while at once: it comes to store meanwhile.
    fn plan_dropped(&mut self, at: Timestamp, state: &State) {
        let percent = if self.dropping { 90 } else { 95 };
        self.dropping = state.outbox_bytes() > self.terms.outbox_bytes_max / 100 * percent;
        if !self.dropping
            || self.stored_through > state.stored()
            || Bug::HistoryBacklogUnbounded.is_on()
        {
            return;
        }
        let through = state.changes().min(state.stored() + STORED_STEP);
        self.push(at, &Command::HistoryDropped { through }, Origin::Dropped);
        self.stored_through = through;
    }

    /// P9.5: without history the oldest ended tasks leave memory once `ended_kept` are there, or
    /// once they weigh so much that new work would be refused.
    fn plan_nowhere(&mut self, state: &State) {
        let nowhere = self.projection.as_ref().is_some_and(Projection::is_nowhere);
        // One step at a time: what it frees is known when it is applied.
        if !nowhere || self.stored_through > state.stored() {
            return;
        }
        let (kept, ended) = (self.terms.ended_kept, state.ended_in_memory());
        // A change frees at most one run and its task, so a step leaves `kept` there; several
        // share a step.
        let many = ended > kept + kept / 10;
        let heavy = state.outbox_bytes() > self.terms.outbox_bytes_max / 2;
        if many || heavy {
            let step = if many { (ended - kept).clamp(1, STORED_STEP) } else { STORED_STEP };
            self.stored.push((0, state.changes().min(state.stored() + step)));
        }
    }

    /// P2.1: every entry wakes what is due; when none goes out by itself, an empty one does.
    fn wake_due(&mut self, at: Timestamp, state: &State) {
        // A leader that stands still fires nothing, so that a fire time would stay due for ever.
        let next = if self.still { state.next_wake() } else { self.next_due(state) };
        if next.is_some_and(|due| due <= at)
            && self.in_flight.is_empty()
            && self.hold_until.is_none()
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
