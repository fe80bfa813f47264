//! Plans the fire times of schedules that name calendars (P20). `spec::calendars` computes them.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString as _;
use core::ops::Range;

use crate::api::Rejection;
use crate::id::RecordRef;
use crate::leader::firing::{ScheduleEvaluator, unknown};
use crate::limits;
use crate::member::LEVEL_5;
use crate::seeded_bugs::Bug;
use crate::spec::calendars::{self, CalendarFires, DatesEnd, Position};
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
    /// (P20.4), or that updates or releases its hold (P20.6). `None` if nothing changes, or if the
    /// times cannot be computed.
    pub fn replan(&mut self, task: RecordRef, state: &State, at: Timestamp) -> Option<Reschedule> {
        let (from, stored) = (state.due_time(task, Timestamp::MAX)?, state.position(task)?);
        let fires = self.stored_fires(task, state)?.replan(at, None);
        let (to, position) = (fires.peek()?, fires.position().clone());
        let (has_moved, held) = (to != from || position != *stored, state.fire_hold(task));
        // A time that moves is released, and is verified like any other when it is due.
        let hold = held.filter(|_| !has_moved).and_then(|held| match fires.dates_end() {
            Some(end) if end.holds(to, at) => Some(end.hold(to).into()),
            _ => Bug::ExtendedCalendarKeepsHold.is_on().then(|| Box::from(held)),
        });
        let revision = state.revision_of(task);
        (has_moved || hold.as_deref() != held).then_some(Reschedule {
            target: task,
            revision,
            from,
            to,
            position,
            hold,
        })
    }

    /// Where the dates of a schedule's calendars end. `None` below level 5, which holds nothing.
    pub(in crate::leader) fn dates_end(
        &mut self,
        recurrence: &Recurrence,
        state: &State,
    ) -> Option<DatesEnd> {
        recurrence.details.calendar.as_ref().filter(|_| state.level() >= LEVEL_5)?;
        let end = |rule: &_| CalendarFires::new(recurrence, rule, state.calendars())?.dates_end();
        self.with_parsed(&recurrence.rule, end).flatten()
    }

    /// The command that holds a due fire time, if the calendars' dates end too early to decide it
    /// (P20.6). Upholds S155.
    pub(in crate::leader) fn hold(
        &mut self,
        task: RecordRef,
        state: &State,
        at: Timestamp,
    ) -> Option<Reschedule> {
        let (due, end) =
            (state.due_time(task, at)?, self.dates_end(state.recurrence(task)?, state)?);
        let position = state.position(task)?.clone();
        (end.holds(due, at) && !Bug::EndedCalendarHoldsNothing.is_on()).then(|| Reschedule {
            target: task,
            revision: state.revision_of(task),
            from: due,
            to: due,
            position,
            hold: Some(end.hold(due).into()),
        })
    }

    /// Fails if a backfill's range has a fire time that the calendars cannot decide.
    pub(in crate::leader) fn check_backfill_is_covered(
        &mut self,
        recurrence: &Recurrence,
        state: &State,
        range: Range<Timestamp>,
    ) -> Result<(), Rejection> {
        let Some(end) = self.dates_end(recurrence, state) else { return Ok(()) };
        let before = range.start.max(end.from).plus_micros(-1);
        let fires = self.calendar_fires(recurrence, state);
        let first = fires.and_then(|it| it.after(before).next_open(range.end.plus_micros(-1)));
        first.map_or(Ok(()), |fire| {
            let detail =
                format!("cannot tell whether {} is open, because {}", fire.at, end.reason());
            Err(Rejection::Invalid { field: "to".into(), detail: detail.into() })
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
