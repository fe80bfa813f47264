//! The checkers for the invariants in `docs/internals/invariants.md`. They observe from outside:
//! the messages that leave a state machine, its disk, and the committed log.

pub mod business_days;
pub mod calendar;
pub mod calls;
pub mod chain;
pub mod clients;
pub mod codecs;
pub mod counted;
pub mod denials;
pub mod durable;
pub mod duties;
pub mod effects;
pub mod fairness;
pub mod finality;
pub mod floor;
pub mod gaps;
pub mod history;
pub mod intents;
pub mod leader;
mod leases;
pub mod ledger;
pub mod levels;
pub mod members;
pub mod node;
pub mod occurrences;
pub mod offers;
pub mod planner;
pub mod queued;
pub mod relay;
pub mod replies;
pub mod reports;
pub mod restore;
pub mod times;
pub mod timetable;
pub mod visibility;
pub mod wire;
pub mod worker;

use std::fmt;
use std::sync::OnceLock;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's id, such as `S4` or `L1`, or `PANIC`.
    pub id: &'static str,
    pub detail: String,
}

impl Violation {
    pub fn new(id: &'static str, detail: impl Into<String>) -> Self {
        Self { id, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.id, self.detail)
    }
}

/// The result of a check.
pub type Verdict = Result<(), Violation>;

/// The invariants and files whose checks this process skips.
static LEFT_OUT: OnceLock<Vec<String>> = OnceLock::new();

/// Disables checks by invariant id or by the end of their file's path, to find out whether another
/// checker also catches a bug. Only the first call has an effect.
pub fn leave_out(checks: Vec<String>) {
    LEFT_OUT.get_or_init(|| checks);
}

pub(crate) fn is_left_out(id: &str, file: &str) -> bool {
    LEFT_OUT.get().into_iter().flatten().any(|check| check == id || file.ends_with(check))
}

/// Fails with `id` and the formatted detail unless the condition holds.
macro_rules! hold {
    ($id:expr, $condition:expr, $($detail:tt)+) => {
        if !$condition && !$crate::check::is_left_out($id, file!()) {
            return Err($crate::check::Violation::new($id, format!($($detail)+)));
        }
    };
}
pub(crate) use hold;
