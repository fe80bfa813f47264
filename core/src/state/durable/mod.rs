//! Durable functions: journals, children and compensations (P19).

mod children;
mod ending;
mod failed_compensations;
mod fit;
mod journal;
mod read;
mod retry;
mod started;

pub(super) use self::children::run_finished;
pub(super) use self::ending::{advance_ending, begin_ending, edit_ending, end_compensation};
pub(super) use self::failed_compensations::record_compensation;
pub(super) use self::failed_compensations::{erase_compensations, review_compensation};
pub(super) use self::journal::{
    append_change, at_own_level, copy_journal, end_due_waits, journal_change, record_suspension,
    release_suspended, send_event, settle_entry, write_journal,
};
pub use self::read::TroubledJournal;
pub(super) use self::read::{is_aborting, is_orphan, wait_for_entry, wait_for_retry};
pub use self::retry::{CopyError, CopyTarget, JournalCopy, Repeat, RepeatedWork};
pub(super) use self::started::report_started;
