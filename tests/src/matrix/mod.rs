//! The fault matrix. Each case runs a workload on real processes, injects a process, network, disk,
//! clock or database fault, and checks the outcome. docs/internals/fault-injection.md explains how
//! to add one.

mod database;
mod field;
mod machine;
mod network;
mod processes;
mod wires;

use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use anyhow::Result;

pub use self::field::{Field, Figures, Ground, Plan, Prepared};

/// One fault-injection scenario of the matrix.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub name: &'static str,
    pub says: &'static str,
    /// The case is part of `--short`.
    pub short: bool,
    pub plan: Plan,
    /// The longest allowed pause between two handler starts, in seconds.
    pub gap_max: u64,
    /// Injects the fault and heals it again.
    pub strike: fn(&mut Field) -> Result<()>,
}

/// The result of running one case.
#[derive(Clone, Debug)]
pub enum Verdict {
    Passed(Figures),
    Failed(String),
    /// This machine does not allow the fault.
    Skipped(String),
}

pub fn cases() -> Vec<Case> {
    let parts = [processes::CASES, network::CASES, wires::CASES, machine::CASES, database::CASES];
    parts.iter().flat_map(|cases| cases.iter().copied()).collect()
}

/// Runs one case, and stops all its processes even if it panics.
pub fn run(case: &Case) -> (Verdict, Duration) {
    let begin = Instant::now();
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| attempt(case)));
    let verdict = match result {
        Ok(Ok(verdict)) => verdict,
        Ok(Err(error)) => Verdict::Failed(format!("{error:#}")),
        Err(_) => Verdict::Failed("the test panicked".to_owned()),
    };
    (verdict, begin.elapsed())
}

fn attempt(case: &Case) -> Result<Verdict> {
    let mut field = match Field::prepare(&case.plan)? {
        Prepared::Ready(field) => field,
        Prepared::Refused(reason) => return Ok(Verdict::Skipped(reason)),
    };
    let result = field.begin().and_then(|()| (case.strike)(&mut field));
    let result = result.and_then(|()| field.finish(Duration::from_secs(case.gap_max)));
    match result {
        Ok(figures) => Ok(Verdict::Passed(figures)),
        Err(error) => Ok(Verdict::Failed(format!("{error:#}{}", field.keep()))),
    }
}
