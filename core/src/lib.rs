#![no_std]
#![forbid(unsafe_code)]
//! The pure machines of DTask: raft handling, scheduling and dispatch as event processing.
//!
//! Five questions in five directories: what users **ask** ([`spec`]), what nodes have **agreed**
//! ([`state`]), how they **come to agree** ([`consensus`]), what only a **leader** does
//! (`leader`), what is **local** ([`node`], [`worker`], [`client`]). Nothing here reads a clock,
//! draws entropy, opens a file or starts a thread; hosts pass all of it in.

extern crate alloc;

pub mod ask;
pub mod client;
pub mod consensus;
pub mod cursor;
pub mod effect;
pub mod frame;
pub mod id;
pub mod leader;
pub mod limits;
pub mod log;
pub mod machine;
pub mod member;
pub mod namespace;
pub mod node;
pub mod pass;
pub mod rng;
pub mod seeded_bugs;
pub mod spec;
pub mod state;
pub mod stored_text;
pub mod tail;
pub mod time;
pub mod wire;
pub mod worker;
