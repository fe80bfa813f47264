//! Lists fire times with their local time, and annotates those that a daylight saving transition
//! moves, repeats or skips. This is used for display only.

use alloc::format;
use alloc::string::{String, ToString as _};
use core::ops::Deref;

use jiff::tz::{AmbiguousOffset, TimeZone};

use super::{CronSchedule, civil_datetime, seconds};
use crate::time::Timestamp;

/// The most zone transitions that are examined between two fire times: about 50 years.
const TRANSITIONS_MAX: usize = 100;

/// A time as the clocks of one zone show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalTime {
    /// The date and time, such as `2026-03-29T03:00:00`.
    pub local: String,
    /// The zone's abbreviation at that time, such as `CEST`.
    pub abbreviation: String,
}

/// How a daylight saving transition affected a fire time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DstEffect {
    /// The time falls in the spring gap, and fires at the end of the gap.
    Moved,
    /// The time occurs twice in the autumn fold, and this is the first occurrence.
    FirstPass,
    /// This is the second occurrence in the autumn fold.
    SecondPass,
    /// The time falls in the spring gap, and does not fire.
    Skipped,
}

/// A fire time, or a time that was skipped in a gap, with its daylight saving annotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnnotatedFire {
    /// The fire time or, for a skipped one, the time of the transition.
    pub at: Timestamp,
    /// For a skipped time, the nonexistent local time without an abbreviation.
    pub reading: LocalTime,
    /// `None` unless a transition affects this fire time.
    pub mark: Option<DstEffect>,
    /// For a moved fire time, the local time that the expression matched.
    pub named: Option<String>,
}

impl LocalTime {
    pub fn of(time: Timestamp, zone: &TimeZone) -> Self {
        match jiff::Timestamp::from_microsecond(time.as_micros()) {
            Ok(stamp) => Self {
                local: zone.to_datetime(stamp).to_string(),
                abbreviation: zone.to_offset_info(stamp).abbreviation().into(),
            },
            Err(_) => Self { local: format!("{time}"), abbreviation: String::new() },
        }
    }
}

/// An iterator over a cron schedule's fire times, including those skipped in a spring gap.
#[derive(Debug)]
pub struct AnnotatedFires<C> {
    calendar: C,
    /// The latest fire time returned.
    after: Timestamp,
    /// All skipped times up to this Unix second have been returned.
    reported_until: i64,
}

impl<C: Deref<Target = CronSchedule>> AnnotatedFires<C> {
    /// Starts after `after`. `calendar` can be a reference or a smart pointer.
    pub fn new(calendar: C, after: Timestamp) -> Self {
        Self { calendar, after, reported_until: second(after) }
    }
}

impl<C: Deref<Target = CronSchedule>> Iterator for AnnotatedFires<C> {
    type Item = AnnotatedFire;

    fn next(&mut self) -> Option<AnnotatedFire> {
        let next = self.calendar.next_after(self.after);
        if let Some(skipped) = self.calendar.first_skipped(self.reported_until, next) {
            self.reported_until = second(skipped.at);
            return Some(skipped);
        }
        let at = next?;
        (self.after, self.reported_until) = (at, second(at));
        let (mark, named) = self.calendar.mark(self.reported_until).unzip();
        let reading = LocalTime::of(at, &self.calendar.zone);
        Some(AnnotatedFire { at, reading, mark, named: named.flatten() })
    }
}

impl CronSchedule {
    pub fn annotated(&self, after: Timestamp) -> AnnotatedFires<&Self> {
        AnnotatedFires::new(self, after)
    }

    /// Finds the first matching time that a gap skips between `instant` and the `next` fire time.
    /// An expression that follows real time skips nothing, because a gap contains no real time.
    fn first_skipped(&self, mut instant: i64, next: Option<Timestamp>) -> Option<AnnotatedFire> {
        if self.gap_fires || self.expression.follows_real_time() {
            return None;
        }
        for _ in 0..TRANSITIONS_MAX {
            let change = self.transition_after(instant)?;
            let at = Timestamp::from_seconds(change.at);
            if next.is_some_and(|next| at > next) {
                return None;
            }
            let before = self.offset_at(change.at - 1)?;
            if let Some(named) = self.named_in_gap(change.at, before, change.offset) {
                let reading = LocalTime { local: named, abbreviation: String::new() };
                return Some(AnnotatedFire {
                    at,
                    reading,
                    mark: Some(DstEffect::Skipped),
                    named: None,
                });
            }
            instant = change.at;
        }
        None
    }

    /// Classifies the fire time at `instant`, and returns the matched local time if it was moved.
    fn mark(&self, instant: i64) -> Option<(DstEffect, Option<String>)> {
        let (before, now) = (self.offset_at(instant - 1)?, self.offset_at(instant)?);
        if self.gap_fires
            && let Some(named) = self.named_in_gap(instant, before, now)
        {
            return Some((DstEffect::Moved, Some(named)));
        }
        match self.zone.to_ambiguous_timestamp(civil_datetime(instant + now)?).offset() {
            AmbiguousOffset::Fold { before, after: _ } if seconds(before) == now => {
                Some((DstEffect::FirstPass, None))
            }
            AmbiguousOffset::Fold { .. } => Some((DstEffect::SecondPass, None)),
            AmbiguousOffset::Gap { .. } | AmbiguousOffset::Unambiguous { .. } => None,
        }
    }

    /// The first matching local time in the gap, if any, that the transition at `instant` opens.
    fn named_in_gap(&self, instant: i64, before: i64, now: i64) -> Option<String> {
        let named = self.expression.next_after(instant + before - 1)?;
        (named < instant + now).then(|| civil_datetime(named))?.map(|civil| civil.to_string())
    }
}

fn second(time: Timestamp) -> i64 {
    time.as_micros().div_euclid(1_000_000)
}
