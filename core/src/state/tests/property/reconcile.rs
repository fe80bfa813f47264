//! Checks P14.4 on a random log: any backup and any prefix of history reconcile to a consistent
//! state, and the complete history reproduces the lost state.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use proptest::prelude::*;

use super::KEY;
use crate::state::outbox::{AttemptRow, RunRow, TaskRow};
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::{RunCause, TaskStatus};
use crate::state::{Changes, HistoryPosition, ReconcileReport, Reconciler, State};

/// History tables with the same upsert rules as the SQL ones.
#[derive(Clone, Default)]
struct HistoryTables {
    through: u64,
    tasks: BTreeMap<Box<str>, TaskRow>,
    runs: BTreeMap<(u64, u32), RunRow>,
    attempts: BTreeMap<u64, AttemptRow>,
}

impl HistoryTables {
    /// Stores one small batch. Returns false if there is none.
    fn store(&mut self, state: &State) -> bool {
        let Some(batch) = state.history_batch(self.through, 2) else { return false };
        self.through = batch.through;
        for row in batch.tasks {
            let age = |row: &TaskRow| (row.view.serial, row.number);
            if self.tasks.get(&row.view.id).is_none_or(|held| age(held) <= age(&row)) {
                self.tasks.insert(row.view.id.clone(), row);
            }
        }
        self.runs.extend(batch.runs.into_iter().map(|it| ((it.incarnation, it.view.run.0), it)));
        self.attempts.extend(batch.attempts.into_iter().map(|it| (it.view.token.0, it)));
        true
    }

    fn reconcile(
        &self,
        backup: State,
        lost: &State,
    ) -> Result<(State, ReconcileReport), TestCaseError> {
        let token = self.attempts.keys().next_back().copied().unwrap_or(0);
        let found = HistoryPosition { epoch: 5, through: self.through, token };
        let mut recall = Reconciler::begin(backup, found, lost.at())?;
        for row in self.tasks.values() {
            let first = recall.first_run(&row.view);
            let own = |serial, run| serial == row.view.serial && first.is_some_and(|it| it <= run);
            let runs = self.runs.values().filter(|it| own(it.incarnation, it.view.run));
            let attempts = self.attempts.values().filter(|it| own(it.incarnation, it.run));
            let (runs, attempts): (Vec<_>, Vec<_>) =
                (runs.cloned().collect(), attempts.cloned().collect());
            recall.add_task(row.clone(), &runs, &attempts)?;
        }
        let (mut state, report) = recall.finish("restored")?;
        // Pass the state through a snapshot, which is how a node receives it.
        let mut loader = SnapshotLoader::new();
        state.begin_snapshot();
        while state.is_snapshotting() {
            loader.push(&state.step_snapshot(1 << 20)?.data)?;
        }
        let state = loader.finish()?;
        state.check_consistency().map_err(TestCaseError::fail)?;
        Ok((state, report))
    }

    /// S45: no attempt number is used again, and no unfinished run is lost without a warning.
    fn check_runs(
        &self,
        state: &State,
        lost: &State,
        report: &ReconcileReport,
    ) -> Result<(), TestCaseError> {
        for (id, row) in &self.tasks {
            let own = |it: &State| it.find(id).filter(|task| task.serial.0 == row.view.serial);
            let unfinished = |it: &State| {
                let runs = own(it).into_iter().flat_map(|task| it.run_views(task));
                let runs = runs.filter(|run| !run.status.is_terminal());
                runs.map(|run| (run.run, run.attempts)).collect::<BTreeMap<_, _>>()
            };
            let restored = unfinished(state);
            for known in self.attempts.values().filter(|it| it.incarnation == row.view.serial) {
                let attempts = restored.get(&known.run);
                prop_assert!(attempts.is_none_or(|it| *it >= known.view.attempt), "{:?}", known);
            }
            let is_known = own(state).is_some_and(|task| {
                state.task_brief(task).is_some_and(|it| it.runs_count == row.view.runs_count)
            });
            for run in
                unfinished(lost).keys().filter(|run| is_known && run.0 <= row.view.runs_count)
            {
                prop_assert!(
                    restored.contains_key(run) || is_doubted(report, id),
                    "{} {}",
                    id,
                    run
                );
            }
        }
        Ok(())
    }
}

/// Runs the check with a backup taken after `taken` entries of the log.
pub(super) fn check(log: &[Bytes], taken: usize) -> Result<(), TestCaseError> {
    let apply = |state: &mut State, entry: &Bytes| {
        let index = state.applied_index() + 1;
        state.apply(index, entry, &mut Changes::default()).expect("supported level");
    };
    let backup = || {
        let mut state = State::new(KEY);
        log.iter().take(taken % log.len()).for_each(|entry| apply(&mut state, entry));
        state
    };
    let (mut lost, mut tables, mut cuts) = (State::new(KEY), HistoryTables::default(), Vec::new());
    for entry in log {
        apply(&mut lost, entry);
        while tables.store(&lost) {
            if tables.through % 13 == taken as u64 % 13 {
                cuts.push(tables.clone());
            }
        }
    }
    for cut in cuts {
        let (state, report) = cut.reconcile(backup(), &lost)?;
        cut.check_runs(&state, &lost, &report)?;
        prop_assert!(cut.tasks.values().all(|row| row.number <= state.changes()));
    }
    let (state, report) = tables.reconcile(backup(), &lost)?;
    prop_assert_eq!(state.stored(), tables.through);
    for (id, row) in &tables.tasks {
        if row.view.status.is_terminal() {
            prop_assert_eq!(state.find(id), None, "{} has ended", id);
            let ended = state.finished_task(id).map(|it| (it.serial, it.status, it.deleted));
            prop_assert_eq!(ended, Some((row.view.serial, row.view.status, row.deleted)));
        } else if !is_doubted(&report, id) {
            compare(id, &state, &lost)?;
        }
    }
    Ok(())
}

fn is_doubted(report: &ReconcileReport, id: &str) -> bool {
    report.lines().iter().any(|it| it.starts_with(&format!("task {id}:")))
}

fn compare(id: &str, state: &State, lost: &State) -> Result<(), TestCaseError> {
    let facts = |state: &State| {
        let task = state.find(id)?;
        let view = state.task_view(task)?;
        let runs = state.run_views(task).into_iter().filter(|run| !run.status.is_terminal());
        let runs = runs.map(|run| {
            let open = run.token.filter(|_| run.status == TaskStatus::Running);
            let due =
                view.next_run_at.filter(|it| run.cause == RunCause::Submit && *it > lost.at());
            (run.run, run.cause, run.scheduled_for, run.attempts, open, due)
        });
        let runs: Vec<_> = runs.collect();
        let spec = (view.profile, view.payload, view.priority, view.recurrence, view.at);
        Some((view.serial, view.revision, view.runs_count, view.paused, spec, runs))
    };
    prop_assert_eq!(facts(state), facts(lost), "{}", id);
    let [is, was] = [state, lost].map(|it| it.records.series(it.find(id)?.slot));
    if let Some((is, was)) = is.zip(was) {
        prop_assert!(is.next_run_at.is_none_or(|next| Some(next) > was.last_fire_time), "S15");
        if was.next_run_at.is_some() && !was.is_paused {
            prop_assert_eq!(is.next_run_at, was.next_run_at, "the clock of {}", id);
        }
    }
    Ok(())
}
