//! The data of durable functions that workers and nodes share: journal entries, the names and
//! fingerprints of calls, and the tasks that a function creates.
//!
//! `state/durable/mod.rs` explains the feature.

pub mod child;
mod error;
mod fingerprint;
mod journal;
mod names;
mod started;

pub use self::error::JournalError;
pub use self::fingerprint::{Fingerprint, StepInput};
pub use self::journal::{
    Committed, EntryKind, EntryState, Identity, JournalChanges, JournalEntry, JournalWrite,
    JournalWritten, Suspension, WriteResult, check_payload, child_failure, entry_bytes,
};
pub use self::names::{
    check_full_name, check_name, escape_name, event_of, is_below, retry_timer, step_of_timer,
};
pub use self::started::{KeptKey, StartedStep};
