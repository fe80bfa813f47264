//! S6 beyond the digest. A bug that omits a field from a row's encoding omits it from both the
//! snapshot and the digest, so a node that loaded a snapshot differs only in what it shows.

use dtask_core::api::QueueView;
use dtask_core::state::State;

use super::CommittedLog;
use crate::check::{Verdict, hold};

/// The views are compared at indexes that are a multiple of this.
const VIEWS_PERIOD: u64 = 32;
/// The schedules, the unfinished runs and the history rows of which each comparison takes a sample.
const SAMPLE_MAX: usize = 24;

impl CommittedLog {
    /// S6: a node that has just applied the whole log shows the same as the reference state.
    pub fn s6_equal_index_equal_views(&self, who: usize, state: &State) -> Verdict {
        let reference = &self.state;
        if state.applied_index() != reference.applied_index() {
            return Ok(());
        }
        macro_rules! compare {
            ($read:expr) => {
                let [found, expected] = [state, reference].map($read);
                hold!(
                    "S6",
                    found == expected,
                    "node {} shows {found:?} instead of {expected:?}",
                    who + 1
                );
            };
        }
        compare!(|state| state.next_start(state.at()));
        if !state.applied_index().is_multiple_of(VIEWS_PERIOD) {
            return Ok(());
        }
        let schedules = self.ledger.next_fire_times().map(|(task, _)| task).take(SAMPLE_MAX);
        let runs = self.ledger.unfinished().map(|(_, run)| run).take(SAMPLE_MAX);
        for record in schedules.chain(runs) {
            let Some(task) = reference.find(&record.id) else { continue };
            compare!(|state| (state.task_brief(task), state.run_views(task)));
        }
        for open in reference.open_attempts().take(SAMPLE_MAX) {
            compare!(|state| (
                state.open_attempt(open.token),
                state.assignment(open.target, open.token),
                state.lease_of(open.instance)
            ));
        }
        // Superseded changes count toward a batch's size only after a snapshot, so its end can differ.
        let batch = |state: &State| state.history_batch(state.stored(), SAMPLE_MAX);
        if let (Some(own), Some(other)) = (batch(state), batch(reference)) {
            let end = own.through.min(other.through);
            let [found, expected] = [own, other].map(|mut batch| {
                batch.through = end;
                batch.tasks.retain(|row| row.number <= end);
                batch.runs.retain(|row| row.number <= end);
                batch.attempts.retain(|row| row.number <= end);
                batch.audit_entries.retain(|row| row.number <= end);
                batch.waits.retain(|row| row.number <= end);
                batch
            });
            hold!(
                "S6",
                found == expected,
                "node {} has {found:?} instead of {expected:?}",
                who + 1
            );
        }
        compare!(|state| (state.settings(), state.grants(), state.next_due(), state.dropped()));
        // The order of `work` depends on the order in which a node met the classes.
        let without_work = |queue| QueueView { work: Vec::new(), ..queue };
        compare!(|state| state.queues().into_iter().map(without_work).collect::<Vec<_>>());
        Ok(())
    }
}
