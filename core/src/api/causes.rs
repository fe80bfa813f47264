//! The failed attempts of one queue and type, by their error group. Each group is judged alone, so
//! that a routine error neither hides a new one nor is reported because of it.
//!
//! A group's *episode* is the latest stretch of results in which it exceeds 1 in [`RATIO`]. It is
//! found with a cumulative sum (CUSUM), which failures raise and successes lower. Unlike a share of
//! the last hour, that sum does not depend on how many tasks succeeded before a bad deploy.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::thresholds::{ATTEMPTS_MIN, RATIO, STREAK, WINDOW};
use crate::time::Timestamp;

/// The groups that are counted separately, at about 300 bytes each.
const CAUSES_MAX: usize = 16;
/// The group that counts all errors that are not frequent on their own.
const VARIED: u64 = 0;
/// What a failure adds to the sum, from which each success takes 1.
const WEIGHT: u64 = RATIO - 1;
/// A sum of 30 failures is a surge. An error with a share of 3% practically never reaches it.
const SURGE: u64 = 30 * WEIGHT;
/// An episode with this many failed runs is reported however short it is, because they need repair.
const BURST: u64 = 100;
/// Surges that follow each other within this time are one trouble.
const RELAPSE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Causes {
    /// The least recent first.
    episodes: Vec<Episode>,
    /// The successes of the type so far.
    successes: u64,
    /// The group of the latest results, and how many of them in a row it has.
    streak: (u64, u64),
}

/// A failed attempt or run, with the figures that it is judged by.
pub(super) struct Failure<'a> {
    pub(super) group: u64,
    pub(super) error: &'a str,
    pub(super) at: Timestamp,
    /// No retry follows.
    pub(super) is_final: bool,
    /// The type's successes in the last hour.
    pub(super) succeeded: u64,
    /// The setting `trouble_after`.
    pub(super) delay: Duration,
}

#[derive(Debug, Default)]
struct Episode {
    group: u64,
    error: Box<str>,
    first: Position,
    last: Position,
    count: u64,
    failed_runs: u64,
    /// The cumulative sum at the last failure.
    sum: u64,
    /// A second sum, which ends a frequent episode. It starts full, and falls only below half the
    /// share, so that an error near the threshold does not begin and end repeatedly.
    reserve: u64,
    is_frequent: bool,
    has_surged: bool,
    /// When the group was last surging, in this episode or an earlier one.
    surged_at: Option<Timestamp>,
    /// The failed runs of earlier surges, if this episode follows them within [`RELAPSE`].
    earlier_runs: Option<u64>,
    /// For [`VARIED`], the failures of groups that have since become frequent on their own.
    explained: u64,
    /// A burst is not over before this time.
    held_until: Timestamp,
}

/// The time of a failure, and [`Causes::successes`] at that time.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    at: Timestamp,
    successes: u64,
}

/// The latest episode of one group of failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CauseView<'a> {
    /// The queue, with its namespace.
    pub queue: &'a str,
    pub kind: &'a str,
    /// The error group, or 0 for errors that are frequent only together.
    pub group: u64,
    /// The first line of the latest error.
    pub error: &'a str,
    pub since: Timestamp,
    /// The failed attempts since then.
    pub count: u64,
    /// True if the group is frequent, and false if that is over. `None` if it has not been
    /// frequent.
    pub is_trouble: Option<bool>,
    /// The failures are too many to be chance, whatever happened before them.
    pub has_surged: bool,
}

impl Causes {
    pub(super) const fn succeed(&mut self) {
        (self.successes, self.streak) = (self.successes + 1, (VARIED, 0));
    }

    pub(super) fn fail(&mut self, failure: &Failure<'_>) {
        let (group, now) = (failure.group, self.position(failure.at));
        self.streak = (group, if self.streak.0 == group { self.streak.1 + 1 } else { 1 });
        let mut own = self.take(group, failure);
        let was_frequent = own.is_frequent;
        own.add(failure, now);
        own.is_frequent |= self.streak.1.min(own.count) >= STREAK;
        if !own.is_frequent {
            let mut varied = self.take(VARIED, failure);
            varied.add(failure, now);
            self.episodes.push(varied);
        } else if !was_frequent {
            // Varied errors are no further trouble if most of them now have their own.
            let mut varied = self.take(VARIED, failure);
            varied.explained += own.count;
            self.episodes.extend((varied.count > 2 * varied.explained).then_some(varied));
        }
        self.episodes.push(own);
        if self.episodes.iter().filter(|it| it.group != VARIED).count() > CAUSES_MAX {
            let ranked = self.episodes.iter().enumerate().filter(|(_, it)| it.group != VARIED);
            let least = ranked.min_by_key(|(_, it)| {
                (!it.is_over(now, failure.delay)).then_some((it.is_frequent, it.count))
            });
            self.episodes.remove(least.map_or(0, |(index, _)| index));
        }
    }

