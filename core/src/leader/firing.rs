//! Fire times: what becomes of a schedule that is due, with parsed calendars kept at hand.
//!
//! The judgement is `spec::schedule`'s; here it becomes a command that carries the answers (P2.1).
//!
//! A calendar may name a time zone that a newer leader accepted and that this program's tables do
//! not have. A fire time is neither invented nor passed over then: the schedule is left as it is,
//! says why it waits, and fires late, by its misfire policy, once a node leads that knows the zone.
//! To end the run or to guess the next moment would be to decide without knowing the calendar; to
//! refuse to lead would stop every other task.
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
use crate::member::SECOND;
use crate::spec::schedule::{self, Clock, Clockwork};
use crate::spec::{DstFold, DstGap, Recurrence, Rule, cron, zone};
use crate::state::{
    Command, DueHand, DueSchedule, Fire, Onward, Passed, Reschedule, State, StoredFire,
};
use crate::time::Timestamp;

/// Parsed calendars at hand: about 1 KiB each; when there are more distinct ones, parsing again
/// is the price.
const CALENDARS_MAX: usize = 10_000;

/// Schedules whose stored fire time one turn verifies: up to 4 searches each, 3 ms in all.
const VERIFIED_MAX: usize = 256;

type Wording = (Box<str>, Box<str>, DstGap, DstFold);

/// The parsed rules of one leadership.
#[derive(Debug, Default)]
pub struct Firing {
    calendars: BTreeMap<Wording, Clockwork>,
    /// Schedules that were due and whose calendars this program does not know.
    unknown: BTreeSet<Serial>,
    /// Expressions that were read since the last [`Firing::rest`].
    fresh: u32,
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

impl Firing {
    /// Begins a stretch of a plan.
    pub const fn rest(&mut self) {
        self.fresh = 0;
    }

    /// Whether calendars have taken as long as a turn can spare: what is left is for the next one.
    pub const fn is_spent(&self) -> bool {
        self.fresh >= limits::EXPRESSIONS_OF_TURN_MAX
    }

    /// The first fire time of a task accepted at `at`.
    pub fn first(&mut self, recurrence: &Recurrence, at: Timestamp) -> Option<Timestamp> {
        let first = |work: &Clockwork| Clock::new(work, &recurrence.details).first(at);
        self.with(&recurrence.rule, first).flatten()
    }

    /// Whether a schedule is left alone, since its calendar is not known here.
    pub fn leaves(&self, task: Serial) -> bool {
        self.unknown.contains(&task)
    }

    /// How many schedules are left alone.
    pub fn left(&self) -> usize {
        self.unknown.len()
    }

    /// Verifies the next batch of schedules, and returns the moves that they need. At level 1 a fire
    /// time cannot move before it is due, so the pass waits for level 2.
    pub fn verify(&mut self, state: &State, at: Timestamp) -> Vec<Reschedule> {
        let mut moves = Vec::new();
        let from = match self.verification {
            Verification::NotStarted if state.level() >= SECOND => 0,
            Verification::At(slot) => slot,
            Verification::NotStarted | Verification::Done => return moves,
        };
        self.rest();
        let rest = state.walk_recurring((from, false), VERIFIED_MAX, |task| {
            moves.extend(self.reschedule(task, state, at));
            !self.is_spent()
        });
        self.verification = rest.map_or(Verification::Done, Verification::At);
        moves
    }

    /// The command to propose instead of [`Firing::fire`] when a due fire time is wrong by this
    /// node's tables. At level 1 a fire time can only move later, by a skipped run; one that should
    /// have been earlier runs at its stored time.
    pub fn correct(
        &mut self,
        task: RecordRef,
        state: &State,
        at: Timestamp,
    ) -> Option<Command<'static>> {
        let moved = self.reschedule(task, state, at)?;
        if state.level() >= SECOND {
            return Some(Command::Reschedule(moved));
        }
        (moved.to > moved.from).then_some(Command::Fire(Fire {
            target: task,
            revision: moved.revision,
            fire_time: moved.from,
            next: Some(moved.to),
            skip: Some(schedule::SKIPPED_MOVED),
            also_missed: 0,
            open: None,
            again: false,
        }))
    }

    fn reschedule(&mut self, task: RecordRef, state: &State, at: Timestamp) -> Option<Reschedule> {
        let stored = state.stored_fire(task)?;
        let to = self.corrected(&stored, at)?;
        Some(Reschedule { target: task, revision: state.revision_of(task), from: stored.next, to })
    }

    fn corrected(&mut self, stored: &StoredFire<'_>, at: Timestamp) -> Option<Timestamp> {
        let rule = &stored.recurrence.rule;
        if !matches!(rule, Rule::Cron { zone, .. } if &**zone != zone::UTC) {
            return None;
        }
        self.with(rule, |work| tzdata::corrected(work, stored, at)).flatten()
    }

