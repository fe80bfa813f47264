//! S127: follows each occurrence of a schedule whose calendars move its fire times, from its plan
//! until a fire time consumes it (P20.3 to P20.5).

use std::collections::BTreeMap;

use dtask_core::limits::FIRES_COUNTED_MAX;
use dtask_core::spec::calendars::Position;
use dtask_core::time::Timestamp;

use super::business_days::MovingRule;
use super::calendar::DAY;
use super::{Verdict, Violation, hold};

/// The occurrences of one schedule, by time of day.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Occurrences(BTreeMap<u32, Series>);

/// The occurrences of one time of day, by their nominal days.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Series {
    /// The latest one that a run, a recorded skip or an audited move has consumed.
    consumed: i64,
    /// The latest one that was consumed, or was rightly left out of a plan.
    passed: i64,
    /// The next one and its planned time, unless it is after the schedule's end.
    next: Option<(i64, Timestamp)>,
    /// The consumed ones after this one have moved ahead into its run, or were before the start.
    /// They return if they can.
    shared_after: Option<i64>,
}

/// An edit of a schedule's fire times.
#[derive(Clone, Copy, Debug, Default)]
pub struct Edit {
    /// The first original day of an occurrence that has moved past the edit.
    late: Option<i64>,
}

/// Whether the occurrence of `day` does not share the run of the earlier day `own`.
fn is_apart(rule: &MovingRule<'_>, (own, day): (i64, i64), second: u32) -> bool {
    rule.landing(day, second) > rule.landing(own, second)
        || !rule.moves_ahead() && rule.is_before_start(own, second)
}

impl Series {
    /// What two times of day have both consumed, and the first occurrence that either has planned.
    fn earliest(self, other: Self) -> Self {
        Self {
            consumed: self.consumed.min(other.consumed),
            passed: self.passed.min(other.passed),
            next: self.next.into_iter().chain(other.next).min(),
            shared_after: Some(self.last_with_run().min(other.last_with_run()))
                .filter(|_| self.shared_after.or(other.shared_after).is_some()),
        }
    }

    /// The latest occurrence that must never return.
    fn last_with_run(self) -> i64 {
        self.shared_after.unwrap_or(self.consumed)
    }

    /// The series in which the occurrences from `day` on are not consumed any more.
    fn returned_from(self, day: i64) -> Self {
        Self {
            consumed: self.consumed.min(day - 1),
            passed: self.passed.min(day - 1),
            shared_after: self.shared_after.filter(|own| *own < day - 1),
            ..self
        }
    }

    /// P20.4: the series once an occurrence that only shared a run lands in the future, and
    /// apart from the occurrence whose run it shared.
    fn reopened(self, rule: &MovingRule<'_>, second: u32, now: Timestamp) -> Option<Self> {
        let (own, (next, _)) = self.shared_after.zip(self.next)?;
        let day = rule.days_after(own, second).take_while(|day| *day < next).find(|day| {
            rule.landing(*day, second) > now
                && is_apart(rule, (own, *day), second)
                && rule.original(*day, second) > now
                && !rule.is_before_start(*day, second)
                && !rule.is_after_end(*day, second)
        })?;
        Some(Self { next: Some((day, rule.landing(day, second))), ..self.returned_from(day) })
    }

    /// P20.4: the next occurrence and its time under the current calendars.
    fn replanned(
        self,
        rule: &MovingRule<'_>,
        second: u32,
        now: Timestamp,
    ) -> Option<(i64, Timestamp)> {
        let (day, planned) = self.next?;
        let at = match rule.landing(day, second) {
            landing if landing == planned || landing > now => landing,
            _ if planned > now => rule.open.open_after(now, second),
            _ => rule.open.open_after(planned.plus_micros(-1), second),
        };
        Some((day, at))
    }
}

