//! Business calendars in the API: the operations on them, and their effect on the schedules that
//! other operations describe.
//!
//! Calendars are replicated state, and the leader decides when a schedule fires. This module only
//! predicts those times, with the same `CalendarFires` of `dtask_core`.
//!
//! | Entry point | Caller | Module |
//! |---|---|---|
//! | List, get, put and delete | The operation table | `operations` |
//! | [`revision_mismatch`] | The HTTP API | `operations` |
//! | `Api::with_next_open` | Reads and lists of tasks | `schedules` |
//! | `Api::calendars_for`, [`CalendarsNow`] | Overviews and backfills | `schedules` |
//! | `Api::calendars` | The explanation of a run | `schedules` |
//! | `Api::cron_with_calendars`, [`ShownFires`] | `ExplainCron`, the list of fire times | `fires` |
//!
//! # Invariants
//!
//! - A task without calendars costs no additional request to the node.
//! - A stored schedule is predicted from the replicated time, by which the leader plans, and not
//!   from this node's clock.
//! - A schedule has no predicted fire times while one of its calendars or its time zone is unknown,
//!   because it does not fire then.
//! - The operations check each calendar's name against the caller's scope. `Api::calendars` does
//!   not, so its caller must check the names that a request supplies.
//! - Only a caller that can read a calendar's whole namespace gets the ids of the schedules that
//!   use it. Other callers get their number.
//!
//! # Example
//!
//! A schedule fires daily at 09:00, and skips the days that its calendar closes: Saturday and
//! Sunday. A client reads the task while its next fire time is on Saturday.
//!
//! 1. `with_next_open` sees that the task names a calendar, and reads the calendars from this node.
//!    A list keeps them for the further tasks of its page.
//! 2. `CalendarsNow::upcoming` resumes the fire times at the schedule's stored position.
//! 3. Saturday is closed, so the response has Monday at 09:00 as `next_open_at`.

mod fires;
mod operations;
mod schedules;

pub(super) use fires::ShownFires;
pub(crate) use operations::revision_mismatch;
pub(super) use schedules::{CalendarsNow, has_calendars};
