//! Plans the fire times of schedules that name calendars (P20). `spec::calendars` computes them.

use alloc::boxed::Box;
use alloc::string::ToString as _;

use crate::api::Rejection;
use crate::id::RecordRef;
use crate::leader::firing::{ScheduleEvaluator, unknown};
use crate::limits;
use crate::spec::calendars::{self, CalendarFires, Position};
use crate::spec::{ReasonCode, Recurrence};
use crate::state::{CalendarStep, DueSchedule, Fire, Reschedule, ResumePoint, SkippedFires, State};
use crate::time::Timestamp;

/// The cost of evaluating a schedule's calendars once, in parsed cron expressions.
const CALENDAR_COST: u32 = 2;

impl ScheduleEvaluator {
    /// The schedule's fire times, not yet placed. `None` if its zone or a calendar is unknown.
    pub fn calendar_fires(
        &mut self,
        recurrence: &Recurrence,
        state: &State,
    ) -> Option<CalendarFires> {
        self.parsed += CALENDAR_COST;
        let new = |rule: &_| CalendarFires::new(recurrence, rule, state.calendars());
        self.with_parsed(&recurrence.rule, new).flatten()
    }

    /// The first fire time and the position of a schedule that is created, edited or reactivated.
    /// `place` places its fire times. Fails if a calendar is missing, or if all of them are closed.
    pub fn start_with_calendars(
        &mut self,
        recurrence: &Recurrence,
        state: &State,
        place: impl FnOnce(CalendarFires) -> CalendarFires,
    ) -> Result<(Option<Timestamp>, Position), Rejection> {
        let invalid =
            |detail: &str| Rejection::Invalid { field: "calendars".into(), detail: detail.into() };
        let Some(fires) = self.calendar_fires(recurrence, state).map(place) else {
            return Err(invalid(&unknown(recurrence, state)));
        };
        fires.check_opens().map_err(invalid)?;
        Ok((fires.peek(), fires.position().clone()))
    }

    /// The command that moves a schedule's planned times to where its calendars now put them
    /// (P20.4). `None` if they are there already, or cannot be computed.
    pub fn replan(&mut self, task: RecordRef, state: &State, at: Timestamp) -> Option<Reschedule> {
        let (from, stored) = (state.due_time(task, Timestamp::MAX)?, state.position(task)?);
        let fires = self.stored_fires(task, state)?.replan(at, None);
        let (to, position) = (fires.peek()?, fires.position().clone());
        let revision = state.revision_of(task);
        (to != from || position != *stored).then_some(Reschedule {
            target: task,
            revision,
            from,
            to,
            position,
        })
    }

    /// The command that runs or skips a due fire time. `None` if the zone or a calendar is unknown.
    pub(in crate::leader) fn fire_with_calendars(
        &mut self,
        due: &DueSchedule,
        state: &State,
        at: Timestamp,
    ) -> Option<Fire<'static>> {
        let mut fires = self.stored_fires(due.task, state)?;
        let mut fire = Fire::new(due.task, due.revision, due.fire_time);
        let mut step = CalendarStep::default();
        if let Some(decision) =
            calendars::decide(&due.recurrence, &mut fires, at, due.skips_through)
        {
            (fire.skip, fire.also_missed) =
                (decision.skip.map(ReasonCode::as_str), decision.also_missed);
            fire.moved_from = decision.fire.moved_from;
            let closure =
                decision.fire.closure.filter(|_| decision.skip == Some(ReasonCode::Closed));
            step.closure = closure.map(|it| it.to_string()).unwrap_or_default().into();
            step.moved =
                decision.fire.moved.map(|it| it.detail(due.fire_time)).unwrap_or_default().into();
        } else {
            // Only a restore leaves a fire time that the rule does not have.
            fire.skip = Some(ReasonCode::Misfire.as_str());
        }
        step.position = fires.position().clone();
        Some(Fire { next: fires.peek(), calendar: Some(Box::new(step)), ..fire })
    }

    /// The time from which calendars move a run to a backfill's fire time.
    pub(in crate::leader) fn backfill_origin(
        &mut self,
        recurrence: &Recurrence,
        state: &State,
        fire_time: Timestamp,
    ) -> Option<Timestamp> {
        recurrence.details.calendar.as_ref().filter(|it| it.moves())?;
        let mut fires = self.calendar_fires(recurrence, state)?.after(fire_time.plus_micros(-1));
        fires.next().filter(|fire| fire.at == fire_time)?.moved_from
    }

    /// Skips the fire times from `due` up to `at`, and returns where the schedule continues. `None`
    /// if its zone or a calendar is unknown.
    pub(in crate::leader) fn skip_missed_with_calendars(
        &mut self,
        task: RecordRef,
        state: &State,
        due: Timestamp,
        at: Timestamp,
    ) -> Option<ResumePoint> {
        let mut fires = self.stored_fires(task, state)?.replan(at, Some(at));
        let first = fires.clone().next().filter(|fire| fire.at == due);
        let moved_from = first.and_then(|fire| fire.moved_from);
        // Only the count is limited. The last `skip_through` consumes any that remain.
        let mut passed = 0;
        while passed <= limits::FIRES_COUNTED_MAX
            && let Some(next) = fires.peek().filter(|next| *next <= at)
        {
            fires.skip_through(next);
            passed += 1;
        }
        fires.skip_through(at);
        Some(ResumePoint {
            revision: state.revision_of(task),
            next: fires.peek(),
            skipped: SkippedFires { due, moved_from, also_missed: passed.saturating_sub(1) },
            position: fires.position().clone(),
        })
    }

    /// The schedule's fire times from its stored next fire time and position on, not replanned.
    pub(in crate::leader) fn stored_fires(
        &mut self,
        task: RecordRef,
        state: &State,
    ) -> Option<CalendarFires> {
        let (stored, position) = (state.stored_fire(task)?, state.position(task)?);
        self.parsed += position.0.len() as u32;
        Some(self.calendar_fires(stored.recurrence, state)?.resumed(stored.next, position))
    }
}