impl Occurrences {
    /// S127: a schedule that is created, edited or reactivated at `now` with the position `claim`
    /// continues with no occurrence that was consumed, and omits none that is still to come.
    pub fn s127_plan_omits_and_repeats_nothing(
        &self,
        rule: &MovingRule<'_>,
        claim: &Position,
        now: Timestamp,
        edit: Option<Edit>,
    ) -> Result<Self, Violation> {
        let (seconds, mut new) = (rule.seconds(), Self::default());
        let has_all = claim.0.iter().map(|lane| lane.second).eq(seconds.iter().copied());
        hold!("S127", has_all, "{claim:?} is not for the times of day {seconds:?}");
        // A changed time of day takes over from the one that it replaces, and an added one is new.
        let replaced = self
            .0
            .values()
            .copied()
            .reduce(Series::earliest)
            .filter(|_| edit.is_some() && seconds.len() <= self.0.len());
        for lane in &claim.0 {
            let second = lane.second;
            let old = self.0.get(&second).copied().or(replaced).unwrap_or_default();
            let is_inside =
                |day| !rule.is_before_start(day, second) && !rule.is_after_end(day, second);
            let first = rule.days_after(lane.done.into(), second).next().unwrap_or(i64::MAX);
            let shared_after = lane.shared_after.map(i64::from);
            let may_repeat = shared_after.is_some_and(|own| own < old.last_with_run());
            hold!("S127", !may_repeat, "{lane:?} can repeat an occurrence of {old:?}");
            let returns = old
                .shared_after
                .filter(|_| lane.at.is_some())
                .is_some_and(|own| first > own && is_apart(rule, (own, first), second));
            let old = if returns { old.returned_from(first) } else { old };
            let is_late = |day| {
                edit.and_then(|it| it.late).is_some_and(|late| rule.original_day(day) >= late)
            };
            let is_ahead = |day| {
                rule.original(day, second) > now
                    && (edit.is_some() || rule.landing(day, second) > now)
            };
            let from = old.next.map_or(i64::MAX, |it| it.0 - 1).min(rule.open.day_of(now) - 32);
            let mut passed = old.passed;
            for day in rule.days_after(from.max(old.passed), second) {
                if day >= first && (lane.at.is_some() || rule.is_after_end(day, second)) {
                    break;
                }
                let was_planned = old.next.is_some_and(|(planned, _)| day >= planned);
                let is_lost = (is_ahead(day) || was_planned && is_late(day)) && is_inside(day);
                hold!("S127", !is_lost, "{lane:?} omits day {day} at {now}, after {old:?}");
                passed = day;
            }
            if let Some(at) = lane.at {
                hold!("S127", first > old.consumed, "{lane:?} repeats day {first} after {old:?}");
                let landing = Some(rule.landing(first, second)).filter(|at| *at > now);
                let is_right = at == landing.unwrap_or_else(|| rule.open.open_after(now, second))
                    && is_inside(first)
                    && (is_ahead(first) || is_late(first));
                hold!("S127", is_right, "{lane:?} cannot stand for day {first} at {now}");
            }
            let passed = passed.max(rule.last_past_day(now, second).min(first - 1));
            let next = lane.at.map(|at| (first, at));
            new.0.insert(second, Series { consumed: old.consumed, passed, next, shared_after });
        }
        Ok(new)
    }

    /// S127: a plan marks each future occurrence that only the start excludes, so that it can
    /// return. `self` has the occurrences before the plan.
    pub fn s127_start_is_marked(
        &self,
        rule: &MovingRule<'_>,
        claim: &Position,
        now: Timestamp,
    ) -> Verdict {
        let known = self.0.values().map(|it| it.last_with_run().max(it.passed)).max();
        for lane in claim.0.iter().filter(|lane| lane.at.is_some()) {
            let second = lane.second;
            let days = rule.days_after(known.unwrap_or(0).max(rule.open.day_of(now) - 32), second);
            let mut days = days.take_while(|day| *day <= lane.done.into());
            let day = days.find(|day| rule.original(*day, second) > now);
            let is_right = day
                .filter(|day| rule.is_before_start(*day, second))
                .is_none_or(|day| lane.shared_after.is_some_and(|own| i64::from(own) < day));
            hold!("S127", is_right, "{lane:?} loses day {day:?} to the start, after {self:?}");
        }
        Ok(())
    }

    /// S127: an edit that gives the schedule the fire time `next` keeps a run that has moved past
    /// `now`. If it `stops_moving` fire times, it repeats no run that has moved ahead (P20.5).
    pub fn s127_edit_respects_moves(
        &self,
        rule: &MovingRule<'_>,
        (now, next): (Timestamp, Timestamp),
        stops_moving: bool,
    ) -> Result<Edit, Violation> {
        let (mut late, mut latest) = (None::<i64>, None);
        for (&second, series) in &self.0 {
            if let Some((day, at)) = series.next.filter(|it| rule.original(it.0, second) <= now) {
                late = late.into_iter().chain([rule.original_day(day)]).min();
                latest = latest.max(Some(at));
            }
            // With `business_day`, this month's occurrence has a nominal day that has passed.
            let ahead = rule
                .days_after(rule.open.day_of(now) - 31, second)
                .take_while(|day| *day <= series.consumed);
            let mut ahead = ahead.filter(|day| !rule.is_before_start(*day, second));
            let repeats = stops_moving && ahead.any(|day| next <= rule.original(day, second));
            hold!("S127", !repeats, "{next} repeats an occurrence of {series:?}");
        }
        let drops = latest.is_some_and(|at| next >= at.plus_micros(DAY));
        hold!("S127", !drops, "{next} drops the run that has moved to {latest:?}");
        Ok(Edit { late })
    }

