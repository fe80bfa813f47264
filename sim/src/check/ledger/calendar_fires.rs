//! Checks the fire times of schedules that name calendars: none runs while it is closed (S126),
//! each occurrence is consumed once (S127), and the planned times follow the calendars (L24).

use std::iter::successors;

use dtask_core::limits::{FIRE_ALL_MAX, FIRE_ON_TIME_MS};
use dtask_core::spec::calendars::{Calendars, Position};
use dtask_core::spec::{Misfire, Recurrence};
use dtask_core::state::{Applied, AuditAction, Fire, Reschedule, ResumePoint, SkippedFires};
use dtask_core::time::Timestamp;

use super::access::local_name;
use super::{Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::business_days::{MovingRule, OpenTimes, is_moving};
use crate::check::occurrences::{Edit, Occurrences};
use crate::check::timetable::Timetable;
use crate::check::{Verdict, Violation, hold};

/// The occurrences of a schedule whose calendars move its fire times.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    current: Occurrences,
    /// Those before the latest `Reschedule`, on which a concurrent resume was planned.
    outdated: Option<Occurrences>,
}

/// The command that gives a schedule a new next fire time and position.
#[derive(Clone, Copy, Debug)]
pub(super) enum Placement {
    Create,
    Edit(Option<SkippedFires>),
    Revive,
}

impl Ledger {
    fn recurrence_of(&self, serial: u64) -> Option<Recurrence> {
        self.record(serial)?.recurrence().filter(|it| it.details.calendar.is_some()).cloned()
    }

    /// S127 and S128 for a schedule that continues with `new`. The ledger still has its old rule.
    pub(super) fn place_occurrences(
        &mut self,
        (serial, id): (u64, &str),
        placement: Placement,
        (new, next, claim): (&Recurrence, Option<Timestamp>, &Position),
    ) -> Verdict {
        let (old, plan) =
            (self.recurrence_of(serial), self.plans.remove(&serial).unwrap_or_default());
        hold!("S128", !self.lacks_calendar(new), "{id} names a missing calendar: {new:?}");
        let is_revived = matches!(placement, Placement::Revive);
        let now = self.at.plus_micros(is_revived.into());
        let was_firing = self.record(serial).is_some_and(|it| it.due(Timestamp::MAX).is_some());
        let place = |calendars: &Calendars| {
            let (mut before, mut edit) = (plan.current.clone(), Edit::default());
            if let (Placement::Edit(skipped), Some(next), true) = (placement, next, was_firing)
                && let Some(rule) = old.as_ref().and_then(|old| MovingRule::of(old, calendars))
            {
                before = before.replanned(&rule, now, Some(now));
                if let Some(skipped) = skipped {
                    self.s132_skip_knows_its_original_time(skipped, &before, &rule)?;
                    before.s127_skip_is_counted(&rule, now, skipped.also_missed)?;
                }
                edit = before.s127_edit_respects_moves(&rule, (now, next), !is_moving(new))?;
            }
            if !is_moving(new) {
                hold!("S127", claim.is_empty(), "{claim:?} is for fire times that never move");
                return Ok(None);
            }
            if !is_revived && !old.as_ref().is_some_and(|old| continues(old, new, now)) {
                (before, edit) = Default::default();
            }
            let (rule, edit) = (moving_rule(new, calendars)?, Some(edit));
            let edit = edit.filter(|_| matches!(placement, Placement::Edit(_)));
            let placed = before.s127_plan_omits_and_repeats_nothing(&rule, claim, now, edit)?;
            before.s127_start_is_marked(&rule, claim, now)?;
            placed.s127_position_matches(&rule, claim, next).map(|()| Some(placed))
        };
        let placed = first_success(self.calendars.recent().map(place)).map_err(about(id, new))?;
        self.plans.extend(placed.map(|current| (serial, Plan { current, outdated: None })));
        Ok(())
    }

