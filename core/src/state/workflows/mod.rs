//! Workflows and dependencies between tasks (P18).

mod read;
mod steps;
mod upstreams;
