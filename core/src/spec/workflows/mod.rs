//! The definitions of workflows, and the outcomes that steps and upstream tasks pass on.

pub mod steps;
pub mod upstream;