    /// S127 for a resume that skips the missed fire times.
    pub(super) fn skip_occurrences(&mut self, serial: u64, point: &ResumePoint) -> Verdict {
        let Some((own, plan)) = self.recurrence_of(serial).zip(self.plans.remove(&serial)) else {
            hold!("S132", point.skipped.moved_from.is_none(), "{point:?} cannot have moved");
            return Ok(());
        };
        let skip = |before: &Occurrences, calendars| {
            let rule = moving_rule(&own, calendars)?;
            let mut after = before.replanned(&rule, self.at, Some(self.at));
            self.s132_skip_knows_its_original_time(point.skipped, &after, &rule)?;
            after.s127_skip_is_counted(&rule, self.at, point.skipped.also_missed)?;
            after.s127_position_matches(&rule, &point.position, point.next).map(|()| after)
        };
        let skip = &skip;
        let plans = [&plan.current].into_iter().chain(&plan.outdated);
        let tries = plans.flat_map(|plan| self.calendars.recent().map(move |it| skip(plan, it)));
        let current = first_success(tries).map_err(about(&self.id_of(serial), &own))?;
        self.plans.insert(serial, Plan { current, outdated: None });
        Ok(())
    }

    /// S127: a `Reschedule` moves the planned times to where the calendars now put them.
    pub(super) fn reschedule(
        &mut self,
        moved: &Reschedule,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let serial = moved.target.serial.0;
        if answer != Applied::Done {
            return self.count_refusal((serial, moved.from.as_micros().unsigned_abs()), answer);
        }
        if self.s155_hold_is_justified(moved)? && !self.plans.contains_key(&serial) {
            return Ok(LedgerEvent::Nothing);
        }
        // All simulated nodes have the same time zone tables, so only calendars move a fire time.
        let Some((own, plan)) = self.recurrence_of(serial).zip(self.plans.remove(&serial)) else {
            return Err(Violation::new("S15", format!("a correct fire time is moved: {moved:?}")));
        };
        let rule = moving_rule(&own, self.calendars.current())?;
        let current = plan.current.replanned(&rule, self.at, None);
        let verdict = current.s127_position_matches(&rule, &moved.position, Some(moved.to));
        verdict.map_err(about(&self.id_of(serial), (&own, &plan)))?;
        let outdated = if current == plan.current { plan.outdated } else { Some(plan.current) };
        self.plans.insert(serial, Plan { current, outdated });
        if let Some(LedgerRecord { kind: RecordKind::Recurring { next, .. }, .. }) =
            self.records.get_mut(&serial)
        {
            hold!("S127", *next == Some(moved.from), "{moved:?} replaces {next:?}");
            *next = Some(moved.to);
        }
        self.touched.tasks.insert(serial);
        Ok(LedgerEvent::Nothing)
    }

    /// S126 and S127 for a `Fire` command, by the calendars at its position in the log.
    pub(super) fn fire_with_calendars(&mut self, fire: &Fire<'_>) -> Verdict {
        let (serial, time) = (fire.target.serial.0, fire.fire_time);
        let own = self.recurrence_of(serial);
        hold!("S126", own.is_some() == fire.calendar.is_some(), "{fire:?} is for {own:?}");
        let has_plan = self.plans.contains_key(&serial);
        hold!("S132", has_plan || fire.moved_from.is_none(), "{fire:?} cannot have moved");
        let Some((own, step)) = own.zip(fire.calendar.as_ref()) else { return Ok(()) };
        let (id, calendars) = (self.id_of(serial), self.calendars.current().clone());
        let Some(Plan { mut current, .. }) = self.plans.remove(&serial) else {
            let timetable = Timetable::of(&own, time);
            let times = successors(Some(time), |at| timetable.as_ref()?.next_after(*at));
            return self.s126_only_open_times_run(&own, fire, times).map_err(about(&id, &own));
        };
        let rule = moving_rule(&own, &calendars)?;
        let expected = current.replanned(&rule, self.at, None);
        hold!("S127", current == expected, "{id} fires by {current:?}, not by {expected:?}");
        self.s126_only_open_times_run(&own, fire, expected.fire_times(&rule))
            .map_err(about(&id, &own))?;
        let mut moved = current.consume(&rule, time);
        self.s132_run_knows_its_original_time(time, fire.moved_from, &moved)?;
        moved.retain(|original| *original != time);
        if let Some((first, last)) = moved.iter().min().zip(moved.iter().max()) {
            let detail = format!("to {time} from {first} through {last}, {} in all: ", moved.len());
            self.expect_automatic_action(serial, AuditAction::MoveFire, &detail);
        }
        for at in expected.fire_times(&rule).skip(1).take(fire.also_missed as usize) {
            current.consume(&rule, at);
        }
        current
            .s127_position_matches(&rule, &step.position, fire.next)
            .map_err(about(&id, &own))?;
        self.plans.insert(serial, Plan { current, outdated: None });
        Ok(())
    }

