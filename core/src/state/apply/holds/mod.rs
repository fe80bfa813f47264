//! What keeps a due run from starting: pauses, limits, and others of its key.

mod debounce;
mod follow;
mod limit;
mod pause;
