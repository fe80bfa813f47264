//! API operations on durable runs: listing a journal, sending an event, and preparing a retry.
//!
//! `dtask_core` records the journal of an unfinished run, and workers replay it. The journal of a
//! finished run is read from the history database, so this module must copy it into a retry.
//!
//! | Entry point | Caller | Module |
//! |---|---|---|
//! | `Api::journal` | The operation table, for `ListJournal` | `journal` |
//! | `Api::send_event` | The operation table, for `SendEvent` | `events` |
//! | `Api::run_with_journal` | The retry of a durable task | `retry` |
//! | `Api::admit_rerun` | Every trigger and retry | `compensations` |
//!
//! `retry` reads the rows with `journal_copy`, and `repeated_work` checks what would run again.
//!
//! # Invariants
//!
//! - A missing row would repeat a step, so a retry reuses a journal only if history provably has
//!   all of it (P19.8): the database has every committed change, the journal has no gap, and the
//!   run is within its retention. A retry with `all_steps` works without the journal.
//! - A list is less strict. It returns the rows that history has, and is marked `partial`.
//! - A retry does not keep the old idempotency keys if its payload may have changed, because a
//!   receiver could then skip the work for the new input.
//! - A plain retry is refused if it may repeat an effect with a new idempotency key.
//! - A retry whose journal cannot be reused still goes to the leader, with the input from
//!   [`unusable`]. It may be the resend of a request that was applied, which only the leader knows
//!   (P8.3).
//!
//! # Example
//!
//! Run 1 of a durable task completes the step `charge`, and fails in `ship`. A client retries it.
//!
//! 1. A follower forwards the request, because a journal can be long, and only the leader reads it.
//! 2. `read_journal` waits for history, and adds the rows of run 1 to a `JournalCopy`.
//! 3. `repeated_effects` finds no compensation and no failed child, so nothing is at risk.
//! 4. `run_with_journal` returns the inputs of run 1, with a journal that has the result of
//!    `charge`.
//! 5. The mutation carries those inputs. Run 2 replays `charge`, and runs `ship` again with the
//!    idempotency key that it had in run 1.

mod compensations;
mod events;
mod journal;
mod journal_copy;
mod repeated_work;
mod retry;

pub(super) use retry::{WHILE_RUNNING, other_payload, unusable};
