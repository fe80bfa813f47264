//! Durable functions: journals, children and compensations (P19).

mod child_outcomes;
mod children;
mod ending;
mod entries;
mod events;
mod failed_compensations;
mod fit;
mod history;
mod read;
mod retry;
mod reuse;
mod started;
mod waits;
mod writes;

pub(super) use self::child_outcomes::run_finished;
pub(super) use self::children::is_orphan;
pub(super) use self::ending::{advance_ending, begin_ending, edit_ending, end_compensation};
pub(super) use self::entries::settle_entry;
pub(super) use self::events::send_event;
pub(super) use self::failed_compensations::{
    erase_compensations, record_compensation, review_compensation,
};
pub(super) use self::history::{append_change, at_own_level, journal_change};
pub use self::read::TroubledJournal;
pub(super) use self::read::{is_aborting, wait_for_entry, wait_for_retry};
pub use self::retry::{CopyError, CopyTarget, JournalCopy, Repeat, RepeatedWork};
pub(super) use self::reuse::copy_journal;
pub(super) use self::started::report_started;
pub(super) use self::waits::{RetriedAttempt, end_due_waits, record_suspension, release_suspended};
pub(super) use self::writes::write_journal;
