#![no_std]
#![forbid(unsafe_code)]
//! The pure machines of DTask: raft handling, scheduling and dispatch as event processing.
//!
//! Five questions in five directories: what users **ask** ([`spec`]), what nodes have **agreed**
//! ([`state`]), how they **come to agree** ([`consensus`]), what only a **leader** does
//! (`leader`), what is **local** ([`node`], [`worker`], [`client`]). Nothing here reads a clock,
//! draws entropy, opens a file or starts a thread; hosts pass all of it in.

extern crate alloc;

#[cfg(feature = "node")]
pub mod ask;
pub mod client;
#[cfg(feature = "node")]
pub mod consensus;
pub mod cursor;
#[cfg(feature = "node")]
pub mod effect;
pub mod frame;
pub mod id;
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
pub mod pass;
pub mod rng;
pub mod spec;
#[cfg(feature = "node")]
pub mod state;
pub mod stored_text;
pub mod tail;
pub mod time;
pub mod wire;
pub mod worker;
