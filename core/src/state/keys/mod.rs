//! Concurrency keys, their rates, debounce and unique keys.

mod debounce;
mod promote;
mod rate;
mod read;
mod unique;
