//! The one border between wire and domain: messages of `dtask/v1` on one side, requests, views
//! and refusals of `dtask_core` on the other. gRPC, HTTP and the command line all cross here, so
//! that they cannot drift apart. Nothing is decided here.

pub mod behind;
mod conditions;
pub mod edit;
pub mod exec;
pub mod fault;
pub mod fields;
#[cfg(not(madsim))]
pub mod http;
pub mod json;
pub mod limits;
mod reason;
pub mod spec;
mod steps;
pub mod trace;
pub mod views;
pub mod when;
pub mod why;

pub use behind::{REMEDY, behind};
pub use fault::Fault;
pub use reason::Reason;
pub use why::why;
