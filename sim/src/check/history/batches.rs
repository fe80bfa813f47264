//! S18: however the backlog is cut into batches, history gets the same rows, and each batch stays
//! within its size.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::state::outbox::{AuditRow, HistoryBatch};
use dtask_core::state::{AuditAction, State};

use crate::check::{Verdict, hold};

/// More rows than any simulated backlog has.
const ALL: usize = 1 << 20;

/// The change numbers of a batch's rows.
fn numbers(batch: &HistoryBatch) -> BTreeSet<u64> {
    let HistoryBatch { tasks, runs, attempts, audit_entries, waits, journal, .. } = batch;
    let rows = tasks.iter().map(|it| it.number).chain(runs.iter().map(|it| it.number));
    let appended = audit_entries.iter().map(|it| it.number).chain(waits.iter().map(|it| it.number));
    let appended = appended.chain(journal.iter().map(|it| it.number));
    rows.chain(attempts.iter().map(|it| it.number)).chain(appended).collect()
}

/// Compares batches of at most `max` rows with a single batch.
pub fn s18_batch_size_changes_no_row(state: &State, max: usize) -> Verdict {
    let (small, large) = (resync(state, max), resync(state, ALL));
    let fits = small.iter().all(|batch| batch.tasks.len() <= max);
    let [small, large] = [small, large].map(|it| Vec::from_iter(it.iter().flat_map(numbers)));
    let is_same =
        small.len() == large.len() && BTreeSet::from_iter(&small) == large.iter().collect();
    hold!("S18", fits && is_same, "a resync by {max} rows writes {small:?}, not {large:?}");

    let Some(whole) = state.history_batch(state.stored(), ALL) else { return Ok(()) };
    let (all, mut after) = (numbers(&whole), whole.after);
    let tasks = BTreeMap::from_iter(whole.tasks.iter().map(|it| (it.view.serial, it.number)));
    while let Some(batch) = state.history_batch_until(after, whole.through, max) {
        hold!("S18", batch.through > after, "a batch after change {after} is empty");
        let mut expected = BTreeSet::from_iter(all.range(after + 1..=batch.through).copied());
        let fits = expected.len() <= max;
        // A run or an attempt never arrives before the row of its task.
        let owners = batch.runs.iter().map(|it| it.incarnation);
        let owners = owners.chain(batch.attempts.iter().map(|it| it.incarnation));
        expected.extend(owners.filter_map(|it| tasks.get(&it)).filter(|it| **it > batch.through));
        // Nor does an erasure arrive before the task's hooks and notifications (P17.17).
        for AuditRow { entry, .. } in &batch.audit_entries {
            let prefix = format!("{}~", entry.target);
            let copies = whole.tasks.iter().filter(|it| {
                entry.action == AuditAction::Erase
                    && it.number > batch.through
                    && (it.view.id.starts_with(&prefix) || it.view.name.starts_with(&prefix))
            });
            expected.extend(copies.map(|it| it.number));
        }
        let found = numbers(&batch);
        hold!("S18", fits && found == expected, "a batch of {max} has {found:?}, not {expected:?}");
        after = batch.through;
    }
    hold!("S18", after == whole.through, "batches end at {after}, not at {}", whole.through);

    // A cluster without history counts the same finished runs and attempts in its metrics.
    let counts = state.history_counts(whole.after, (whole.through - whole.after) as usize);
    let [found, expected] = [&counts, &whole].map(|batch| {
        let runs = batch.runs.iter().filter(|it| it.view.status.is_terminal());
        let attempts = batch.attempts.iter();
        let attempts =
            attempts.filter_map(|it| Some((it.number, it.incarnation, it.run, it.view.outcome?)));
        (Vec::from_iter(runs), Vec::from_iter(attempts))
    });
    let is_same = found == expected && found.0.len() == counts.runs.len();
    hold!("S18", is_same, "the metrics count {counts:?}, not {expected:?}");
    Ok(())
}

/// The batches that fill a new database.
fn resync(state: &State, max: usize) -> Vec<HistoryBatch> {
    let (mut batches, mut slot) = (Vec::new(), Some(0));
    while let Some(from) = slot {
        let batch;
        (batch, slot) = state.history_resync(state.gap_after(0), from, max);
        batches.push(batch);
    }
    batches
}
