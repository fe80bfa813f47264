#![no_std]
#![forbid(unsafe_code)]
//! Explains past runs ([`why`]), predicts future ones ([`forecast`]) and applies a recorded log
//! again ([`replay`]).
//!
//! Like `dtask-core`, this crate is deterministic and performs no I/O. It contains no scheduling
//! rules of its own, and calls the leader and the state machine instead.

extern crate alloc;

pub mod forecast;
pub mod replay;
pub mod why;