    /// The latest day that any time of day has consumed or left out.
    pub fn last_passed(&self) -> Option<i64> {
        self.0.values().map(|it| it.passed).max()
    }

    /// The next fire time.
    pub fn next(&self) -> Option<Timestamp> {
        self.0.values().filter_map(|it| Some(it.next?.1)).min()
    }

    /// Moves the times that are planned after `keep_through` to where the calendars now put them.
    pub fn replanned(
        &self,
        rule: &MovingRule<'_>,
        now: Timestamp,
        keep_through: Option<Timestamp>,
    ) -> Self {
        let mut new = self.clone();
        for (second, series) in &mut new.0 {
            if series.next.map(|it| it.1) > keep_through {
                let moved = Series { next: series.replanned(rule, *second, now), ..*series };
                *series = series.reopened(rule, *second, now).unwrap_or(moved);
            }
        }
        new
    }

    /// Consumes the occurrences that fire up to `through`, and returns their original times.
    pub fn consume(&mut self, rule: &MovingRule<'_>, through: Timestamp) -> Vec<Timestamp> {
        let mut originals = Vec::new();
        for (&second, series) in &mut self.0 {
            let Some((first, _)) = series.next.filter(|it| it.1 <= through) else { continue };
            let mut days = Vec::new();
            for day in rule.days_after(first - 1, second) {
                let at = rule.landing(day, second);
                let is_inside = day == first || !rule.is_after_end(day, second);
                if day > first && at > through {
                    series.next = is_inside.then_some((day, at));
                    series.passed =
                        series.passed.max(rule.last_past_day(through, second).min(day - 1));
                    break;
                }
                series.passed = series.passed.max(day);
                days.push(day);
                if is_inside {
                    series.consumed = day;
                    originals.push(rule.original(day, second));
                }
            }
            // The last run belongs to the first occurrence on or after its day.
            let ahead = days.pop().filter(|last| rule.original(*last, second) > through);
            series.shared_after = ahead.filter(|_| rule.moves_ahead()).and_then(|last| {
                let at = rule.landing(last, second);
                days.into_iter().find(|day| rule.original(*day, second) >= at)
            });
        }
        originals
    }

    /// The fire times from the next one on, if no calendar changes.
    pub fn fire_times(&self, rule: &MovingRule<'_>) -> impl Iterator<Item = Timestamp> {
        let mut rest = self.clone();
        std::iter::from_fn(move || {
            let at = rest.next()?;
            rest.consume(rule, at);
            Some(at)
        })
    }

    /// S127: a resume or an edit records all fire times up to `now` as skipped, with their number.
    pub fn s127_skip_is_counted(
        &mut self,
        rule: &MovingRule<'_>,
        now: Timestamp,
        also_missed: u32,
    ) -> Verdict {
        let due = self.fire_times(rule).take_while(|at| *at <= now);
        let due = Vec::from_iter(due.take(1 + FIRES_COUNTED_MAX as usize));
        let count = due.len().saturating_sub(1);
        hold!("S127", count == also_missed as usize, "{also_missed} of {count} skips are recorded");
        for at in due.into_iter().chain([now]) {
            self.consume(rule, at);
        }
        Ok(())
    }

    /// S127: a command stores exactly these occurrences and times as the next ones.
    pub fn s127_position_matches(
        &self,
        rule: &MovingRule<'_>,
        claim: &Position,
        next: Option<Timestamp>,
    ) -> Verdict {
        let found = claim.0.iter().map(|lane| {
            let next = rule.days_after(lane.done.into(), lane.second).next().zip(lane.at);
            (lane.second, next, next.and(lane.shared_after).map(i64::from))
        });
        let own =
            self.0.iter().map(|(second, it)| (*second, it.next, it.next.and(it.shared_after)));
        let is_right = found.eq(own);
        hold!("S127", is_right && next == self.next(), "{next:?} and {claim:?} are not {self:?}");
        Ok(())
    }
}
