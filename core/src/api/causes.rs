//! The failed attempts of one queue and type, by their error group. Each group is judged alone, so
//! that a routine error neither hides a new one nor is reported because of it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::failures::{ATTEMPTS_MIN, BUCKETS, RATIO, STREAK, bucket};
use crate::time::Timestamp;

/// The groups that are counted separately, at about 400 bytes each. The least recent of them is
/// merged into the group [`VARIED`] to make room for a new one.
const CAUSES_MAX: usize = 16;
/// The group of errors that are too varied to be counted separately.
const VARIED: u64 = 0;

#[derive(Debug, Default)]
pub(super) struct Causes {
    /// The least recent first.
    groups: Vec<Cause>,
    /// The successes of the type so far.
    successes: u64,
    /// The group of the latest results, and how many of them in a row it has.
    streak: (u64, u64),
}

#[derive(Debug, Default)]
struct Cause {
    group: u64,
    error: Box<str>,
    /// Each bucket's number and failures, at the index `number % BUCKETS`.
    buckets: [(i64, u64); BUCKETS],
    /// The first failure and the number of failures, since the group last recovered.
    since: Timestamp,
    count: u64,
    /// [`Causes::successes`] at the latest failure.
    successes: u64,
    /// The bucket in which a failure last found the group frequent enough to report.
    frequent_in: Option<i64>,
}

/// One group of failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CauseView<'a> {
    /// The queue, with its namespace.
    pub queue: &'a str,
    pub kind: &'a str,
    /// The error group, or 0 for errors that are too varied to form groups.
    pub group: u64,
    /// The first line of the latest error.
    pub error: &'a str,
    pub since: Timestamp,
    /// The failed attempts since then.
    pub count: u64,
    /// True if the group has been frequent within the last hour, and false if it has recovered
    /// since. `None` if it has not been frequent.
    pub is_trouble: Option<bool>,
}

impl Causes {
    pub(super) const fn succeed(&mut self) {
        (self.successes, self.streak) = (self.successes + 1, (VARIED, 0));
    }

    /// Counts a failure. `succeeded` is the number of the type's successes in the last hour.
    pub(super) fn fail(&mut self, (group, error): (u64, Box<str>), at: Timestamp, succeeded: u64) {
        self.streak = (group, if self.streak.0 == group { self.streak.1 + 1 } else { 1 });
        if self.groups.len() >= CAUSES_MAX && self.groups.iter().all(|it| it.group != group) {
            let is_spare = |it: &Cause| it.group != VARIED && !it.is_frequent(at);
            let spare = self.groups.iter().position(is_spare);
            // If all are frequent, the new error is the one that is not counted separately.
            let Some(old) = spare.map(|place| self.groups.remove(place)) else {
                return self.count((VARIED, error), at, succeeded);
            };
            if old.failures(at) > 0 {
                self.count((VARIED, old.error), at, succeeded);
            }
        }
        self.count((group, error), at, succeeded);
    }

    fn count(&mut self, (group, error): (u64, Box<str>), at: Timestamp, succeeded: u64) {
        let known = self.groups.iter().position(|it| it.group == group);
        let known = known.map(|place| self.groups.remove(place));
        let known =
            known.filter(|it| it.failures(at) > 0 && !self.has_recovered(it, at, succeeded));
        let mut cause = known.unwrap_or(Cause { group, since: at, ..Cause::default() });
        let held = &mut cause.buckets[bucket(at).rem_euclid(BUCKETS as i64) as usize];
        *held = (bucket(at), if held.0 == bucket(at) { held.1 + 1 } else { 1 });
        (cause.error, cause.count, cause.successes) = (error, cause.count + 1, self.successes);
        let failures = cause.failures(at);
        let has_streak = self.streak.0 == group && self.streak.1 >= STREAK;
        if failures >= ATTEMPTS_MIN && (failures * RATIO >= failures + succeeded || has_streak) {
            cause.frequent_in = Some(bucket(at));
        }
        self.groups.push(cause);
    }

    /// Whether the successes since a frequent group's latest failure would, at its earlier rate, have
    /// included all its failures again, or [`STREAK`] of them.
    fn has_recovered(&self, cause: &Cause, now: Timestamp, succeeded: u64) -> bool {
        let (failures, later) = (cause.failures(now), self.successes - cause.successes);
        let earlier = failures + succeeded.saturating_sub(later);
        cause.is_frequent(now) && later * failures >= failures.min(STREAK) * earlier
    }

    pub(super) fn has_recent(&self, now: Timestamp) -> bool {
        self.groups.iter().any(|it| it.failures(now) > 0)
    }

    pub(super) fn views<'a>(
        &'a self,
        (queue, kind): (&'a str, &'a str),
        now: Timestamp,
        succeeded: u64,
    ) -> impl Iterator<Item = CauseView<'a>> {
        self.groups.iter().map(move |it| {
            let is_trouble = it.is_frequent(now).then(|| !self.has_recovered(it, now, succeeded));
            let Cause { group, since, count, ref error, .. } = *it;
            CauseView { queue, kind, group, error, since, count, is_trouble }
        })
    }
}

impl Cause {
    /// The failures in the last hour.
    fn failures(&self, now: Timestamp) -> u64 {
        let recent = self.buckets.iter().filter(|(it, _)| bucket(now) - it < BUCKETS as i64);
        recent.map(|(_, count)| count).sum()
    }

    fn is_frequent(&self, now: Timestamp) -> bool {
        self.frequent_in.is_some_and(|it| bucket(now) - it < BUCKETS as i64)
    }
}
