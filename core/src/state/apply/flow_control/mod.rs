//! Flow control for due runs: pauses, queue limits, concurrency keys and debounce.

mod debounce;
mod keys;
mod limit;
mod pause;
