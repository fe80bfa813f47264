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
//! once per term, and each fire time again when it is due (P6.3).

mod tzdata;
#[cfg(test)]
mod tzdata_tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{RecordRef, Serial};
use crate::limits;
use crate::member::LEVEL_2;
use crate::spec::schedule::{self, FireTimes, ParsedRule};
use crate::spec::{DstFold, DstGap, ReasonCode, Recurrence, RecurrenceRule, cron, zone};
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
    /// Due schedules whose time zone this binary does not know.
    blocked: BTreeSet<Serial>,
    /// The number of cron expressions parsed since [`ScheduleEvaluator::reset_budget`].
    parsed: u32,
    verification: Verification,
}

/// Progress of the pass over all schedules that verifies their stored fire times.
#[derive(Clone, Copy, Debug, Default)]
enum Verification {
    #[default]
    NotStarted,
    /// The pass continues at this slot.
    At(u64),
    Done,
}

impl ScheduleEvaluator {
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

    /// Whether a schedule cannot fire because its time zone is unknown.
    pub fn is_blocked(&self, task: Serial) -> bool {
        self.blocked.contains(&task)
    }

    pub fn blocked_count(&self) -> usize {
        self.blocked.len()
    }

    /// Verifies the next batch of schedules, and returns the moves that they need. At level 1 a fire
    /// time cannot move before it is due, so the pass waits for level 2.
    pub fn verify(&mut self, state: &State, at: Timestamp) -> Vec<Reschedule> {
        let mut moves = Vec::new();
        let from = match self.verification {
            Verification::NotStarted if state.level() >= LEVEL_2 => 0,
            Verification::At(slot) => slot,
            Verification::NotStarted | Verification::Done => return moves,
        };
        self.reset_budget();
        let rest = state.walk_recurring((from, false), VERIFIED_MAX, |task| {
            moves.extend(self.reschedule(task, state, at));
            !self.is_over_budget()
        });
        self.verification = rest.map_or(Verification::Done, Verification::At);
        moves
    }

    /// The command to propose instead of [`ScheduleEvaluator::fire`] when a due fire time is wrong
    /// by this node's tables. At level 1 a fire time can only move later, by a skipped run; one
    /// that should have been earlier runs at its stored time.
    pub fn correct(
        &mut self,
        task: RecordRef,
        state: &State,
        at: Timestamp,
    ) -> Option<Command<'static>> {
        let moved = self.reschedule(task, state, at)?;
        if state.level() >= LEVEL_2 {
            return Some(Command::Reschedule(moved));
        }
        (moved.to > moved.from).then_some(Command::Fire(Fire {
            target: task,
            revision: moved.revision,
            fire_time: moved.from,
            next: Some(moved.to),
            skip: Some(ReasonCode::Moved.as_str()),
            also_missed: 0,
            open: None,
            is_backfill: false,
        }))
    }

    fn reschedule(&mut self, task: RecordRef, state: &State, at: Timestamp) -> Option<Reschedule> {
        let stored = state.stored_fire(task)?;
        let to = self.corrected(&stored, at)?;
        Some(Reschedule { target: task, revision: state.revision_of(task), from: stored.next, to })
    }

    fn corrected(&mut self, stored: &StoredFire<'_>, at: Timestamp) -> Option<Timestamp> {
        let rule = &stored.recurrence.rule;
        if !matches!(rule, RecurrenceRule::Cron { zone, .. } if &**zone != zone::UTC) {
            return None;
        }
        self.with_parsed(rule, |work| tzdata::corrected(work, stored, at)).flatten()
    }

    /// The command for a schedule that is due by `at`. If its time zone is unknown, returns `None`
    /// and marks the schedule as blocked.
    pub fn fire(&mut self, due: &DueSchedule, at: Timestamp) -> Option<Fire<'static>> {
        let DueSchedule { recurrence, fire_time, skips_through, .. } = due;
        let decision = self.with_parsed(&recurrence.rule, |work| match *skips_through {
            Some(through) => schedule::skip_through(
                FireTimes::new(work, &recurrence.details),
                *fire_time,
                through,
            ),
            None => schedule::decide(recurrence, work, *fire_time, at),
        });
        let why = skips_through.map_or(ReasonCode::Misfire, |_| ReasonCode::Paused).as_str();
        let Some(decision) = decision else {
            self.blocked.insert(due.task.serial);
            return None;
        };
        Some(Fire {
            target: due.task,
            revision: due.revision,
            fire_time: decision.fire_time,
            next: decision.next,
            skip: decision.skip.then_some(why),
            also_missed: decision.also_missed,
            open: None,
            is_backfill: false,
        })
    }

    /// The command for a backfill's next fire time. An unknown time zone is handled as in `fire`.
    pub fn fire_backfill(&mut self, due: &DueBackfill<'_>) -> Option<Fire<'static>> {
        let DueBackfill { task, revision, recurrence, cursor } = *due;
        // If other tables computed this time, the run stands for the corrected occurrence.
        let stored =
            StoredFire { recurrence, next: cursor.next, last: None, updated_at: cursor.next };
        let taken = self.corrected(&stored, cursor.next).unwrap_or(cursor.next);
        let after = |work: &ParsedRule| {
            FireTimes::new(work, &recurrence.details).next_after(cursor.next, taken)
        };
        let Some(next) = self.with_parsed(&recurrence.rule, after) else {
            self.blocked.insert(task.serial);
            return None;
        };
        Some(Fire {
            target: task,
            revision,
            fire_time: cursor.next,
            next: next.filter(|next| *next < cursor.end),
            skip: None,
            also_missed: 0,
            open: None,
            is_backfill: true,
        })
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
    /// if its time zone is unknown.
    pub fn skip_missed(
        &mut self,
        (revision, recurrence): (u32, &Recurrence),
        due: Timestamp,
        at: Timestamp,
    ) -> Option<ResumePoint> {
        let passed =
            |work: &ParsedRule| FireTimes::new(work, &recurrence.details).skip_past(due, at);
        let (next, also_missed) = self.with_parsed(&recurrence.rule, passed)?;
        Some(ResumePoint { revision, next, skipped: SkippedFires { due, also_missed } })
    }

    /// Whether this binary can compute the fire times of `rule`.
    pub fn knows(&mut self, rule: &RecurrenceRule) -> bool {
        self.with_parsed(rule, |_| ()).is_some()
    }

    pub fn unblock(&mut self, task: Serial) {
        self.blocked.remove(&task);
    }

    fn with_parsed<T>(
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

/// Explains why a schedule with an unknown time zone does not fire, and the remedy.
pub fn unknown(rule: &RecurrenceRule) -> String {
    let zone = match rule {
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
