//! Business calendars, which close days or windows for the schedules that name them
//! (docs/guides/calendars.md). The leader decides when a schedule fires. This module reads and
//! writes the cluster's calendars, and predicts their effect with the leader's code from `core`.
//!
//! - `command` is `dtask calendar`, and `import` converts files for `dtask calendar import`.
//! - `calls` has the requests to the cluster. `apply`, `export`, `forecast` and shell completion
//!   use them. A command that prints a schedule's fire times gets its calendars from [`of_task`].
//! - `options` has `--calendar` and its related options, for `submit`, `task update` and
//!   `cron next`.
//! - `effects` and `edits` predict what a change of a calendar or of a schedule does, for `apply`
//!   and `task update`.
//!
//! The file format is in `files::calendar`, because one file can hold both tasks and calendars.
//! `config_as_code` and `forecast` each apply such files in their own `calendars` module.
//! `show::calendars` has the wording for calendars in the description of a schedule.
//!
//! # Example
//!
//! ```sh
//! dtask calendar import bank holidays.ics > bank.yaml
//! dtask apply -f bank.yaml
//! dtask submit --cron '0 9 25 * *' --calendar bank --on-closed previous -- ./payroll.sh
//! ```
//!
//! `import` writes the file without a cluster. `apply` calls [`fetch`] to compare it with the
//! stored calendar, and then [`put`] with the revision that it read. `submit` copies
//! [`CalendarOptions`] into the task, and calls [`of_task`] to print when it first fires.

mod calls;
mod command;
mod edits;
mod effects;
mod import;
mod options;

pub(crate) use calls::{delete, fetch, insert, list, names_of, of_task, put};
pub(crate) use command::CalendarCommand;
pub(crate) use edits::predict_edit;
pub(crate) use effects::moved_runs;
pub(crate) use import::import_bytes;
pub(crate) use options::CalendarOptions;
