//! Turns due schedules into `Fire` commands, and caches their parsed cron expressions.
//!
//! `spec::schedule` makes the decisions, and the command records them (P2.1).
//!
//! A schedule may use a time zone that a newer leader accepted but this binary does not know. The
//! leader then leaves the schedule unchanged and reports why it waits. It fires late, by its
//! misfire policy, once a node that knows the zone leads. Guessing a fire time could be wrong, and
//! refusing to lead would stop all other tasks.
//!
//! A stored fire time may also come from other time zone tables. A leader verifies every schedule
//! once per term, and each fire time again when it is due (P6.3). It verifies the schedules with
//! calendars again after each change of a calendar (P20.4).

mod tzdata;
#[cfg(test)]
mod tzdata_tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::api::Rejection;
use crate::id::{RecordRef, Serial};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::calendars::Position;
use crate::spec::schedule::{self, FireTimes, ParsedRule};
use crate::spec::{
    DstFold, DstGap, FieldError, ReasonCode, Recurrence, RecurrenceRule, cron, zone,
};
use crate::state::{
    Command, DueBackfill, DueSchedule, Fire, Reschedule, ResumePoint, SkippedFires, State,
    StoredFire,
};
use crate::time::Timestamp;

/// The cache size, at about 1 KiB per rule. A full cache is cleared.
const CACHED_RULES_MAX: usize = 10_000;

/// Schedules whose stored fire time one turn verifies: up to 4 searches each, 3 ms in all.
const VERIFIED_MAX: usize = 256;

type CronKey = (Box<str>, Box<str>, DstGap, DstFold);

/// Computes fire times for the leader, within a parsing budget for each turn.
#[derive(Debug, Default)]
pub struct ScheduleEvaluator {
    cache: BTreeMap<CronKey, ParsedRule>,
    /// Due schedules that cannot fire, each with whether a missing calendar is the cause. Otherwise
    /// this binary does not know the time zone.
    blocked: BTreeMap<Serial, bool>,
    /// The number of cron expressions parsed since [`ScheduleEvaluator::reset_budget`].
    pub(super) parsed: u32,
    verification: Verification,
    /// The pass over the schedules with calendars.
    recheck: Recheck,
}

/// Progress of the pass over all schedules that verifies their stored fire times.
#[derive(Clone, Copy, Debug)]
enum Verification {
    /// The pass continues at this slot.
    At(u64),
    Done,
}

impl Default for Verification {
    fn default() -> Self {
        Self::At(0)
    }
}

/// Progress of the pass that follows a change of a calendar.
#[derive(Clone, Copy, Debug, Default)]
enum Recheck {
    #[default]
    Done,
    /// The pass begins once this many entries are applied, which may predate the change.
    After(usize),
    /// The pass continues at this slot.
    At(u32),
}

impl ScheduleEvaluator {
    /// Handles an applied entry. It settled `settled` entries of this leader, and `unapplied` remain.
    pub fn on_applied(&mut self, calendars_changed: bool, settled: usize, unapplied: usize) {
        if calendars_changed {
            self.blocked.retain(|_, lacks_calendar| !*lacks_calendar);
        }
        self.recheck = match self.recheck {
            _ if calendars_changed && !Bug::CalendarEditNotReplanned.is_on() => {
                Recheck::After(unapplied)
            }
            Recheck::After(left) => Recheck::After(left.saturating_sub(settled)),
            other => other,
        };
    }

    /// Whether the pass that follows a change of a calendar has schedules left to visit.
    pub const fn is_rechecking(&self) -> bool {
        matches!(self.recheck, Recheck::After(0) | Recheck::At(_))
    }

