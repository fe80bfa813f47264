//! The fault matrix. Each case runs a workload on real processes, injects a process, network, disk,
//! clock or database fault, and checks the outcome. docs/internals/fault-injection.md explains how
//! to add one.

mod database;
mod machine;
mod network;
mod processes;
mod proxies;
mod testbed;

use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use anyhow::Result;

pub use self::testbed::{CaseMetrics, CaseSetup, Prepared, Testbed, Topology};

/// One fault-injection scenario of the matrix.
#[derive(Clone, Copy, Debug)]
pub struct FaultCase {
    pub name: &'static str,
    pub description: &'static str,
    /// The case is part of `--short`.
    pub short: bool,
    pub plan: CaseSetup,
    /// The longest allowed pause between two handler starts, in seconds.
    pub gap_max: u64,
    /// Injects the fault and heals it again.
    pub inject: fn(&mut Testbed) -> Result<()>,
}

/// The result of running one case.
#[derive(Clone, Debug)]
pub enum CaseResult {
    Passed(CaseMetrics),
    Failed(String),
    /// This machine does not allow the fault.
    Skipped(String),
}

pub fn cases() -> Vec<FaultCase> {
    let parts = [processes::CASES, network::CASES, proxies::CASES, machine::CASES, database::CASES];
    parts.iter().flat_map(|cases| cases.iter().copied()).collect()
}

/// Runs one case, and stops all its processes even if it panics.
pub fn run(case: &FaultCase) -> (CaseResult, Duration) {
    let begin = Instant::now();
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| attempt(case)));
    let verdict = match result {
        Ok(Ok(verdict)) => verdict,
        Ok(Err(error)) => CaseResult::Failed(format!("{error:#}")),
        Err(_) => CaseResult::Failed("the test panicked".to_owned()),
    };
    (verdict, begin.elapsed())
}

fn attempt(case: &FaultCase) -> Result<CaseResult> {
    let mut field = match Testbed::prepare(&case.plan)? {
        Prepared::Ready(field) => field,
        Prepared::Refused(reason) => return Ok(CaseResult::Skipped(reason)),
    };
    let result = field.begin().and_then(|()| (case.inject)(&mut field));
    let result = result.and_then(|()| field.finish(Duration::from_secs(case.gap_max)));
    match result {
        Ok(figures) => Ok(CaseResult::Passed(figures)),
        Err(error) => Ok(CaseResult::Failed(format!("{error:#}{}", field.keep()))),
    }
}
