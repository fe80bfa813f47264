//! Plans a turn: turns the pending requests and all due work into log commands.
//!
//! The order matters. Worker reports come first because they never wait, then the planning entry
//! (P2.3), then client requests. A new task gets a slot only if no ready run can use it (P2.2).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::memory::Growth;
use super::origin::Origin;
use super::requests::admission::{PendingMutation, PendingTask};
use super::requests::intake;
use super::{Leader, firing};
use crate::api::Rejection;
use crate::effect::{Effect, LogEvent, Topic};
use crate::id::{InstanceId, NodeId};
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::spec::calendars::Position;
use crate::spec::schedule::searches;
use crate::spec::{NewTask, Profile, Schedule};
use crate::state::view::TaskStatus;
use crate::state::{Command, Create, DueBackfill, DueSchedule, Start, State};
use crate::time::{Now, Timestamp};

/// The most fire times in one planning entry.
const FIRES_MAX: usize = 256;
/// The most cron searches for one planning entry: about 3 ms, at 2 to 3 µs each. The decision that
/// crosses the limit can add 500 per expression, usually 1.5 ms. Without a limit, 256 decisions
/// after a long outage could take 1 million searches. The leader would stall and be replaced by one
/// that plans the same.
const SEARCHES_MAX: u32 = 1_000;

impl Leader {
    /// Plans the turn and queues its entries for proposal. Mutations of unknown tasks, which need a
    /// ReadIndex round first, are added to `unknown`.
    pub fn plan(
        &mut self,
        now: Now,
        state: &State,
        unknown: &mut Vec<PendingMutation>,
        out: &mut Outbox<Effect>,
    ) {
        // Entries that Raft has not accepted yet go first.
        if !self.awake || self.pipeline.has_queued() {
            return;
        }
        let at = self.clock.read(now);
        let newest = self.config.member.levels.max;
        self.drafts.set_level(if Bug::FeatureLevelIgnored.is_on() {
            newest
        } else {
            state.level()
        });
        self.roster.plan_level(at, state, &mut self.drafts);
        self.workers.plan(now.mono, at, state, self.memory, &mut self.drafts);
        self.roster.plan_addresses(at, state, &mut self.drafts);
        // Updates are proposed with a planning entry and wait with it. Each must see the other
        // applied, and a stream of updates would otherwise block planning.
        let may_edit = !self.pipeline.has_planning();
        let cost = self.admission.select(self.pipeline.cost());
        self.dispatcher.begin_plan(now.mono, at, state, self.workers.sessions_mut());
        self.plan_planning_entry(now, at, state, out);
        self.expire_waits(at, state);
        self.plan_mutations(at, may_edit, state, unknown, out);
        self.plan_creates(at, state, out);
        self.drafts.set_principal(None);
        self.history.plan(at, state, &self.config, &mut self.drafts, out);
        self.faults.plan(at, &mut self.drafts);
        self.notices.plan(at, &mut self.drafts);
        self.wake_due(at, state);
        // L21: the selected work may have needed no command, and only an apply resumes the backlog.
        if self.admission.has_backlog() && !self.pipeline.has_in_flight() {
            self.drafts.ensure_entry(at);
        }
        self.pipeline.enqueue(self.drafts.finish(), cost);
        if self.pipeline.has_queued() {
            self.clock.take(now);
        }
    }

    /// Plans a turn below the floor: only announcements and the next raise (P15.4). The entries do
    /// not advance time, so the old rules decide nothing that fell due while the cluster was stopped.
    pub fn plan_floor(&mut self, voters: &[NodeId], state: &State) {
        if !self.has_applied || self.pipeline.has_queued() {
            return;
        }
        self.drafts.set_level(state.level());
        self.roster.plan_floor(voters, state, &mut self.drafts);
        self.roster.plan_addresses(state.at(), state, &mut self.drafts);
        self.pipeline.enqueue(self.drafts.finish(), 0);
    }

    /// Drafts the planning entry: expired leases, run timeouts, starts and fire times (P2.3).
    fn plan_planning_entry(
        &mut self,
        now: Now,
        at: Timestamp,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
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
        let (workers, drafts) = (&mut self.workers, &mut self.drafts);
        self.dispatcher.plan(now.mono, at, state, self.memory, workers, drafts);
        self.plan_fires(at, state, out);
        self.plan_waits(now, at, state);
        self.plan_backfills(at, state);
        let verified = self.firing.verify(state, at);
        for moved in verified.into_iter().chain(self.firing.recheck(state, at)) {
            let origin = Origin::Fire { open: None, unreserved: false };
            self.drafts.push(at, &Command::Reschedule(moved), origin);
        }
    }