    /// What to propose for a schedule that is due by `at`; nothing, from then on, when its calendar
    /// is not known here.
    pub fn fire(&mut self, due: &DueSchedule, at: Timestamp) -> Option<Fire<'static>> {
        let DueSchedule { recurrence, fire_time, skips_through, .. } = due;
        let decision = self.with(&recurrence.rule, |work| match *skips_through {
            Some(through) => {
                schedule::skip_through(Clock::new(work, &recurrence.details), *fire_time, through)
            }
            None => schedule::decide(recurrence, work, *fire_time, at),
        });
        let why = skips_through.map_or(schedule::SKIPPED_MISFIRE, |_| schedule::SKIPPED_PAUSED);
        let Some(decision) = decision else {
            self.unknown.insert(due.task.serial);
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
            again: false,
        })
    }

    /// What to propose for a second hand that may go on; nothing, from then on, when its calendar is not
    /// known here.
    pub fn fire_again(&mut self, due: &DueHand<'_>) -> Option<Fire<'static>> {
        let DueHand { task, revision, recurrence, hand } = *due;
        // If other tables computed this time, the run stands for the corrected occurrence.
        let stored = StoredFire { recurrence, next: hand.next, last: None, updated_at: hand.next };
        let taken = self.corrected(&stored, hand.next).unwrap_or(hand.next);
        let after =
            |work: &Clockwork| Clock::new(work, &recurrence.details).next_after(hand.next, taken);
        let Some(next) = self.with(&recurrence.rule, after) else {
            self.unknown.insert(task.serial);
            return None;
        };
        Some(Fire {
            target: task,
            revision,
            fire_time: hand.next,
            next: next.filter(|next| *next < hand.end),
            skip: None,
            also_missed: 0,
            open: None,
            again: true,
        })
    }

    /// The first fire time of a schedule from `from` on, `known` being one of them. What its owner says
    /// of its beginning holds.
    pub fn from(
        &mut self,
        recurrence: &Recurrence,
        known: Timestamp,
        from: Timestamp,
    ) -> Option<Timestamp> {
        let (start, known) = match recurrence.rule {
            // Its owner says from where it counts, whatever fired by an earlier rule.
            Rule::Every { start: Some(start), .. } => (Some(start), start),
            Rule::Every { start: None, .. } => (None, known),
            Rule::Cron { .. } => (recurrence.details.starts_at, known),
        };
        let before = start.map_or(from, |start| start.max(from)).plus_micros(-1);
        let next =
            |work: &Clockwork| Clock::new(work, &recurrence.details).next_after(known, before);
        self.with(&recurrence.rule, next).flatten()
    }

    /// Where a clock goes on that stood since `due`, by the rule of this revision; nothing when its
    /// calendar is not known here.
    pub fn onward(
        &mut self,
        (revision, recurrence): (u32, &Recurrence),
        due: Timestamp,
        at: Timestamp,
    ) -> Option<Onward> {
        let passed = |work: &Clockwork| Clock::new(work, &recurrence.details).pass_over(due, at);
        let (next, also_missed) = self.with(&recurrence.rule, passed)?;
        Some(Onward { revision, next, passed: Passed { due, also_missed } })
    }

    /// Whether this program can tell the fire times of a rule.
    pub fn knows(&mut self, rule: &Rule) -> bool {
        self.with(rule, |_| ()).is_some()
    }

    /// A schedule may have another calendar by now: it is looked at again.
    pub fn look_again(&mut self, task: Serial) {
        self.unknown.remove(&task);
    }

    fn with<T>(&mut self, rule: &Rule, ask: impl FnOnce(&Clockwork) -> T) -> Option<T> {
        let Rule::Cron { expr, zone, gap, fold } = rule else {
            return Clockwork::new(rule).ok().map(|clockwork| ask(&clockwork));
        };
        let key = (expr.clone(), zone.clone(), *gap, *fold);
        if let Some(clockwork) = self.calendars.get(&key) {
            return Some(ask(clockwork));
        }
        self.fresh += cron::count(expr);
        let clockwork = Clockwork::new(rule).ok()?;
        if self.calendars.len() >= CALENDARS_MAX {
            self.calendars.clear();
        }
        Some(ask(self.calendars.entry(key).or_insert(clockwork)))
    }
}

/// Why a schedule is left alone, and what to do about it.
pub fn unknown(rule: &Rule) -> String {
    let zone = match rule {
        Rule::Cron { zone, .. } => &**zone,
        Rule::Every { .. } => "",
    };
    alloc::format!(
        "the leader's version of DTask does not know time zone {zone}; upgrade the leader, and \
         the schedule will fire late"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::by;

    #[test]
    fn a_period_counts_from_where_its_owner_says_whatever_fired_before() {
        let second = Timestamp::from_seconds;
        let from = |start| {
            let recurrence = by(Rule::Every { period_ms: 20_000, start });
            Firing::default().from(&recurrence, second(107), second(30))
        };
        assert_eq!(from(Some(second(0))), Some(second(40)));
        assert_eq!(from(None), Some(second(47)));
    }
}