    /// Removes a group's episode, or starts a new one if that is over.
    fn take(&mut self, group: u64, failure: &Failure<'_>) -> Episode {
        let now = self.position(failure.at);
        let new = Episode { group, first: now, last: now, ..Episode::default() };
        match self.episodes.extract_if(.., |it| it.group == group).next() {
            Some(known) if !known.is_over(now, failure.delay) => known,
            Some(old) if old.surged_at.is_some_and(|at| now.at.since(at) < RELAPSE) => Episode {
                surged_at: old.surged_at,
                earlier_runs: Some(old.runs_of_surges()),
                ..new
            },
            Some(_) | None => new,
        }
    }

    const fn position(&self, at: Timestamp) -> Position {
        Position { at, successes: self.successes }
    }

    pub(super) fn has_recent(&self, now: Timestamp) -> bool {
        self.episodes.iter().any(|it| now.since(it.last.at) < WINDOW || now < it.held_until)
    }

    pub(super) fn views<'a>(
        &'a self,
        (queue, kind): (&'a str, &'a str),
        now: Timestamp,
        delay: Duration,
    ) -> impl Iterator<Item = CauseView<'a>> {
        self.episodes.iter().map(move |it| {
            // The leader times the whole delay. This part makes it notice a failure between two
            // of its observations.
            let is_trouble = it.is_frequent.then(|| !it.is_over(self.position(now), delay / 3));
            let Episode { group, first, count, has_surged, ref error, .. } = *it;
            CauseView { queue, kind, group, error, since: first.at, count, is_trouble, has_surged }
        })
    }
}

impl Episode {
    fn add(&mut self, failure: &Failure<'_>, now: Position) {
        let later = now.successes - self.last.successes;
        self.sum = self.sum.saturating_sub(later) + WEIGHT;
        self.reserve = match self.is_frequent {
            true => SURGE.min(self.reserve.saturating_sub(later) + 2 * WEIGHT),
            false => SURGE,
        };
        (self.error, self.last, self.count) = (failure.error.into(), now, self.count + 1);
        self.has_surged |= self.sum >= SURGE;
        self.is_frequent |= self.has_surged
            || self.count >= ATTEMPTS_MIN && self.count * WEIGHT >= failure.succeeded;
        self.failed_runs += u64::from(failure.is_final);
        if !self.has_surged || self.reserve < SURGE {
            return;
        }
        self.surged_at = Some(now.at);
        // This leaves time for a new leader to start the delay again.
        let hold = 3 * failure.delay;
        match self.earlier_runs {
            _ if self.runs_of_surges() < BURST => {}
            Some(_) => self.held_until = now.at + hold.max(RELAPSE),
            None if self.held_until == Timestamp::default() => self.held_until = now.at + hold,
            None => {}
        }
    }

    fn runs_of_surges(&self) -> u64 {
        self.earlier_runs.unwrap_or(0) + if self.has_surged { self.failed_runs } else { 0 }
    }

    /// Whether the error has become rare, or has stopped for at least `quiet`. It has stopped if
    /// the later successes would, at its rate, have included all its failures again, or [`STREAK`].
    fn is_over(&self, now: Position, quiet: Duration) -> bool {
        let (later, age) = (now.successes - self.last.successes, now.at.since(self.last.at));
        let results = self.count + self.last.successes - self.first.successes;
        let has_stopped = self.is_frequent
            && age >= quiet
            && later.saturating_mul(self.count) >= self.count.min(STREAK) * results;
        let is_rare = later > if self.is_frequent { self.reserve } else { self.sum };
        now.at >= self.held_until && (is_rare || has_stopped || age >= WINDOW)
    }
}
