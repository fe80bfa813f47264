//! Tests on real processes with SQLite. They need only Rust, a C compiler and a shell, and no root.
//!
//! They run side by side, so each has its own ports and directories. A variant that needs more, such
//! as PostgreSQL, goes into a submodule named `services` behind the feature of that name. The
//! slowest tests go into a submodule named `slow` in the same way.

mod allowed_urls;
mod apply;
mod backup;
mod calendars;
mod daily;
mod deleted_ids;
mod durable;
mod erasing;
mod explain;
mod failover;
mod history;
mod incident;
mod kill;
mod members;
mod operating;
mod private_files;
mod public_api;
mod releases;
mod request;
mod results;
mod secrets;
mod service;
mod settings;
mod signals;
mod sso;
mod threats;
mod tour;
mod watchdog;
mod wrong_input;
