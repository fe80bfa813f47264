//! Bulk actions: `ActOnTasks` cancels, retries, deletes, erases, pauses or resumes the tasks that a
//! filter or a list of ids selects. A dry run previews the action, and changes nothing.
//!
//! The operation table calls `Api::act_on_tasks`. The deletion of a single task calls
//! `Api::dismiss_missing_compensation`. Filters are evaluated by `search`.
//!
//! | Module | Job |
//! |---|---|
//! | `start` | Chooses the node that does the request, and names it for the audit log. |
//! | `run` | `BulkRun` pages through the selection, to preview or to apply. |
//! | `selection`, `seen` | Parse the selection, and decide which tasks are left alone. |
//! | `pages`, `cursor` | Read one page, and keep the position between requests. |
//! | `act`, `one`, `archived` | Change a page, one task, or many finished tasks at once. |
//! | `dependents`, `erase` | The order of a cancel, and the steps of an erase. |
//! | `response` | Counts and names tasks in the response. |
//!
//! # Invariants
//!
//! - An action is not atomic. Each task gets a mutation of its own, and a request starts no new
//!   page after 20 s. The page token contains the whole position, so any node can continue.
//! - A request is safe to repeat. The idempotency key for a task's cancel or retry contains its
//!   incarnation, so a later task with the same id is not mistaken for it.
//! - A preview and the real action select by the same rules, in `BulkRun::select_page`.
//! - The client decides on what the preview showed. With that preview's `as_of` and `seen`, the
//!   action skips tasks that were created or edited since.
//! - A cancel starts none of its own tasks, because it cancels a waiting task before its upstream
//!   task. That holds across pages only from feature level 4.
//! - A cancel, delete or erase changes a schedule only if the request has its id, or the filter
//!   `recurring` or `failing`.
//! - An empty selection is refused, unless the request sets `all`.
//!
//! # Example
//!
//! An operator retries the 1,200 failed tasks of a queue.
//!
//! 1. The dry run reads two pages, and returns `count` 1,200 with `as_of` and `seen`.
//! 2. Someone else retries one of the tasks, and it fails again.
//! 3. The client sends the request with `as_of` and `seen`. A follower normally forwards all of it
//!    to the leader, which reads pages of 500 tasks and changes each page before it reads the next.
//! 4. The task from step 2 has changed after `as_of`, so the response has `done` 1,199 and `left`
//!    1. Had the time run out first, it would have a `next_page_token`.

mod act;
mod archived;
mod cursor;
mod dependents;
mod erase;
pub(super) mod fuzzing;
mod one;
mod pages;
mod response;
mod run;
mod seen;
mod selection;
mod start;

pub use start::REQUEST_ID_OF_BULK_MAX;
