//! Lists fire times with their local time, and annotates those that a daylight saving transition
//! moves, repeats or skips. This is used for display only.

use alloc::format;
use alloc::string::{String, ToString as _};
use core::ops::Deref;

use jiff::tz::{AmbiguousOffset, TimeZone};

use super::{Calendar, civil_moment, seconds};
use crate::time::Timestamp;

/// The most zone transitions that are examined between two fire times: about 50 years.
const CHANGES_MAX: usize = 100;

/// A time as the clocks of one zone show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The date and time, such as `2026-03-29T03:00:00`.
    pub local: String,
    /// The zone's abbreviation at that time, such as `CEST`.
    pub abbreviation: String,
}

/// How a daylight saving transition affected a fire time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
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
pub struct MarkedFire {
    /// The fire time or, for a skipped one, the time of the transition.
    pub at: Timestamp,
    /// For a skipped time, the nonexistent local time without an abbreviation.
    pub reading: Reading,
    /// `None` unless a transition affects this fire time.
    pub mark: Option<Mark>,
    /// For a moved fire time, the local time that the expression matched.
    pub named: Option<String>,
}

impl Reading {
    pub fn of(moment: Timestamp, zone: &TimeZone) -> Self {
        match jiff::Timestamp::from_microsecond(moment.as_micros()) {
            Ok(stamp) => Self {
                local: zone.to_datetime(stamp).to_string(),
                abbreviation: zone.to_offset_info(stamp).abbreviation().into(),
            },
            Err(_) => Self { local: format!("{moment}"), abbreviation: String::new() },
        }
    }
}

/// An iterator over a calendar's fire times, including those skipped in a spring gap.
#[derive(Debug)]
pub struct Marked<C> {
    calendar: C,
    /// The latest fire time returned.
    after: Timestamp,
    /// All skipped times up to this Unix second have been returned.
    told: i64,
}

impl<C: Deref<Target = Calendar>> Marked<C> {
    /// Starts after `after`. `calendar` can be a reference or a smart pointer.
    pub fn by(calendar: C, after: Timestamp) -> Self {
        Self { calendar, after, told: second(after) }
    }
}

impl<C: Deref<Target = Calendar>> Iterator for Marked<C> {
    type Item = MarkedFire;

    fn next(&mut self) -> Option<MarkedFire> {
        let next = self.calendar.next_after(self.after);
        if let Some(swallowed) = self.calendar.swallowed(self.told, next) {
            self.told = second(swallowed.at);
            return Some(swallowed);
        }
        let at = next?;
        (self.after, self.told) = (at, second(at));
        let (mark, named) = self.calendar.mark(self.told).unzip();
        let reading = Reading::of(at, &self.calendar.zone);
        Some(MarkedFire { at, reading, mark, named: named.flatten() })
    }
}

impl Calendar {
    /// The annotated fire times after `after`.
    pub fn marked(&self, after: Timestamp) -> Marked<&Self> {
        Marked::by(self, after)
    }

    /// Finds the first matching time that a gap skips between `instant` and the `next` fire time.
    /// An expression that follows real time skips nothing, because a gap contains no real time.
    fn swallowed(&self, mut instant: i64, next: Option<Timestamp>) -> Option<MarkedFire> {
        if self.gap_fires || self.expression.follows_real_time() {
            return None;
        }
        for _ in 0..CHANGES_MAX {
            let change = self.transition_after(instant)?;
            let at = Timestamp::from_seconds(change.at);
            if next.is_some_and(|next| at > next) {
                return None;
            }
            let before = self.offset_at(change.at - 1)?;
            if let Some(named) = self.named_in_gap(change.at, before, change.offset) {
                let reading = Reading { local: named, abbreviation: String::new() };
                return Some(MarkedFire { at, reading, mark: Some(Mark::Skipped), named: None });
            }
            instant = change.at;
        }
        None
    }

    /// Classifies the fire time at `instant`, and returns the matched local time if it was moved.
    fn mark(&self, instant: i64) -> Option<(Mark, Option<String>)> {
        let (before, now) = (self.offset_at(instant - 1)?, self.offset_at(instant)?);
        if self.gap_fires
            && let Some(named) = self.named_in_gap(instant, before, now)
        {
            return Some((Mark::Moved, Some(named)));
        }
        match self.zone.to_ambiguous_timestamp(civil_moment(instant + now)?).offset() {
            AmbiguousOffset::Fold { before, after: _ } if seconds(before) == now => {
                Some((Mark::FirstPass, None))
            }
            AmbiguousOffset::Fold { .. } => Some((Mark::SecondPass, None)),
            AmbiguousOffset::Gap { .. } | AmbiguousOffset::Unambiguous { .. } => None,
        }
    }

    /// The first matching local time in the gap, if any, that the transition at `instant` opens.
    fn named_in_gap(&self, instant: i64, before: i64, now: i64) -> Option<String> {
        let named = self.expression.next_after(instant + before - 1)?;
        (named < instant + now).then(|| civil_moment(named))?.map(|civil| civil.to_string())
    }
}

fn second(moment: Timestamp) -> i64 {
    moment.as_micros().div_euclid(1_000_000)
}
