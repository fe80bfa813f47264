//! Bulk operations: cancel, retry, delete, erase, pause or resume many tasks with one command. The
//! node selects and changes the tasks. This module previews the selection, asks for confirmation
//! and reports progress. `operation` sends the requests, and `report` writes the text.
//!
//! - Each such subcommand of `dtask task` has [`BulkArgs`], which tells one task from many and runs
//!   the operation. For a single schedule, `task` calls [`confirm`] and [`undo`] itself.
//! - `dtask queue purge` builds its own request, and calls [`run`] with its [`ConfirmArgs`].
//!
//! # Example
//!
//! `dtask task retry --status failed --queue mail` first asks the node how many tasks match, and
//! prints that preview. With `--dry-run`, it stops there. Otherwise you confirm, or pass `--yes`,
//! and it sends one request for each page of tasks. It fails if a task refuses the retry or if
//! tasks may have been missed.

mod operation;
mod report;

pub(crate) use operation::{BulkArgs, ConfirmArgs, confirm, run};
pub(crate) use report::undo;
