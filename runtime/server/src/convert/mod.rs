//! Converts between the API's protobuf messages and the requests, views and rejections of
//! `dtask_core`. gRPC, HTTP and the CLI all use these functions, so they cannot drift apart.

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
