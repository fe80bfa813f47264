//! Client, worker and test kit for the DTask distributed task scheduler.
//!
#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod client;
mod context;
mod environment;
mod error;
mod line;
mod schedule;
mod task;
pub mod testing;
#[cfg(test)]
mod tests;
mod worker;

pub use client::{Client, Submitted};
pub use context::Context;
pub use error::{Error, Failure};
pub use task::{Call, Task};
pub use tokio_util::sync::CancellationToken;
pub use worker::Worker;
