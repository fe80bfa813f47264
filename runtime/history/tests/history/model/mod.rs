//! Compares the rules that take effect in SQL with an in-memory model, on generated histories.
//!
//! `generator` makes a history from a seed, and `subject` stores it through the real writer. Each
//! of the other modules states the documented rules of one area in Rust, and checks the database
//! against them. `DTASK_SEED=N` repeats one seed, and `DTASK_LONG=1` runs many.

mod counts;
mod erasing;
mod generator;
mod history;
mod journals;
mod lists;
mod retention;
mod subject;
mod values;

use std::fmt::Debug;
use std::ops::Range;

pub(crate) use counts::counts_match_the_model;
pub(crate) use erasing::erasing_matches_the_model;
pub(crate) use journals::journals_match_the_model;
pub(crate) use lists::lists_match_the_model;
pub(crate) use retention::retention_matches_the_model;

/// The seeds of each test with `DTASK_LONG`.
const LONG_SEEDS: u64 = 60;
/// The most rows that a failure prints for each side.
const SHOWN_ROWS: usize = 10;

/// The seeds of a test that runs `quick` of them by default.
fn seeds(quick: u64) -> Range<u64> {
    if let Ok(seed) = std::env::var("DTASK_SEED") {
        let seed: u64 = seed.parse().expect("DTASK_SEED is a number");
        return seed..seed + 1;
    }
    0..if std::env::var_os("DTASK_LONG").is_some() { LONG_SEEDS } else { quick }
}

/// Fails with the seed and the first of `rows`, unless there are none.
#[track_caller]
fn assert_none<T: Debug>(seed: u64, fault: &str, rows: impl IntoIterator<Item = T>) {
    let shown = show(rows);
    assert!(shown.is_empty(), "DTASK_SEED={seed}: {fault}:{shown}");
}

/// Fails with the seed and the rows that differ, unless `query` has returned the model's rows.
#[track_caller]
fn assert_same<T: Debug + PartialEq>(seed: u64, query: &impl Debug, model: &[T], found: &[T]) {
    let only_in = |one: &[T], other: &[T]| show(one.iter().filter(|row| !other.contains(row)));
    assert!(
        model == found,
        "DTASK_SEED={seed}: {query:?}\nexpected {} rows, found {}\nmissing:{}\nunexpected:{}\n\
         first difference in order:{}",
        model.len(),
        found.len(),
        only_in(model, found),
        only_in(found, model),
        show(model.iter().zip(found).find(|(one, other)| one != other))
    );
}

fn show<T: Debug>(rows: impl IntoIterator<Item = T>) -> String {
    let line = |row| format!("\n  {:.600}", format!("{row:?}"));
    rows.into_iter().take(SHOWN_ROWS).map(line).collect()
}
