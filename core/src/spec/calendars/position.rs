//! Which occurrences a schedule has consumed, if its calendars can move them (P20.3).
//!
//! The time of such an occurrence changes when a calendar is edited, so a next fire time does not
//! show which have run. Its *nominal day* does not change: the day that the cron expression names,
//! or the first of the month with `business_day`. The occurrences of one time of day never overtake
//! each other, so one number for each time of day records the consumed ones.
//!
//! With `previous`, the last run before a closure consumes all occurrences in it, but only the
//! first owns it. `shared_after` is that day. The others return if their days are reopened.
//! It also marks the days that only a future start has consumed.
//!
//! Commands, snapshots and history hold positions, so the encoding is frozen. The public fields of
//! a `Lane` are those stored numbers. The rest of this folder uses the typed methods.

use alloc::vec::Vec;

use super::day::{DAY_SECONDS, NominalDay, TimeOfDay};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::time::Timestamp;

/// A bit of a lane's encoded time of day: [`Lane::shared_after`] follows.
const SHARED: u32 = 1 << 31;
/// The value of [`Lane::done`] that means that nothing is consumed. `lanes` never produces it, but
/// a decoded position may have it.
const NOTHING_DONE: i32 = i32::MIN;

/// The lanes of a schedule, by time of day. Empty unless its calendars move fire times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position(pub Vec<Lane>);

/// A schedule's progress through the occurrences of one time of day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lane {
    /// The local time of day, in seconds after midnight.
    pub second: u32,
    /// Every occurrence with a nominal day up to this one is consumed. Day 0 is 1970-01-01.
    pub done: i32,
    /// When the first other occurrence is planned. `None` if there is none. The leader corrects
    /// this time when a calendar changes.
    pub at: Option<Timestamp>,
    /// The consumed occurrences after this nominal day have had no run of their own. Level 4.
    pub shared_after: Option<i32>,
}

impl Lane {
    /// A lane without shared occurrences.
    pub(super) const fn new(time: TimeOfDay, consumed: NominalDay, at: Option<Timestamp>) -> Self {
        Self { second: time.0, done: consumed.to_stored(), at, shared_after: None }
    }

    pub(super) const fn time(&self) -> TimeOfDay {
        TimeOfDay(self.second)
    }

    /// All occurrences through this nominal day are consumed. `None` if none is.
    pub(super) fn consumed(&self) -> Option<NominalDay> {
        (self.done != NOTHING_DONE).then(|| NominalDay::from_stored(self.done))
    }

    pub(super) fn has_consumed(&self, day: NominalDay) -> bool {
        self.consumed().is_some_and(|last| day <= last)
    }

    /// The occurrence that had the run which all later consumed ones have only shared.
    pub(super) fn run_owner(&self) -> Option<NominalDay> {
        self.shared_after.map(NominalDay::from_stored)
    }

    pub(super) fn with_run_owner(self, owner: Option<NominalDay>) -> Self {
        Self { shared_after: owner.map(NominalDay::to_stored), ..self }
    }
}

impl Position {
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The earliest planned time.
    pub fn next(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|lane| lane.at).min()
    }

    pub(super) fn lane(&self, time: TimeOfDay) -> Option<&Lane> {
        self.0.iter().find(|lane| lane.time() == time)
    }

    pub fn needs_level_4(&self) -> bool {
        self.0.iter().any(|lane| lane.shared_after.is_some())
    }

    pub(crate) const fn bytes(&self) -> usize {
        2 + 21 * self.0.len()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_list(&self.0, |out, lane| {
            out.put_u32(lane.second | lane.shared_after.map_or(0, |_| SHARED));
            out.put_i32(lane.done);
            out.put_option(lane.at, Vec::put_time);
            if let Some(day) = lane.shared_after {
                out.put_i32(day);
            }
        });
    }

    /// Appends the position as the last field of a command, unless it is empty.
    pub(crate) fn put_trailing(&self, out: &mut Vec<u8>) {
        if !self.is_empty() {
            self.put(out);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let lanes = from.list(limits::MOVED_TIMES_MAX, |from| {
            let (second, done, at) = (from.u32()?, from.i32()?, from.option(Cursor::time)?);
            let shared_after = (second & SHARED != 0).then(|| from.i32()).transpose()?;
            Ok(Lane { second: second & !SHARED, done, at, shared_after })
        });
        Some(Self(lanes?)).filter(Self::is_valid).ok_or(DecodeError::Range("a position"))
    }

    pub(crate) fn read_trailing(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        match from.trailing(Self::read)? {
            Some(position) if position.is_empty() => Err(DecodeError::Trailing),
            position => Ok(position.unwrap_or_default()),
        }
    }

    /// Whether the position can be encoded and decoded. Check one that comes from history.
    pub fn is_valid(&self) -> bool {
        self.0.len() <= limits::MOVED_TIMES_MAX
            && self.0.iter().all(|lane| i64::from(lane.second) < DAY_SECONDS)
    }
}
