//! The results and errors of a replay.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use dtask_core::log::RecoverError;
use dtask_core::spec::calendars;
use dtask_core::state::State;
use dtask_core::time::Timestamp;

/// The most differences in fire times that a report lists. It counts all of them.
pub const FIRES_LISTED_MAX: u64 = 100;

/// A place in the log, as a user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    Index(u64),
    /// A replicated time, which is the leader's clock.
    Time(Timestamp),
}

impl Point {
    /// Whether the entry at `position` comes before this point, at it, or after it.
    pub(super) fn locate(self, position: Position) -> core::cmp::Ordering {
        match self {
            Self::Index(index) => position.index.cmp(&index),
            Self::Time(at) => position.at.cmp(&at),
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "entry {index}"),
            Self::Time(at) => write!(f, "{at}"),
        }
    }
}

/// The index and time of the last entry that a state has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub at: Timestamp,
}

impl Position {
    pub const fn of(state: &State) -> Self {
        Self { index: state.applied_index(), at: state.at() }
    }

    /// A new cluster's first entries are written by Raft and have no time.
    pub fn time(self) -> Option<Timestamp> {
        Some(self.at).filter(|at| at.as_micros() != 0)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {}", self.index)?;
        self.time().map_or(Ok(()), |at| write!(f, " ({at})"))
    }
}

/// Consecutive states that replay has reproduced. The entries between two ranges are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The snapshot that the range starts from. Without one, index 0 and the first time in the log.
    pub first: Position,
    pub last: Position,
}

/// A leader's decision about a due fire time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FireDecision {
    /// The reason why the fire time gets no run, if it gets none.
    pub skip: Option<&'static str>,
    /// The number of later fire times that are skipped with it.
    pub also_missed: u32,
    pub next: Option<Timestamp>,
    /// The occurrences that are consumed afterwards, if calendars move the fire times.
    pub position: calendars::Position,
    /// The time from which calendars have moved the run.
    pub moved_from: Option<Timestamp>,
}

impl fmt::Display for FireDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.skip, self.also_missed) {
            (None, _) => f.write_str("run")?,
            (Some(reason), 0) => write!(f, "skip ({reason})")?,
            (Some(reason), more) => write!(f, "skip ({reason}) with {more} more")?,
        }
        self.moved_from.map_or(Ok(()), |from| write!(f, ", moved from {from}"))?;
        match self.next {
            Some(next) => write!(f, ", next {next}")?,
            None => f.write_str(", no next fire time")?,
        }
        self.position.0.iter().try_for_each(|lane| {
            write!(f, ", second {} done through day {}", lane.second, lane.done)?;
            lane.shared_after.map_or(Ok(()), |day| write!(f, " (shared after day {day})"))?;
            lane.at.map_or(Ok(()), |at| write!(f, " and planned for {at}"))
        })
    }
}

/// A difference between what the cluster did and what this binary does with the same log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The entries after `since` produce another state than the snapshot at `index` has.
    Digest { since: u64, index: u64, recorded: u128, replayed: u128 },
    /// The replayed state at `index` fails `State::check_consistency`.
    Inconsistent { index: u64, violation: String },
    /// This binary decides otherwise about a fire time. `recomputed` is `None` if it does not know
    /// the schedule's time zone, or if one of its calendars is missing.
    Fire {
        index: u64,
        task: Box<str>,
        fire_time: Timestamp,
        recorded: FireDecision,
        recomputed: Option<FireDecision>,
    },
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest { since, index, recorded, replayed } => write!(
                f,
                "entries {} to {index} produce digest {replayed:032x}, but the snapshot has \
                 {recorded:032x}",
                since + 1
            ),
            Self::Inconsistent { index, violation } => {
                write!(f, "the state at entry {index} is inconsistent: {violation}")
            }
            Self::Fire { index, task, fire_time, recorded, recomputed } => {
                write!(f, "entry {index}, task {task}, fire time {fire_time}: ")?;
                write!(f, "the log has \"{recorded}\", but this version ")?;
                match recomputed {
                    Some(it) if it.next == Some(*fire_time) && it.skip.is_none() => {
                        f.write_str("does not move it")
                    }
                    Some(decision) => write!(f, "decides \"{decision}\""),
                    None => f.write_str("does not know the time zone or a calendar"),
                }
            }
        }
    }
}

/// What a replay has covered, compared and found so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub ranges: Vec<Range>,
    /// The number of entries that were applied.
    pub entries: u64,
    /// The applied entries whose result was compared with a later snapshot.
    pub entries_compared: u64,
    pub digests_compared: u64,
    pub digests_different: u64,
    pub consistency_checks: u64,
    pub consistency_failures: u64,
    pub fires_compared: u64,
    pub fires_different: u64,
    /// Committed entries after the last range that follow a gap, with no snapshot to continue from.
    pub unreachable: u64,
    /// Entries at the end of the log that the node had not recorded as committed.
    pub uncommitted: u64,
    /// All differences in the state, and the first [`FIRES_LISTED_MAX`] in fire times.
    pub findings: Vec<Finding>,
}

/// The reason why a replay cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// An error of [`super::LogFiles`].
    #[error("{0}")]
    Io(String),
    #[error(
        "{file} is damaged{}: {reason}",
        offset.map(|offset| format!(" at byte {offset}")).unwrap_or_default()
    )]
    Damaged { file: String, offset: Option<u64>, reason: String },
    /// The data needs another release, which the message names.
    #[error("{0}")]
    Unsupported(String),
    #[error("{one} and {other} belong to different logs")]
    MixedLogs { one: String, other: String },
    #[error(
        "there is nothing to replay: no snapshot, and no log that starts at a committed entry 1"
    )]
    NoStart,
    /// `before` and `after` are the nearest states that can be reproduced.
    #[error("{point} is outside the kept log, {}", describe_bounds(*before, *after))]
    OutOfRange { point: Point, before: Option<Position>, after: Option<Position> },
    #[error("the log does not record the cluster's members at entry {0}")]
    NoMembers(u64),
}

fn describe_bounds(before: Option<Position>, after: Option<Position>) -> String {
    match (before, after) {
        (Some(before), Some(after)) => format!("which has a gap between {before} and {after}"),
        (Some(before), None) => format!("which ends at {before}"),
        (None, Some(after)) => format!("which starts at {after}"),
        (None, None) => "which is empty".to_string(),
    }
}

impl From<RecoverError> for ReplayError {
    fn from(error: RecoverError) -> Self {
        match error {
            RecoverError::Corrupt { file, at, what } => {
                Self::Damaged { file, offset: Some(at), reason: what.into() }
            }
            RecoverError::Version { .. } => Self::Unsupported(error.to_string()),
            RecoverError::OtherNode { .. }
            | RecoverError::OtherGroup { .. }
            | RecoverError::Missing { .. } => Self::Io(error.to_string()),
        }
    }
}
