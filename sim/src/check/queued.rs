//! Compares the reference state's ready queues and fire times with the ledger after each entry
//! (S32, S34, S35).

use std::collections::BTreeSet;

use dtask_core::id::{RecordRef, Serial};
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{Finished, State};
use dtask_core::time::Timestamp;

use super::ledger::{Ledger, LedgerRecord, RecordKind, Touched};
use super::{Verdict, hold};

/// The runs that each entry checks in addition to those that it changed.
const RUNS_PER_ENTRY: usize = 32;

/// A round-robin cursor over the unfinished runs: the serial that was checked last.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunCursor(u64);

impl RunCursor {
    /// S32: a run is queued exactly when it is due, is not held, has no open attempt and is first
    /// for its concurrency key.
    pub fn s32_due_runs_are_queued(
        &mut self,
        state: &State,
        ledger: &Ledger,
        touched: &Touched,
    ) -> Verdict {
        let mut runs: BTreeSet<u64> = BTreeSet::new();
        for task in touched.tasks.iter().copied().chain(ledger.paused_serials()) {
            runs.extend(ledger.unfinished_runs(task));
        }
        let before = runs.len();
        runs.extend(ledger.unfinished_after(self.0).take(RUNS_PER_ENTRY));
        self.0 = if runs.len() == before { 0 } else { runs.last().copied().unwrap_or_default() };
        // More runs can be due than one entry wakes.
        let behind = state.next_wake().is_some_and(|due| due <= ledger.at());
        let mut keyed = false;
        // The checked tasks whose waiting runs need not be queued. Checking each of their hundreds
        // of runs against all others would give the same result in quadratic time.
        let mut contested = BTreeSet::new();
        for serial in runs {
            let Some(run) = ledger.record(serial) else { continue };
            let is_queued = state.is_ready(RecordRef { slot: run.slot, serial: Serial(serial) });
            let task = ledger.waits_within(run);
            if !is_queued && task.is_some_and(|task| contested.contains(&task)) {
                continue;
            }
            let (may, must) = ledger.is_queued(run);
            // Checking a key scans all unfinished runs, so it is done for one run of every 16th
            // entry.
            let matters = if is_queued { may } else { must };
            if matters && !run.profile.key.is_empty() {
                if !state.applied_index().is_multiple_of(16) || keyed {
                    continue;
                }
                keyed = true;
            }
            let shared = matters
                && ledger.key_peers(run).any(|(serial, other)| {
                    state.is_ready(RecordRef { slot: other.slot, serial: Serial(serial) })
                });
            // One run per key, type and priority is queued, and none needs to be while the key is
            // at its limit.
            let full =
                ledger.is_key_full(run) || matters && ledger.waits_for_key_rate_or_order(run);
            let (may, must) = (may && !shared, must && !shared && !full);
            let is_stuck = run.was_suspended() && must && !is_queued && !behind;
            hold!(
                "L22",
                !is_stuck,
                "the wait of {} has ended, but it is not queued: {run:?}",
                run.id
            );
            hold!(
                "S32",
                if is_queued { may } else { !must || behind },
                "{} (serial {serial}) {} queued at {}, held: {}, another of its key \
                 stands: {shared}, its key is full: {full}; {run:?}",
                run.id,
                if is_queued { "is" } else { "is not" },
                ledger.at(),
                ledger.is_held(run)
            );
            if !behind {
                s35_one_competing_run_is_queued(state, ledger, run)?;
            }
            contested.extend(task.filter(|_| ledger.has_rival(run)));
        }
        Ok(())
    }
}

/// S35: among runs that wait for each other exactly one is queued, unless one has begun.
fn s35_one_competing_run_is_queued(state: &State, ledger: &Ledger, run: &LedgerRecord) -> Verdict {
    let rivals = ledger.competing_runs(run);
    let is_queued = |(serial, run): &&(u64, &LedgerRecord)| {
        state.is_ready(RecordRef { slot: run.slot, serial: Serial(*serial) })
    };
    let first = rivals.iter().filter(is_queued).count();
    // A run need not be queued until its jitter has passed, or while others of its key are ahead.
    let due =
        |(_, run): &(u64, &LedgerRecord)| run.due_by <= ledger.at() && run.profile.key.is_empty();
    let must = rivals.iter().any(due);
    hold!(
        "S35",
        first == 1 || first == 0 && !must,
        "{first} of {} runs of {} that wait for each other are queued at {}",
        rivals.len(),
        run.id,
        ledger.at()
    );
    Ok(())
}

/// S35: a one-off task is skipped exactly when debounce or its upstream tasks require it.
pub fn s35_skips_have_a_cause(
    finished: &[Finished],
    ledger: &Ledger,
    touched: &Touched,
) -> Verdict {
    let once = |it: &&Finished| {
        let kind = ledger.record(it.target.serial.0).map(|task| &task.kind);
        it.status == TaskStatus::Skipped
            && matches!(kind, Some(RecordKind::OneOff | RecordKind::Rerun { .. }))
    };
    let skipped: BTreeSet<u64> =
        finished.iter().filter(once).map(|it| it.target.serial.0).collect();
    let wanted = &touched.skipped;
    hold!("S35", skipped == *wanted, "tasks {skipped:?} are skipped; the log gives {wanted:?}");
    Ok(())
}

/// S34: a schedule that the entry changed has the next fire time that its rule and its edits give.
/// Views hide that time while the schedule is paused, so S66 does not cover it.
pub fn s34_next_fire_time_matches(state: &State, ledger: &Ledger, touched: &Touched) -> Verdict {
    for &serial in &touched.tasks {
        let Some(LedgerRecord { id, kind: RecordKind::Recurring { next, .. }, done: None, .. }) =
            ledger.record(serial)
        else {
            continue;
        };
        let Some(found) = state.find(id).filter(|it| it.serial.0 == serial) else { continue };
        let shown = state.due_time(found, Timestamp::MAX);
        hold!("S34", shown == *next, "{id} fires next at {shown:?}, but the log gives {next:?}");
    }
    Ok(())
}
