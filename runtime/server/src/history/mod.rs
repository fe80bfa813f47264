//! The history database: a queryable projection of the replicated state (P9.1). Accepted tasks keep
//! running without it.
//!
//! [`writer`] is the trait that each backend implements, and [`thread`] drives it with retries, off
//! the node's event loop. The backends are [`sqlite`] (embedded) and [`postgres`] (shared). Both
//! use the columns in `tables`, the SQL in `queries` and the decoding in `rows`, and serve reads
//! through [`HistoryRead`](crate::ports::HistoryRead).

#[cfg(not(madsim))]
mod changes;
#[cfg(not(madsim))]
mod claim;
#[cfg(not(madsim))]
mod conditions;
#[cfg(not(madsim))]
mod default_sweep;
#[cfg(not(madsim))]
mod keywords;
#[cfg(not(madsim))]
mod losses;
#[cfg(not(madsim))]
pub mod migrations;
#[cfg(not(madsim))]
mod more;
pub mod none;
#[cfg(not(madsim))]
mod overviews;
#[cfg(not(madsim))]
pub mod postgres;
#[cfg(not(madsim))]
mod queries;
#[cfg(not(madsim))]
mod reader;
#[cfg(not(madsim))]
mod rejected;
#[cfg(not(madsim))]
pub mod restore_source;
mod retention;
#[cfg(not(madsim))]
mod rows;
#[cfg(not(madsim))]
mod spans;
#[cfg(not(madsim))]
mod sql;
#[cfg(not(madsim))]
pub mod sqlite;
#[cfg(not(madsim))]
mod stats;
#[cfg(not(madsim))]
mod sweep;
#[cfg(not(madsim))]
mod tables;
pub mod thread;
pub mod writer;

#[cfg(not(madsim))]
pub use postgres::{PostgresReader, PostgresUrl, PostgresWriter};
#[cfg(not(madsim))]
pub use sqlite::{SqliteReader, SqliteWriter};
pub use thread::HistoryHandle;
pub use writer::{CursorPosition, DefaultSweep, HistoryWriter, WriteError};
