//! History in a PostgreSQL database, which all nodes reach; only the leader writes.
//!
//! A URL has the same meaning as for libpq (decision 42). `connector` picks a server, `transport`
//! and `login` start a session on it, and `relay` hands the session to sqlx.
//!
//! The emulation of libpq is frozen: fix its faults, but add no parameter or login method.

mod certificate;
mod columns;
mod connection;
mod connector;
mod copy;
mod encoding;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod login;
mod migrate;
mod new_rows;
mod parameters;
mod pool;
mod process;
mod reader;
mod relay;
mod settings;
mod statements;
mod stats;
mod syntax;
mod tls;
mod transaction;
mod transport;
mod url;
mod verifier;
mod writer;

pub use files::Environment;
pub use process::{StorageUsage, inspect_process, inspect_storage};
pub use reader::{ExplainQuery, PostgresBackend, PostgresReader};
pub use url::redact;
pub use url::{PostgresUrl, UrlError};
pub use writer::PostgresWriter;

/// The type whose sweep traits give the SQL dialect.
pub(crate) type Dialect = connection::PgSession;
