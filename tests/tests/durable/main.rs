//! Tests of durable functions on real processes.
#![cfg(not(madsim))]

mod api;
mod operating;
mod scripts;
