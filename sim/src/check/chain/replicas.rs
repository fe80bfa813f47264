//! S6 beyond the digest. A bug that omits a field from a row's encoding omits it from both the
//! snapshot and the digest, so a node that loaded a snapshot differs only in what it shows.

use dtask_core::api::QueueView;
use dtask_core::id::{RecordRef, RunNumber, Serial};
use dtask_core::state::State;
use dtask_core::time::Timestamp;

use super::CommittedLog;
use crate::check::{Verdict, hold};

/// The views are compared at indexes that are a multiple of this.
const VIEWS_PERIOD: u64 = 32;
/// The schedules, the unfinished runs and the history rows of which each comparison takes a sample.
const SAMPLE_MAX: usize = 24;

/// Fails unless `$read` returns the same for both of `$states`.
macro_rules! compare {
    ($who:expr, $states:expr, $($read:expr),+ $(,)?) => {$(
        let [found, expected] = $states.map($read);
        hold!("S6", found == expected, "{} shows {found:?} instead of {expected:?}", $who);
    )+};
}

impl CommittedLog {
    /// S6: a node that has just applied the whole log shows the same as the reference state.
    pub fn s6_equal_index_equal_views(&self, who: usize, state: &State) -> Verdict {
        if state.applied_index() != self.state.applied_index() {
            return Ok(());
        }
        let states = [state, &self.state];
        compare!(format!("node {}", who + 1), states, |state| state.next_start(state.at()));
        if !state.applied_index().is_multiple_of(VIEWS_PERIOD) {
            return Ok(());
        }
        self.compare_views(&format!("node {}", who + 1), states, SAMPLE_MAX)
    }

    /// Compares what two states show, with at most `max` rows of each kind. The second is right.
    pub(super) fn compare_views(&self, who: &str, states: [&State; 2], max: usize) -> Verdict {
        let [_, reference] = states;
        let schedules = self.ledger.next_fire_times().map(|(task, _)| task).take(max);
        let runs = self.ledger.unfinished().map(|(_, run)| run).take(max);
        for record in schedules.chain(runs) {
            let Some(task) = reference.find(&record.id) else { continue };
            let attempts = |state: &State| state.attempt_briefs(task, |_| false);
            compare!(
                who,
                states,
                |state| (state.task_brief(task), state.run_views(task)),
                attempts
            );
            // S66: a task lists the attempt that explains its latest failure, while that is in memory.
            let tokens = Vec::from_iter(attempts(reference).iter().map(|it| it.token));
            let latest = reference.run_views(task).into_iter().filter_map(|run| run.token);
            let mut closed = latest.filter(|token| reference.error_of(*token).is_some());
            let is_complete = tokens.is_sorted() && closed.all(|token| tokens.contains(&token));
            hold!("S66", is_complete, "{} lists the attempts {tokens:?}", record.id);
        }
        for open in reference.open_attempts().take(max) {
            compare!(who, states, |state| (
                state.open_attempt(open.token),
                state.assignment(open.target, open.token),
                state.lease_of(open.instance)
            ));
        }
        // Superseded changes count toward a batch's size only after a snapshot, so its end can differ.
        if let [Some(own), Some(other)] = states.map(|it| it.history_batch(it.stored(), max)) {
            let end = own.through.min(other.through);
            compare!(who, [own, other], |mut batch| {
                batch.through = end;
                batch.tasks.retain(|row| row.number <= end);
                batch.runs.retain(|row| row.number <= end);
                batch.attempts.retain(|row| row.number <= end);
                batch.audit_entries.retain(|row| row.number <= end);
                batch.waits.retain(|row| row.number <= end);
                batch.journal.retain(|row| row.number <= end);
                batch
            });
        }
        // The order of `work` depends on the order in which a node met the classes.
        let without_work = |queue| QueueView { work: Vec::new(), ..queue };
        compare!(
            who,
            states,
            |it| (it.settings(), it.grants(), it.next_due(), it.dropped(), it.next_start(it.at())),
            |it| Vec::from_iter(it.queues().into_iter().map(without_work)),
            |it| (it.applied_index(), it.level(), it.changes(), it.attempts_opened()),
            |it| (it.dedup_position(), it.dedup_capacity(), it.forgets_ids_early()),
            |it| (it.live_tasks(), it.records(), it.remembered_ids(), it.active_schedules()),
            |it| (it.held_bytes(), it.outbox_bytes(), it.full_namespaces()),
            |it| (it.failing_len(), it.missed_len(), it.busy_len(), it.due_backfills().count()),
            |it| Vec::from_iter(it.instances()),
            |it| Vec::from_iter(it.members().map(|node| (node, it.member(node)))),
            |it| Vec::from_iter(self.ledger.ids_from("").take(max).map(|id| it.finished_task(id))),
        );
        Ok(())
    }
}

/// S66: pages of any size list the same schedules, filters see the same in memory as in a history
/// row, and a reference to another incarnation of a slot finds nothing.
pub(super) fn s66_lookups_agree(state: &State) -> Verdict {
    let (mut all, mut paged, mut from) = (Vec::new(), Vec::new(), Some(0));
    let visit = |tasks: &mut Vec<_>, task| (tasks.push(task), true).1;
    state.walk_recurring((0, false), usize::MAX, |task| visit(&mut all, task));
    while let Some(slot) = from {
        let before = paged.len();
        from = state.walk_recurring((slot, false), 1, |task| visit(&mut paged, task));
        hold!("S66", paged.len() <= before + 1, "a page of 1 has {:?}", &paged[before..]);
    }
    hold!("S66", paged == all, "pages list {paged:?}, not {all:?}");
    for task in all {
        let Some((view, own)) = state.task_brief(task).zip(state.task_summary(task)) else {
            continue;
        };
        let [row, own] = [view.summary(), own].map(|it| {
            let is_planned = it.planned && state.pause_of("").is_none();
            (it.status, it.recurring, it.one_off, it.failing && !it.one_off, is_planned)
        });
        hold!("S66", row == own, "filters see {own:?} of {view:?}, and {row:?} of its row");
        let other = RecordRef { serial: Serial(u64::MAX), ..task };
        let times = (state.due_time(other, Timestamp::MAX), state.last_fire_time(other));
        let records = (state.task_of(other), state.live_run(other, RunNumber(view.runs_count)));
        let found = (times, records, state.recurrence(other), state.run_views(other));
        hold!("S66", found == Default::default(), "{other:?} shows {found:?}");
    }
    Ok(())
}
