//! The history database: a queryable projection of the replicated state (P9.1). Accepted tasks keep
//! running without it.
//!
//! [`writer`] and [`read`] are the traits that each backend implements. The backends are [`sqlite`]
//! (embedded) and [`postgres`] (shared). Both use the columns in `tables`, the SQL in `queries` and
//! the decoding in `rows`. A madsim build has only the traits.

#[cfg(not(madsim))]
mod access_path;
#[cfg(not(madsim))]
mod attempt_details;
#[cfg(not(madsim))]
mod audit;
#[cfg(not(madsim))]
mod calendars;
#[cfg(not(madsim))]
mod changes;
#[cfg(not(madsim))]
mod claim;
#[cfg(not(madsim))]
mod cleanup;
#[cfg(not(madsim))]
mod columns;
#[cfg(not(madsim))]
mod default_sweep;
#[cfg(not(madsim))]
mod durable;
#[cfg(not(madsim))]
mod erase;
#[cfg(not(madsim))]
mod keywords;
#[cfg(not(madsim))]
mod lookups;
#[cfg(not(madsim))]
mod losses;
#[cfg(not(madsim))]
pub mod migrations;
#[cfg(not(madsim))]
mod more;
#[cfg(not(madsim))]
mod overviews;
#[cfg(not(madsim))]
pub mod postgres;
#[cfg(not(madsim))]
mod queries;
pub mod read;
#[cfg(not(madsim))]
mod reader;
#[cfg(not(madsim))]
mod rejected;
#[cfg(not(madsim))]
pub mod restore_source;
#[cfg(not(madsim))]
mod rows;
#[cfg(not(madsim))]
mod schedule_fields;
#[cfg(not(madsim))]
mod spans;
#[cfg(not(madsim))]
mod sql;
#[cfg(not(madsim))]
pub mod sqlite;
#[cfg(not(madsim))]
mod stats;
#[cfg(not(madsim))]
mod stored_ids;
#[cfg(not(madsim))]
mod sweep;
#[cfg(not(madsim))]
mod sweep_backend;
#[cfg(not(madsim))]
mod tables;
#[cfg(not(madsim))]
mod task_options;
#[cfg(not(madsim))]
mod timeline;
#[cfg(not(madsim))]
mod waits;
pub mod writer;

#[cfg(not(madsim))]
pub use postgres::{PostgresReader, PostgresUrl, PostgresWriter};
#[cfg(not(madsim))]
pub use sqlite::{SqliteReader, SqliteWriter};
pub use writer::{Cleanup, CursorPosition, DefaultSweep, HistoryWriter, WriteError};
