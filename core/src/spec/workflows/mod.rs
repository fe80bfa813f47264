//! The definitions of workflows, and the outcomes that steps and upstream tasks pass on.
//!
//! `state/workflows/mod.rs` explains the feature.

pub mod steps;
pub mod upstream;