    fn plan_fires(&mut self, at: Timestamp, state: &State, out: &mut Outbox<Effect>) {
        let due = state.due_schedules(at, FIRES_MAX, |task| self.can_fire(task, state));
        if due.is_empty() || (Bug::FloodDelaysFires.is_on() && self.pipeline.has_in_flight()) {
            return;
        }
        let mut searched = 0;
        // `apply` refuses a fire time after the entry's timestamp.
        self.drafts.close_if_before(at);
        self.firing.reset_budget();
        for schedule in due {
            if self.firing.is_over_budget() {
                break;
            }
            if let Some(command) = self.firing.correct(schedule.task, state, at) {
                self.drafts.push(at, &command, Origin::Fire { open: None, unreserved: false });
                continue;
            }
            let Some(mut fire) = self.firing.fire(&schedule, state, at) else {
                out.push(Effect::Note(cannot_fire_warning(&schedule, state)));
                continue;
            };
            if schedule.recurrence.overlap.replaces() {
                self.drafts.reserve_records(state.unfinished_runs(schedule.task));
            }
            // A run that `apply` will skip or buffer because of overlap gets no slot.
            if fire.skip.is_none()
                && schedule.starts
                && let Some(profile) = state.profile_of(schedule.task)
            {
                fire.open = self.reserve_for_new_run(profile, state);
            }
            let open = fire.open;
            let free = state
                .class_of(schedule.task)
                .is_none_or(|(queue, _)| is_unrestricted(queue, state));
            let unreserved = open.is_none() && free;
            // Fire times missed during a pause are counted however recent they are.
            let late = schedule.skips_through.map_or(at.since(fire.fire_time), |_| Duration::MAX);
            searched += searches(&schedule.recurrence, late, fire.also_missed);
            self.drafts.push(at, &Command::Fire(fire), Origin::Fire { open, unreserved });
            if searched > SEARCHES_MAX {
                // The remaining schedules are still due in the next turn.
                break;
            }
        }
    }

