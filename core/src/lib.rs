#![no_std]
#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node uses the codecs"))]
//! The deterministic, sans-IO state machines of DTask: [`node`], [`worker`] and [`client`].
//!
//! A node validates task definitions (`spec`), plans commands (`leader`), replicates them with Raft
//! (`consensus`, `log`) and applies them (`state`). Nothing here reads a clock, draws entropy,
//! opens a file or starts a thread. The host does all of that.

extern crate alloc;

#[cfg(feature = "node")]
pub mod api;
#[cfg(feature = "node")]
mod cause;
#[cfg(feature = "node")]
mod change_list;
pub mod client;
#[cfg(feature = "node")]
pub mod consensus;
pub mod cursor;
#[cfg(feature = "node")]
pub mod effect;
pub mod fair_queue;
pub mod frame;
pub mod grant;
pub mod id;
#[cfg(feature = "node")]
pub mod invariant;
#[cfg(feature = "node")]
pub mod leader;
pub mod limits;
#[cfg(feature = "node")]
pub mod log;
pub mod machine;
pub mod member;
pub mod namespace;
#[cfg(feature = "node")]
pub mod node;
pub mod rng;
pub mod seeded_bugs;
pub mod spec;
#[cfg(feature = "node")]
pub mod state;
pub mod stored_text;
pub mod tail;
pub mod time;
pub mod wire;
pub mod worker;
