//! Durable functions: journals, children and compensations (P19).

mod children;
mod ending;
mod failed_compensations;
mod fit;
mod journal;
mod read;
mod retry;
mod started;

pub use self::read::TroubledJournal;
pub use self::retry::{CopyError, CopyTarget, JournalCopy, Repeat, RepeatedWork};
