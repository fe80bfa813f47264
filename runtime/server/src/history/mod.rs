//! The history database: the projection of what the cluster has agreed on, for people to query
//! (P9.1). A cluster that runs decides nothing by it.
//!
//! [`writer`] is the trait that each kind of database implements; [`thread`] performs a node's
//! effects on one, with retries, away from the node's loop. [`sqlite`] is the embedded database,
//! [`postgres`] the one that several machines share. Reads are the host's
//! [`HistoryRead`](crate::ports::HistoryRead): `tables`, `queries` and `rows` say once for both
//! what is written, what is asked and what a row means.

#[cfg(not(madsim))]
mod changes;
#[cfg(not(madsim))]
mod claim;
#[cfg(not(madsim))]
mod conditions;
#[cfg(not(madsim))]
mod default_sweep;
#[cfg(not(madsim))]
mod hours;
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
pub mod survivor;
#[cfg(not(madsim))]
mod sweep;
#[cfg(not(madsim))]
mod tables;
pub mod thread;
#[cfg(not(madsim))]
mod words;
pub mod writer;

#[cfg(not(madsim))]
pub use postgres::{PostgresReader, PostgresUrl, PostgresWriter};
#[cfg(not(madsim))]
pub use sqlite::{SqliteReader, SqliteWriter};
pub use thread::HistoryHandle;
pub use writer::{Cursor, DefaultSweep, WriteError, Writer};
