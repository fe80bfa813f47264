//! The rarely used options of a schedule, such as its end time, excluded dates and jitter.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::calendars::CalendarRule;
use super::excluded_date::ExcludedDate;
use crate::time::Timestamp;

/// The optional settings of a schedule. The default has none of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleDetails {
    /// A cron schedule does not fire before this time. An interval keeps its start in its rule.
    pub starts_at: Option<Timestamp>,
    /// The schedule does not fire after this time.
    pub ends_at: Option<Timestamp>,
    /// Dates on which a cron schedule does not fire. Sorted and unique.
    pub except: Vec<ExcludedDate>,
    /// The schedule ends after this many scheduled runs, not counting those skipped on arrival.
    pub max_runs: Option<u32>,
    /// The task is paused after this many consecutive failed runs.
    pub pause_after_failures: Option<u32>,
    /// The maximum random delay of a run after its fire time.
    pub jitter_ms: u64,
    /// The interval is counted from the end of the previous run.
    pub from_finish: bool,
    /// The calendars of a cron schedule. Level 3.
    pub calendar: Option<Box<CalendarRule>>,
}

impl ScheduleDetails {
    /// Whether both give the same fire times for the same rule.
    pub fn same_fire_times(&self, other: &Self) -> bool {
        let clock = |it: &Self| (it.starts_at, it.ends_at, it.from_finish);
        clock(self) == clock(other)
            && self.except == other.except
            && self.calendar == other.calendar
    }
}
