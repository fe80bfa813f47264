//! Flow control for due runs: pauses, queue limits, concurrency keys, debounce and unique keys.

mod debounce;
mod key_rate;
mod keys;
mod limit;
mod pause;
mod unique;
