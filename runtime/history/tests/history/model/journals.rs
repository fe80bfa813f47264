//! Checks the rows from which the retry of a durable run copies its journal (P19.8).
//!
//! A retry reads all pages of the run's journal, and then asks whether history has lost changes. It
//! must get exactly the rows of that run, in order, or learn of the loss. `core` selects the
//! entries to reuse from those rows, and the simulator checks that selection.

use std::collections::BTreeSet;

use dtask_core::state::DroppedRows;
use dtask_core::state::outbox::{HistoryGap, JournalRow};
use dtask_history::read::{HistoryRead as _, JOURNAL_PAGE_BYTES, JournalQuery};

use super::generator::Extra;
use super::subject::Subject;
use super::values::Draw as _;
use super::{assert_same, seeds};
use crate::contract::Backend;

pub(crate) async fn journals_match_the_model<B: Backend>() {
    let mut subject = Subject::<B>::new().await;
    for seed in seeds(1) {
        let extra = if seed.is_multiple_of(4) { Extra::LargeValues } else { Extra::None };
        let mut generator = subject.start(seed, extra).await;
        let (mut lost, mut gap_start) = (BTreeSet::new(), None);
        // With an even seed, history loses the journal rows of one batch.
        let gap_place = seed.is_multiple_of(2).then(|| subject.rng.range(5, 15));
        for (place, mut batch) in (0..).zip(subject.batches(&mut generator)) {
            if gap_place == Some(place) {
                lost.extend(batch.journal.drain(..).map(|row| row.number));
                let (from, to, dropped) = (batch.after + 1, batch.through, DroppedRows::default());
                (batch.gap, gap_start) = (Some(HistoryGap { from, to, dropped }), Some(from));
            }
            subject.store(&batch).await;
        }
        // The runs without a journal must not get that of another run or incarnation.
        let runs = generator.history.runs();
        for (task, run) in
            runs.filter(|(task, run)| task.origin.is_none() || !run.journal.is_empty())
        {
            let query = JournalQuery {
                task_id: run.row.task_id.clone(),
                incarnation: run.row.incarnation,
                run: run.row.view.run,
                after: 0,
                limit: *subject.rng.pick(&[2, 3, 2_000]),
                with_values: true,
            };
            let stored = run.journal.iter().filter(|row| !lost.contains(&row.number));
            let stored = Vec::from_iter(stored.cloned());
            check_pages(&subject, query.clone(), &stored).await;

            // A loss counts for each run that had not ended before it.
            if !task.is_replaced && !run.journal.is_empty() {
                let last_change = if run.has_row { run.row.number } else { task.row.number };
                let is_open = run.row.view.finished_at.is_none();
                let may_be_partial = gap_start.is_some_and(|first| is_open || first <= last_change);
                assert!(may_be_partial || stored.len() == run.journal.len());
                let found = subject.reader.journal_has_gap(query.clone(), task.row.view.created_at);
                let found = found.await.expect("readable");
                assert_same(seed, &("has a gap", &query), &[may_be_partial], &[found]);
            }
        }
    }
}

/// Reads pages up to the first empty one. A page ends at its limit, or once its values total 1 MiB.
async fn check_pages<B: Backend>(
    subject: &Subject<B>,
    mut query: JournalQuery,
    mut rows: &[JournalRow],
) {
    loop {
        let (mut length, mut bytes) = (0, 0);
        while length < rows.len().min(query.limit as usize) && bytes < JOURNAL_PAGE_BYTES {
            bytes += rows[length].change.value.len();
            length += 1;
        }
        let (page, rest) = rows.split_at(length);
        let found = subject.reader.journal(query.clone()).await.expect("readable");
        assert_same(subject.seed, &query, page, &found);
        let Some(last) = page.last() else { return };
        (query.after, rows) = (last.number, rest);
    }
}
