//! Client, worker and test kit for the DTask distributed task scheduler.
//!
#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod accepted;
mod call;
mod client;
mod context;
mod environment;
mod error;
mod flow;
mod info;
mod items;
mod json;
pub mod middleware;
mod new_task;
pub mod options;
mod outcome;
mod runtime;
mod schedule;
mod submit_stream;
mod target;
mod task;
#[cfg(feature = "opentelemetry")]
mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(all(test, feature = "testing"))]
mod tests;
mod time;
mod worker;
mod workflow;

pub use accepted::Accepted;
pub use call::Call;
pub use client::{
    Action, BulkResult, Change, Client, ClientBuilder, Event, Filter, FinishedCounts, Limits,
    Queue, QueueCounts, Submitted, WorkerInfo,
};
pub use context::Context;
pub use error::{Error, ErrorKind, Failure, InvalidField};
pub use flow::{AnyInput, Child, Flow, Race, StepContext, StepOptions};
pub use info::{PauseInfo, Progress, RunInfo, Status, StepInfo, TaskInfo, WaitInfo};
pub use items::Items;
pub use outcome::Outcome;
pub use task::{DurableTask, Task};
pub use tokio_util::sync::CancellationToken;
pub use worker::Worker;
pub use workflow::Workflow;