    /// The backfills that can advance. P9.5: they wait while the history backlog or the
    /// memory is full.
    pub(super) fn due_backfills<'s>(
        &self,
        state: &'s State,
    ) -> impl Iterator<Item = DueBackfill<'s>> {
        let full = intake::is_history_backlog_full(state, self.config.outbox_bytes_max)
            || !self.memory.admits(Growth::Runs, 0, state);
        let is_blocked = |backfill: &DueBackfill<'_>| self.firing.is_blocked(backfill.task.serial);
        state.due_backfills().filter(move |backfill| !full && !is_blocked(backfill))
    }

    fn plan_backfills(&mut self, at: Timestamp, state: &State) {
        let backfills: Vec<DueBackfill<'_>> = self.due_backfills(state).take(FIRES_MAX).collect();
        let mut searched = 0;
        self.firing.reset_budget();
        for backfill in backfills {
            if searched > SEARCHES_MAX || self.firing.is_over_budget() {
                break;
            }
            searched += searches(backfill.recurrence, Duration::ZERO, 0);
            let Some(mut fire) = self.firing.fire_backfill(&backfill, state) else { continue };
            let profile = state.profile_of(backfill.task);
            fire.open = profile.and_then(|profile| self.reserve_for_new_run(profile, state));
            let open = fire.open;
            let unreserved =
                open.is_none() && profile.is_none_or(|it| is_unrestricted(&it.queue, state));
            self.drafts.push(at, &Command::Fire(fire), Origin::Fire { open, unreserved });
        }
    }

    /// Reserves a slot for a run that the next command creates, provided that no ready run, and no
    /// run that becomes ready before it, could use the slot (P2.2).
    pub(super) fn reserve_for_new_run(
        &mut self,
        profile: &Profile,
        state: &State,
    ) -> Option<InstanceId> {
        // In a limited queue, a new run would overtake a queued one.
        if self.pipeline.has_unreserved()
            || self.drafts.has_unreserved()
            || !is_unrestricted(&profile.queue, state)
            || !profile.is_plain()
        {
            return None;
        }
        self.dispatcher.reserve(profile, self.workers.sessions_mut())
    }

    fn plan_creates(&mut self, at: Timestamp, state: &State, out: &mut Outbox<Effect>) {
        while let Some(staged) = self.admission.pop() {
            let PendingTask { submit, position, task, retry: is_resend, by } = staged;
            let (start, status, due) = match self.initial_status(&task, at, state) {
                Ok(initial) => initial,
                Err(why) => {
                    if let Some((ticket, reply)) =
                        self.admission.record_result(submit, position, Err(why))
                    {
                        out.push(Effect::Reply { ticket, reply });
                    }
                    continue;
                }
            };
            self.drafts.set_principal(by);
            let open = (status == TaskStatus::Ready)
                .then(|| self.reserve_for_new_run(&task.profile, state))
                .flatten();
            let NewTask {
                id,
                name,
                payload,
                priority,
                profile,
                archived_upstreams,
                absent_as_of,
                trace,
                schedule: _,
            } = task;
            let create = Create {
                id: &id,
                name: &name,
                payload: &payload,
                profile: 0,
                priority,
                is_resend,
                start,
                open,
                archived_upstreams,
                absent_as_of: absent_as_of.and_then(|it| it.as_of),
                is_id_generated: absent_as_of.is_some_and(|it| it.is_generated)
                    && state.level() >= crate::member::LEVEL_5,
                trace: trace.as_stored(),
            };
            // A run that its own queue holds back delays no others. The id moves into the origin
            // after it is encoded.
            let unreserved = status == TaskStatus::Ready
                && open.is_none()
                && is_unrestricted(&profile.queue, state);
            let id_later = Box::default();
            let origin =
                Origin::Submit { id: id_later, submit, position, status, due, open, unreserved };

            self.drafts.create(at, &profile, create, origin);
            self.drafts.set_last_id(id);
        }
    }

    fn initial_status(
        &mut self,
        task: &NewTask,
        at: Timestamp,
        state: &State,
    ) -> Result<(Start, TaskStatus, Option<Timestamp>), Rejection> {
        Ok(match &task.schedule {
            Schedule::Now => (Start::Ready, TaskStatus::Ready, None),
            // A past due time stays in the spec, so that a repeated submit still matches it.
            Schedule::At(due) if *due <= at => (Start::At(*due), TaskStatus::Ready, None),
            Schedule::At(due) => (Start::At(*due), TaskStatus::Waiting, Some(*due)),
            Schedule::Recurring(recurrence) => {
                let current = state.find(&task.id).and_then(|it| state.recurrence(it));
                firing::check_new_rule(recurrence, current)?;
                let (next, position) = match recurrence.details.calendar {
                    None => (self.firing.first(recurrence, at), Position::default()),
                    // `apply` answers a repeated submit, whatever has become of its calendars.
                    Some(_) if current == Some(recurrence) => {
                        let fires =
                            self.firing.calendar_fires(recurrence, state).map(|it| it.starting(at));
                        fires.map(|it| (it.peek(), it.position().clone())).unwrap_or_default()
                    }
                    Some(_) => {
                        self.firing.start_with_calendars(recurrence, state, |it| it.starting(at))?
                    }
                };
                let recurrence = recurrence.clone();
                let status = next.map_or(TaskStatus::Skipped, |_| TaskStatus::Waiting);
                (Start::Recurring { recurrence, next, position }, status, next)
            }
        })
    }

    /// P2.1: applying any entry wakes the due timers, so this proposes one if none is in flight.
    fn wake_due(&mut self, at: Timestamp, state: &State) {
        // A suspended leader fires nothing, so a due fire time would cause empty entries forever.
        let next =
            if self.pipeline.is_suspended() { state.next_wake() } else { self.next_due(state) };
        if next.is_some_and(|due| due <= at)
            && !self.pipeline.has_in_flight()
            && self.pipeline.backoff_until().is_none()
        {
            self.drafts.ensure_entry(at);
        }
    }
}

/// Whether the queue is neither paused nor limited, so that only free slots decide when runs start.
fn is_unrestricted(queue: &str, state: &State) -> bool {
    state.capacity_of(queue) == u32::MAX
}

/// The warning for a schedule with an unknown time zone or calendar. It is logged once per term.
fn cannot_fire_warning(due: &DueSchedule, state: &State) -> LogEvent {
    let id = state.task_view(due.task).map(|view| view.id).unwrap_or_default();
    let text = alloc::format!(
        "task {id} was due at {} but cannot fire: {}",
        due.fire_time,
        firing::unknown(&due.recurrence, state)
    );
    LogEvent::Warning { topic: Topic::CannotFire, text }
}