    /// S132: a run gets the nearest of the original times that land on it, unless that is its own.
    fn s132_run_knows_its_original_time(
        &self,
        time: Timestamp,
        claim: Option<Timestamp>,
        all: &[Timestamp],
    ) -> Verdict {
        let distance = |it: &&Timestamp| (it.since(time).max(time.since(**it)), **it);
        let expected = all.iter().min_by_key(distance).copied().filter(|it| *it != time);
        hold!("S132", claim == expected, "{time} is for {all:?}, not for {claim:?}");
        Ok(())
    }

    fn s132_skip_knows_its_original_time(
        &self,
        skipped: SkippedFires,
        before: &Occurrences,
        rule: &MovingRule<'_>,
    ) -> Verdict {
        let all = before.clone().consume(rule, skipped.due);
        self.s132_run_knows_its_original_time(skipped.due, skipped.moved_from, &all)
    }

    pub(super) fn s132_backfill_knows_its_original_time(&self, fire: &Fire<'_>) -> Verdict {
        let own = self.recurrence_of(fire.target.serial.0);
        let rule = own.as_ref().and_then(|own| MovingRule::of(own, self.calendars.current()));
        let all = rule.map(|rule| rule.originals_at(fire.fire_time)).unwrap_or_default();
        self.s132_run_knows_its_original_time(fire.fire_time, fire.moved_from, &all)
    }

    /// S126: a closed fire time is skipped, and names a calendar that closes it. The misfire policy
    /// counts only open fire times, and starts no late run at a closed time (P20.2). `times` are
    /// the fire times from that of `fire` on.
    fn s126_only_open_times_run(
        &self,
        recurrence: &Recurrence,
        fire: &Fire<'_>,
        mut times: impl Iterator<Item = Timestamp>,
    ) -> Verdict {
        let (now, id) = (self.at, self.id_of(fire.target.serial.0));
        let open =
            OpenTimes::of(recurrence, self.calendars.current()).ok_or_else(missing_calendar)?;
        let covered = Vec::from_iter(times.by_ref().take(1 + fire.also_missed as usize));
        let last = covered.last().copied().unwrap_or(Timestamp::MAX);
        hold!("S126", last <= now, "{fire:?} consumes {last} at {now}");
        if fire.skip == Some("paused") {
            hold!("S126", Some(last) <= self.skips_through, "{fire:?} skips {last} for a pause");
            return Ok(());
        }
        let is_closed = fire.skip == Some("closed");
        let other = covered.iter().find(|at| open.is_open(**at) == is_closed);
        hold!("S126", other.is_none(), "{fire:?} does not fit the calendars at {other:?}");
        if is_closed {
            let text = fire.calendar.as_ref().map_or("", |it| &it.closure);
            let names = |name| text.starts_with(&format!("calendar {}: ", local_name(&id, name)));
            hold!(
                "S126",
                open.closing(fire.fire_time).any(names),
                "{fire:?} names an open calendar"
            );
            return Ok(());
        }
        let kept = match recurrence.misfire {
            Misfire::Skip => 0,
            Misfire::FireOnce => 1,
            Misfire::FireAll => FIRE_ALL_MAX as usize,
        };
        let newer = times.take_while(|at| *at <= now).filter(|at| open.is_open(*at));
        let late_ms = now.since(last).as_millis();
        let skips = late_ms > FIRE_ON_TIME_MS.into()
            && (!open.is_open(now)
                || late_ms > recurrence.catch_up_ms.into()
                || newer.take(kept).count() == kept);
        hold!("S126", skips == fire.skip.is_some(), "{fire:?} breaks the misfire policy at {now}");
        Ok(())
    }

