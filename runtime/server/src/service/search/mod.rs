//! Lists, counts and searches tasks, and searches stored attempts by time and type.
//!
//! The operation table calls `Api::tasks` for `ListTasks`, and bulk actions read their pages with
//! `Api::page_of_matches`. The lists of executions and of error groups use the exports below.
//!
//! | Module | Job |
//! |---|---|
//! | `criteria`, `matches` | The filters without an index, such as error and payload. |
//! | `list` | Chooses the source of a page, and overlays stored rows with live ones. |
//! | `scan` | Lists from memory alone. |
//! | `prefix` | Lists by a prefix of the id or name. |
//! | `upcoming` | Lists schedules by their next fire time. |
//! | `unstored` | Adds the live tasks that the history database lacks. |
//! | `count` | Counts by status, in SQL if it can, and otherwise page by page. |
//! | `attempts` | Narrows a query for attempts to a time range or a task type. |
//!
//! # Invariants
//!
//! - Memory is newer than the history database (P8.7). A stored row is replaced by its live
//!   version, and is dropped if that no longer matches, because the client may act on the list.
//! - A list works without the database. It then has only live tasks, and is marked `partial` if a
//!   finished task could match.
//! - The caller's scope restricts the filter before any task is read.
//! - The filters of `criteria` never reach SQL, so they mean the same in memory and in both
//!   databases.
//! - The work for a page is limited: a scan stops after 1 s, and a search after 2 s. A page can
//!   therefore be short or empty, and only an empty page token ends a list.
//! - A page token has a fingerprint of the filters, and is refused with other filters. Time ranges
//!   are left out of it, because a relative time differs on each page.
//!
//! # Example
//!
//! A client asks for 50 tasks of the queue `mail` whose error contains `timeout`.
//!
//! 1. `Criteria::take` removes the error from the request, and adds every status but `succeeded`.
//! 2. `page_of_tasks` reads 50 such tasks of the queue from the database, and overlays them.
//! 3. `matching` reads the latest attempt of each, and finds the text in 3 of them.
//! 4. The search continues with pages that are 4 times as large, up to the largest page size. If it
//!    has not found 50 tasks after 2 s, it returns those that it has, with `stopped` and a page
//!    token.

mod attempts;
mod count;
mod criteria;
pub(super) mod fuzzing;
mod list;
mod matches;
mod prefix;
mod scan;
mod unstored;
mod upcoming;

pub(super) use attempts::{OpenedRange, SearchResult, in_range, search_attempts};
