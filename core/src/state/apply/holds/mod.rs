//! Flow control for due runs: pauses, queue limits, concurrency keys and debounce.

mod debounce;
mod follow;
mod limit;
mod pause;