    /// Continues that pass, and returns the moves that its schedules need.
    pub fn recheck(&mut self, state: &State, at: Timestamp) -> Vec<Reschedule> {
        let from = match self.recheck {
            Recheck::After(0) => 0,
            Recheck::At(slot) => slot,
            Recheck::Done | Recheck::After(_) => return Vec::new(),
        };
        self.reset_budget();
        let (mut moves, mut users) = (Vec::new(), state.calendar_users(from));
        for user in users.by_ref().take(VERIFIED_MAX) {
            if user.rule.moves() || state.fire_hold(user.task).is_some() {
                moves.extend(self.replan(user.task, state, at));
            }
            if self.is_over_budget() {
                break;
            }
        }
        self.recheck = users.next().map_or(Recheck::Done, |user| Recheck::At(user.task.slot.0));
        moves
    }

    pub const fn reset_budget(&mut self) {
        self.parsed = 0;
    }

    /// Whether the parsing budget is used up. The remaining schedules wait for the next turn.
    pub const fn is_over_budget(&self) -> bool {
        self.parsed >= limits::EXPRESSIONS_PER_TURN_MAX
    }

    /// The first fire time of a task accepted at `at`.
    pub fn first(&mut self, recurrence: &Recurrence, at: Timestamp) -> Option<Timestamp> {
        let first = |work: &ParsedRule| FireTimes::new(work, &recurrence.details).first(at);
        self.with_parsed(&recurrence.rule, first).flatten()
    }

    /// Whether a schedule cannot fire because its time zone or a calendar is unknown.
    pub fn is_blocked(&self, task: Serial) -> bool {
        self.blocked.contains_key(&task)
    }

    /// The number of schedules that are blocked by their time zone.
    pub fn blocked_count(&self) -> usize {
        self.blocked.values().filter(|lacks_calendar| !**lacks_calendar).count()
    }

    /// Verifies the next batch of schedules, and returns the moves that they need.
    pub fn verify(&mut self, state: &State, at: Timestamp) -> Vec<Reschedule> {
        let mut moves = Vec::new();
        let Verification::At(from) = self.verification else { return moves };
        self.reset_budget();
        let rest = state.walk_recurring((from, false), VERIFIED_MAX, |task| {
            moves.extend(self.reschedule(task, state, at));
            !self.is_over_budget()
        });
        self.verification = rest.map_or(Verification::Done, Verification::At);
        moves
    }

