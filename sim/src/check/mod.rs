//! The checkers: each invariant is one function with one id, judged from outside, by what the
//! World saw leave a machine, what its disk holds and what the log says. docs/internals/invariants.md lists
//! them.

pub mod age;
pub mod answers;
pub mod calendar;
pub mod chain;
pub mod counted;
pub mod durable;
pub mod effects;
pub mod fence;
pub mod gaps;
pub mod heritage;
pub mod history;
pub mod ledger;
pub mod levels;
pub mod members;
pub mod offers;
pub mod promises;
pub mod settled;
pub mod standing;
pub mod times;
pub mod timetable;
pub mod told;
pub mod wire;

use std::fmt;
use std::sync::OnceLock;

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which: `S4`, `L1`, … or `PANIC`.
    pub id: &'static str,
    /// What was seen, with the numbers.
    pub detail: String,
}

impl Violation {
    /// A violation of `id`.
    pub fn new(id: &'static str, detail: impl Into<String>) -> Self {
        Self { id, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.id, self.detail)
    }
}

/// What a checker says.
pub type Verdict = Result<(), Violation>;

/// Invariants and files whose checks this process does without.
static LEFT_OUT: OnceLock<Vec<String>> = OnceLock::new();

/// Lets checks pass, by their ids or the ends of their files' paths: to learn whether any other one
/// sees a bug. The first call counts.
pub fn leave_out(checks: Vec<String>) {
    LEFT_OUT.get_or_init(|| checks);
}

pub(crate) fn is_left_out(id: &str, file: &str) -> bool {
    LEFT_OUT.get().into_iter().flatten().any(|check| check == id || file.ends_with(check))
}

/// Fails with `id` and the formatted detail unless the condition holds.
macro_rules! hold {
    ($id:literal, $condition:expr, $($detail:tt)+) => {
        if !$condition && !$crate::check::is_left_out($id, file!()) {
            return Err($crate::check::Violation::new($id, format!($($detail)+)));
        }
    };
}
pub(crate) use hold;
