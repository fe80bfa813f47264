//! Logs and counts the broken invariants of `core`, which a release binary survives.

use std::collections::BTreeMap;
use std::panic::Location;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dtask_core::invariant::{self, Handler};

/// How often each place in the code has found its invariant broken, in this process.
static COUNTS: Mutex<BTreeMap<&Location<'_>, u64>> = Mutex::new(BTreeMap::new());

/// Makes this process log and count broken invariants instead of panicking.
pub fn report_instead_of_panicking() {
    const HANDLER: Handler = report;
    invariant::set_handler(&HANDLER);
}

pub(super) fn report(place: &'static Location<'static>, assumed: &'static str) {
    let count = *counts().entry(place).and_modify(|count| *count += 1).or_insert(1);
    // Logging the 1st, 2nd, 4th and so on limits the lines of one place to 64.
    if count.is_power_of_two() {
        tracing::error!(
            %place, assumed, count,
            "an internal invariant is broken, so a task may have the wrong state; this is a bug in \
             DTask. Keep a copy of the data directory and report this line"
        );
    }
}

pub(super) fn total() -> u64 {
    counts().values().sum()
}

fn counts() -> MutexGuard<'static, BTreeMap<&'static Location<'static>, u64>> {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}
