//! The one border between wire and domain: messages of `dtask/v1` on one side, requests, views
//! and refusals of `dtask_core` on the other. gRPC, HTTP and the command line all cross here, so
//! that they cannot drift apart. Nothing is decided here.

pub mod behind;
mod conditions;
pub mod edit;
pub mod limits;
#[cfg(all(test, not(madsim)))]
mod payload_tests;
mod rejection;
pub mod spec;
mod steps;
pub mod trace;
pub mod views;
pub mod why;

pub use behind::{REMEDY, behind};
pub use rejection::rejected;
pub use why::why;