    /// S39: a backfill continues with the next open fire time between `after` and `end`. The
    /// leader chooses a backfill's first one with any of the recent calendars.
    pub fn backfills_next(
        &self,
        serial: u64,
        (after, end): (Timestamp, Timestamp),
    ) -> Option<impl Iterator<Item = Option<Timestamp>>> {
        let own = self.recurrence_of(serial)?;
        Some(self.calendars.recent().filter_map(move |calendars| {
            if let Some(rule) = MovingRule::of(&own, calendars) {
                return Some(rule.open_between(after, end));
            }
            let (open, timetable) =
                OpenTimes::of(&own, calendars).zip(Timetable::of(&own, after))?;
            let times = successors(timetable.next_after(after), |at| timetable.next_after(*at));
            Some(times.take_while(|at| *at < end).find(|at| open.is_open(*at)))
        }))
    }

    /// Whether the schedule `id` has consumed or left out an occurrence after `day`.
    pub(super) fn has_passed_beyond(&self, id: &str, day: i64) -> bool {
        let mut own = self.plans.iter().filter(|(serial, _)| *self.id_of(**serial) == *id);
        own.any(|(_, plan)| plan.current.last_passed() > Some(day))
    }

    /// L24: the schedules whose planned times do not follow their calendars, each with its next
    /// fire time.
    pub fn outdated_plans(&self, now: Timestamp) -> impl Iterator<Item = (&str, Timestamp)> {
        self.plans.iter().filter_map(move |(serial, Plan { current, .. })| {
            let task = self.record(*serial)?;
            let next = task.due(Timestamp::MAX).filter(|_| task.done.is_none())?;
            let rule = MovingRule::of(task.recurrence()?, self.calendars.current())?;
            (current.replanned(&rule, now, None) != *current).then_some((&*task.id, next))
        })
    }
}

/// Whether an edit keeps track of the consumed occurrences. Otherwise the schedule counts as new.
fn continues(old: &Recurrence, new: &Recurrence, now: Timestamp) -> bool {
    let is_monthly = |it: &Recurrence| Some(it.details.calendar.as_ref()?.business_day.is_some());
    let (before, after) = (old.details.starts_at, new.details.starts_at);
    is_monthly(old) == is_monthly(new) && (before <= Some(now) || before == after)
}

fn moving_rule<'a>(
    recurrence: &'a Recurrence,
    calendars: &'a Calendars,
) -> Result<MovingRule<'a>, Violation> {
    MovingRule::of(recurrence, calendars).ok_or_else(missing_calendar)
}

fn missing_calendar() -> Violation {
    Violation::new("S128", "a fire time is planned without a calendar")
}

/// The first result that is a success, or else the first violation.
fn first_success<T>(mut tries: impl Iterator<Item = Result<T, Violation>>) -> Result<T, Violation> {
    let first = tries.next().unwrap_or_else(|| Err(missing_calendar()));
    first.or_else(|violation| tries.find_map(Result::ok).ok_or(violation))
}

/// Adds the schedule to a violation's text.
fn about(id: &str, context: impl std::fmt::Debug) -> impl FnOnce(Violation) -> Violation {
    move |it| Violation::new(it.id, format!("{id}: {}; {context:?}", it.detail))
}
