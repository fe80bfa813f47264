//! Thin shells around the machines of `dtask-core`: they wait, perform effects, and answer.
//!
//! `host` drives a scheduler node: its turns, its inbox, its peers. `calls` is what callers may do, and
//! `grpc` is a door to it, for which `api` crosses between wire and domain; `room`
//! bounds who comes in. `log_store` and `history` are the disks behind a node. `dtask-process` makes processes
//! of all that. `client` and `bench` call a cluster. What
//! must also run under madsim names no process, no SQL and no socket of its own.

pub mod address;
pub mod api;
#[cfg(not(madsim))]
pub mod bench;
pub mod calls;
pub mod cause;
pub mod client;
pub mod clock;
pub mod door;
#[cfg(not(madsim))]
pub mod files;
pub mod grpc;
pub mod history;
pub mod host;
pub mod log_store;
pub mod net;
pub mod percent;
#[cfg(not(madsim))]
pub mod platform;
pub mod ports;
#[cfg(not(madsim))]
pub mod room;
#[cfg(not(madsim))]
pub mod this_thread;
