//! Tests on real processes that need other programs, such as PostgreSQL, a browser or curl, or
//! network namespaces. `cargo xtask test real` runs them.

mod access;
mod browser;
mod clients;
mod history_postgres;
mod monitoring;
mod network;
mod operating;
mod postgres;
