//! Slow tests on real processes, of features that seldom change.
//! `DTASK_LONG=1 cargo xtask test real` runs them.

mod addresses;
mod history_lost;
mod output;
mod overload;
mod scale;
mod soak;
mod week;
