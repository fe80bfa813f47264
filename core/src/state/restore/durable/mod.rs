//! Keeps durable runs from repeating their steps unnoticed after a restore.
//!
//! A run gets the journal that it has in the backup, which is empty if the run is newer. History is
//! not merged into it, except for the outcomes of children and the progress of compensations
//! (`families`). A run that has made other progress since is held until an operator decides.
//!
//! `later_changes` collects the journals' newer rows. After the tasks are recreated, `relink` calls
//! `restore_journal` for each run, and then `runs` decides what becomes of it.
//!
//! For example, the backup has the step `reserve` of task `order-7`, and history also has `charge`.
//! The restored journal has only `reserve`. The open attempt is interrupted, and the task is paused
//! with a note that ends in "steps that would run again: charge" (`hold`).

mod families;
mod hold;
mod later_changes;
mod names;
mod runs;

pub(super) use self::families::restore_journal;
pub(super) use self::later_changes::LaterChanges;
pub(super) use self::runs::restore_durable_runs;
