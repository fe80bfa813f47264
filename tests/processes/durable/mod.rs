//! Tests of durable functions on real processes.

mod api;
mod children;
mod http;
mod operating;
mod retries;
mod script_cluster;
mod scripts;
mod tokens;
