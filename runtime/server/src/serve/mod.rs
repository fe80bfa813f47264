//! `dtask serve`: runs one scheduler node as a process, including joining a cluster. Also has the
//! offline backup and restore operations.
//!
//! This module only does I/O. Decisions about tasks are made in `dtask_core`.

#[cfg(not(madsim))]
mod auth;
#[cfg(not(madsim))]
pub mod backup;
#[cfg(not(madsim))]
mod cgroup;
#[cfg(not(madsim))]
pub mod config;
#[cfg(not(madsim))]
mod error;
#[cfg(not(madsim))]
pub(crate) mod expiry;
#[cfg(not(madsim))]
mod history;
#[cfg(not(madsim))]
mod join;
pub mod lifecycle;
#[cfg(not(madsim))]
mod listen;
#[cfg(not(madsim))]
pub mod manual_clock;
#[cfg(not(madsim))]
pub(crate) mod memory;
#[cfg(not(madsim))]
mod monitor;
#[cfg(not(madsim))]
pub mod node;
#[cfg(not(madsim))]
pub(crate) mod probe;
#[cfg(not(madsim))]
mod replace;
#[cfg(not(madsim))]
pub mod restore;
#[cfg(not(madsim))]
pub mod restore_report;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(not(madsim))]
mod upgrade;

#[cfg(not(madsim))]
pub use crate::storage::has_log as is_known;
#[cfg(not(madsim))]
pub use config::{HistoryChoice, Listen, ServeConfig};
#[cfg(not(madsim))]
pub use error::ServeError;
#[cfg(not(madsim))]
pub use join::LostDirectory;
#[cfg(not(madsim))]
pub use node::run;