    /// The command to propose instead of [`ScheduleEvaluator::fire`] when a due fire time is wrong
    /// by this node's tables or by the calendars, or must be held.
    pub fn correct(
        &mut self,
        task: RecordRef,
        state: &State,
        at: Timestamp,
    ) -> Option<Command<'static>> {
        self.reschedule(task, state, at)
            .or_else(|| self.hold(task, state, at))
            .map(Command::Reschedule)
    }

    fn reschedule(&mut self, task: RecordRef, state: &State, at: Timestamp) -> Option<Reschedule> {
        let stored = state.stored_fire(task)?;
        if is_moved_by_calendars(stored.recurrence) || state.fire_hold(task).is_some() {
            return self.replan(task, state, at);
        }
        let (to, revision) = (self.corrected(&stored, at)?, state.revision_of(task));
        Some(Reschedule {
            target: task,
            revision,
            from: stored.next,
            to,
            position: Position::default(),
            hold: None,
        })
    }

    fn corrected(&mut self, stored: &StoredFire<'_>, at: Timestamp) -> Option<Timestamp> {
        let rule = &stored.recurrence.rule;
        if !matches!(rule, RecurrenceRule::Cron { zone, .. } if &**zone != zone::UTC)
            || is_moved_by_calendars(stored.recurrence)
        {
            return None;
        }
        self.with_parsed(rule, |work| tzdata::corrected(work, stored, at)).flatten()
    }

    /// The command for a schedule that is due by `at`. If its time zone or a calendar is unknown,
    /// returns `None` and marks the schedule as blocked.
    pub fn fire(
        &mut self,
        due: &DueSchedule,
        state: &State,
        at: Timestamp,
    ) -> Option<Fire<'static>> {
        let fire = match due.recurrence.details.calendar {
            Some(_) => self.fire_with_calendars(due, state, at),
            None => self.fire_plain(due, at),
        };
        if fire.is_none() {
            self.block(due.task, &due.recurrence, state);
        }
        fire
    }

    fn fire_plain(&mut self, due: &DueSchedule, at: Timestamp) -> Option<Fire<'static>> {
        let DueSchedule { recurrence, fire_time, skips_through, .. } = due;
        let decision = self.with_parsed(&recurrence.rule, |work| match *skips_through {
            Some(through) => schedule::skip_through(
                FireTimes::new(work, &recurrence.details),
                *fire_time,
                through,
            ),
            None => schedule::decide(recurrence, work, *fire_time, at),
        })?;
        let why = skips_through.map_or(ReasonCode::Misfire, |_| ReasonCode::Paused).as_str();
        Some(Fire {
            next: decision.next,
            skip: decision.skip.then_some(why),
            also_missed: decision.also_missed,
            ..Fire::new(due.task, due.revision, decision.fire_time)
        })
    }

    fn block(&mut self, task: RecordRef, recurrence: &Recurrence, state: &State) {
        self.blocked.insert(task.serial, missing_calendar(recurrence, state).is_some());
    }

    /// The command for a backfill's next fire time. An unknown time zone is handled as in `fire`.
    pub fn fire_backfill(&mut self, due: &DueBackfill<'_>, state: &State) -> Option<Fire<'static>> {
        let DueBackfill { task, revision, recurrence, cursor } = *due;
        // If other tables computed this time, the run stands for the corrected occurrence.
        let stored =
            StoredFire { recurrence, next: cursor.next, last: None, updated_at: cursor.next };
        let taken = self.corrected(&stored, cursor.next).unwrap_or(cursor.next);
        let after = |work: &ParsedRule| {
            FireTimes::new(work, &recurrence.details).next_after(cursor.next, taken)
        };
        let next = match recurrence.details.calendar {
            Some(_) => self
                .calendar_fires(recurrence, state)
                .map(|it| it.after(taken).next_open(cursor.end).map(|fire| fire.at)),
            None => self.with_parsed(&recurrence.rule, after),
        };
        let Some(next) = next else {
            self.block(task, recurrence, state);
            return None;
        };
        let next = next.filter(|next| *next < cursor.end);
        let moved_from = self.backfill_origin(recurrence, state, cursor.next);
        Some(Fire { next, is_backfill: true, moved_from, ..Fire::new(task, revision, cursor.next) })
    }

    /// The schedule's first fire time at or after `from`, but not before its configured start.
    /// `known` is any of its fire times, and gives the phase of an interval.
    pub fn first_from(
        &mut self,
        recurrence: &Recurrence,
        known: Timestamp,
        from: Timestamp,
    ) -> Option<Timestamp> {
        let (start, known) = match recurrence.rule {
            // An explicit start sets the phase, even if an earlier rule fired at other times.
            RecurrenceRule::Every { start: Some(start), .. } => (Some(start), start),
            RecurrenceRule::Every { start: None, .. } => (None, known),
            RecurrenceRule::Cron { .. } => (recurrence.details.starts_at, known),
        };
        let before = start.map_or(from, |start| start.max(from)).plus_micros(-1);
        let next =
            |work: &ParsedRule| FireTimes::new(work, &recurrence.details).next_after(known, before);
        self.with_parsed(&recurrence.rule, next).flatten()
    }

    /// Skips the fire times from `due` up to `at`, and returns where the schedule continues. `None`
    /// if its time zone or a calendar is unknown.
    pub fn skip_missed(
        &mut self,
        task: RecordRef,
        state: &State,
        due: Timestamp,
        at: Timestamp,
    ) -> Option<ResumePoint> {
        let (revision, recurrence) = (state.revision_of(task), state.recurrence(task)?);
        if recurrence.details.calendar.is_some() {
            return self.skip_missed_with_calendars(task, state, due, at);
        }
        let passed =
            |work: &ParsedRule| FireTimes::new(work, &recurrence.details).skip_past(due, at);
        let (next, also_missed) = self.with_parsed(&recurrence.rule, passed)?;
        let skipped = SkippedFires::new(due, also_missed);
        Some(ResumePoint { revision, next, skipped, position: Position::default() })
    }

    /// Whether this binary can compute the fire times of `rule`.
    pub fn knows(&mut self, rule: &RecurrenceRule) -> bool {
        self.with_parsed(rule, |_| ()).is_some()
    }

    pub fn unblock(&mut self, task: Serial) {
        self.blocked.remove(&task);
    }

    pub(super) fn with_parsed<T>(
        &mut self,
        rule: &RecurrenceRule,
        f: impl FnOnce(&ParsedRule) -> T,
    ) -> Option<T> {
        let RecurrenceRule::Cron { expr, zone, gap, fold } = rule else {
            return ParsedRule::new(rule).ok().map(|clockwork| f(&clockwork));
        };
        let key = (expr.clone(), zone.clone(), *gap, *fold);
        if let Some(clockwork) = self.cache.get(&key) {
            return Some(f(clockwork));
        }
        self.parsed += cron::count(expr);
        let clockwork = ParsedRule::new(rule).ok()?;
        if self.cache.len() >= CACHED_RULES_MAX {
            self.cache.clear();
        }
        Some(f(self.cache.entry(key).or_insert(clockwork)))
    }
}

