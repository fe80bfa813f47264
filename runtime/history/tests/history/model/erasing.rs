//! Checks that erasing removes every copy of a task's data, and nothing else.
//!
//! The rules are those of docs/guides/failures.md. An erase takes effect once its task is deleted,
//! unless the task has run again. It covers the earlier tasks with the same id, and every finished
//! task that one of them has created, except for default notifications that were deleted before.

use std::collections::{BTreeMap, BTreeSet};

use dtask_history::read::HistoryRead as _;

use super::generator::{Extra, Generator};
use super::history::{History, Role, Task};
use super::subject::{SLICES_MAX, Subject};
use super::values::Draw as _;
use super::{assert_none, assert_same, seeds};
use crate::contract::Backend;

/// The columns of `tasks` that erasing changes.
const DATA: &str = "SELECT change, CASE WHEN deleted THEN 'deleted' ELSE 'listed' END \
    || ', ' || length(payload) || ' bytes, ' || coalesce(last_run_reason, '') FROM tasks";
const ERASED_DATA: &str = "deleted, 0 bytes, [erased]";

/// What the database has after all erasures that need not wait.
#[derive(Default)]
struct Expected {
    /// The change numbers of all rows.
    rows: BTreeSet<u64>,
    /// The [`DATA`] of each task.
    data: BTreeMap<u64, String>,
    /// The erasures that wait until their task is deleted or has finished.
    waiting: u64,
}

pub(crate) async fn erasing_matches_the_model<B: Backend>() {
    let mut subject = Subject::<B>::new().await;
    for seed in seeds(2) {
        let extra = match seed % 10 {
            1 => Extra::ManyChildren,
            6 => Extra::ManyRuns,
            _ => Extra::None,
        };
        let mut generator = subject.start(seed, extra).await;
        generator.erase_large_task();
        check_erasures(&mut subject, &mut generator).await;
        generator.wind_down();
        check_erasures(&mut subject, &mut generator).await;
    }
}

/// Stores the new commits, with some slices between the batches, and then erases to the end.
async fn check_erasures<B: Backend>(subject: &mut Subject<B>, generator: &mut Generator) {
    for batch in subject.batches(generator) {
        if subject.rng.one_in(4) {
            subject.erase_slice().await;
        }
        subject.store(&batch).await;
    }
    let (seed, history) = (subject.seed, &generator.history);
    let (expected, describe) = (Expected::of(history), |number: &u64| history.describe(*number));
    for slice in 1..=SLICES_MAX {
        let has_more = subject.erase_slice().await;
        let (rows, data) = (subject.rows().await, subject.select(DATA).await);
        let lost = expected.rows.difference(&rows).map(describe);
        assert_none(seed, &format!("slice {slice} deleted rows to keep"), lost);
        // The API reports an erase as complete once no erasure is due.
        let (pending, due) = subject.reader.erasures().await.expect("counted");
        let is_done = !has_more || due == 0;
        let wrong = expected.data.iter().filter(|(number, wanted)| {
            (is_done || *wanted != ERASED_DATA) && data.get(*number) != Some(*wanted)
        });
        let wrong = wrong.map(|(number, wanted)| (describe(number), wanted, data.get(number)));
        assert_none(seed, &format!("after slice {slice}, tasks have other data"), wrong);
        if is_done {
            assert_none(seed, "copies remain", rows.difference(&expected.rows).map(describe));
        }
        if !has_more {
            let query = "the pending and the due erasures";
            return assert_same(seed, &query, &[(expected.waiting, 0)], &[(pending, due)]);
        }
    }
    panic!("DTASK_SEED={seed}: erasing does not end");
}

impl Expected {
    fn of(history: &History) -> Self {
        let mut expected = Self::default();
        // For each erased id, the last incarnation that the erase covers.
        let mut erased = BTreeMap::new();
        for task in history.tasks.iter().filter(|task| task.has_erase_request) {
            if task.row.deleted {
                erased.insert(&task.row.view.id, task.row.view.serial);
            } else {
                expected.waiting += 1;
            }
        }
        for task in &history.tasks {
            let root = &task.origin.map_or(task, |it| &history.tasks[it.root]).row.view;
            let is_covered = erased.get(&root.id).is_some_and(|last| root.serial <= *last)
                && !(task.role() == Some(Role::DefaultNotification) && task.row.deleted);
            let has_finished = task.row.view.finished_at.is_some();
            expected.waiting += u64::from(is_covered && !has_finished);
            expected.add(task, is_covered && has_finished);
        }
        expected
    }

    fn add(&mut self, task: &Task, is_erased: bool) {
        if !is_erased {
            self.rows.extend(task.numbers());
        }
        if !task.is_replaced {
            let view = &task.row.view;
            let state = if task.row.deleted { "deleted" } else { "listed" };
            let reason = view.last_run.as_ref().map_or("", |run| &run.reason);
            let intact = format!("{state}, {} bytes, {reason}", view.payload.len());
            self.data.insert(task.row.number, if is_erased { ERASED_DATA.into() } else { intact });
            self.rows.insert(task.row.number);
        }
    }
}
