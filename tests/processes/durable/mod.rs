//! Tests of durable functions on real processes.

mod api;
mod children;
mod http;
mod inputs;
mod lost_replies;
mod operating;
mod retries;
mod retry_refusals;
pub(crate) mod script_cluster;
mod scripts;
mod steps;
mod tokens;