/// Refuses an ambiguous cron expression, unless the task's `current` rule already has it.
pub(super) fn check_new_rule(
    new: &Recurrence,
    current: Option<&Recurrence>,
) -> Result<(), Rejection> {
    let RecurrenceRule::Cron { expr, .. } = &new.rule else { return Ok(()) };
    if current
        .is_some_and(|it| matches!(&it.rule, RecurrenceRule::Cron { expr: old, .. } if old == expr))
    {
        return Ok(());
    }
    cron::check_weekday_numbers(expr).map_err(|FieldError { field, detail, hint, .. }| {
        Rejection::Invalid {
            field: field.into(),
            detail: alloc::format!("{detail}; {hint}").into(),
        }
    })
}

pub(super) fn is_moved_by_calendars(recurrence: &Recurrence) -> bool {
    recurrence.details.calendar.as_ref().is_some_and(|rule| rule.moves())
}

fn missing_calendar<'a>(recurrence: &'a Recurrence, state: &State) -> Option<&'a str> {
    recurrence.details.calendar.as_ref()?.missing(state.calendars())
}

/// The advice for a schedule whose calendar does not exist.
pub(super) fn missing_calendar_advice(name: &str) -> String {
    let name = crate::namespace::local_name(crate::namespace::of(name), name);
    alloc::format!("calendar {name} does not exist; create it with `dtask apply`")
}

/// Explains why a schedule with an unknown time zone or calendar does not fire, and the remedy.
pub fn unknown(recurrence: &Recurrence, state: &State) -> String {
    if let Some(name) = missing_calendar(recurrence, state) {
        return missing_calendar_advice(name);
    }
    let zone = match &recurrence.rule {
        RecurrenceRule::Cron { zone, .. } => &**zone,
        RecurrenceRule::Every { .. } => "",
    };
    alloc::format!(
        "the leader's version of DTask does not know time zone {zone}; upgrade the leader, and \
         the schedule will fire late"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::schedule_with;

    #[test]
    fn explicit_start_sets_the_phase_of_an_interval() {
        let second = Timestamp::from_seconds;
        let from = |start| {
            let recurrence = schedule_with(RecurrenceRule::Every { period_ms: 20_000, start });
            ScheduleEvaluator::default().first_from(&recurrence, second(107), second(30))
        };
        assert_eq!(from(Some(second(0))), Some(second(40)));
        assert_eq!(from(None), Some(second(47)));
    }
}
