//! What history shows about a durable run: why each attempt ended, and which child it waited for.
//!
//! `Suspensions::read` reads the changes to the run's journal once. From them, `causes` learns that
//! the time between two attempts was a sleep, a wait for an event or for children, or a divergence,
//! and `timeline` gets the spans of the run's ending. A wait for children names one `Child`, whose
//! own waits `subtasks` then explains.
//!
//! For example, a run sleeps for 60 s and then waits 5 minutes for the child `ship`, whose queue is
//! paused for 4 of them. The answer has a span for the sleep, and shows the pause with the prefix
//! `child ship: ` inside the wait for the child.
//!
//! The journal itself is defined in `spec::durable` and kept by `state::durable` of `dtask_core`.

mod children;
mod claims;
mod journal;

pub(super) use self::children::{Child, origin};
pub use self::claims::{JournalClaim, RaceEnd};
pub(super) use self::journal::{Suspension, Suspensions};
