//! Checks sweeps and their preview against the fate that [`rules`] gives each row.
//!
//! After every slice, each row that must be kept is still there, and no row has outlived the row
//! through which the next sweep would find it (P17.9). At the end, each expired row is gone.

mod rules;

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::rng::Rng;
use dtask_core::state::Retention;
use dtask_core::time::Timestamp;
use dtask_history::read::HistoryRead as _;
use dtask_history::{DefaultSweep, HistoryWriter as _};

use self::rules::{Fate, Sweep};
use super::generator::Extra;
use super::history::{History, Role, Task};
use super::subject::{SLICES_MAX, Subject};
use super::values::{Draw as _, END_HOUR, HOUR_MS, hour};
use super::{assert_none, assert_same, seeds};
use crate::contract::Backend;

/// The sweeps of each kind on one history. Each has a later time and other settings.
const ROUNDS: u64 = 6;

/// The numbers of tasks by status. The empty status has the runs of unfinished tasks.
type Counts = BTreeMap<String, u64>;

pub(crate) async fn retention_matches_the_model<B: Backend>() {
    let mut subject = Subject::<B>::new().await;
    for seed in seeds(5) {
        let extra = match seed % 10 {
            2 => Extra::ManyRuns,
            7 => Extra::ManyChildren,
            _ => Extra::None,
        };
        let mut generator = subject.start(seed, extra).await;
        subject.store_all(&mut generator).await;
        let history = &generator.history;
        let mut rows = subject.rows().await;
        let written = BTreeSet::from_iter(history.tasks.iter().flat_map(Task::numbers));
        let wrong = rows.symmetric_difference(&written).map(|it| history.describe(*it));
        assert_none(seed, "the writer has lost or added rows", wrong);
        for round in 0..ROUNDS {
            let now = subject.rng.around(hour(END_HOUR + round));
            let default = Some(default_retention(&mut subject.rng, history, now, round));
            let order = if subject.rng.one_in(2) { [None, default] } else { [default, None] };
            for default in order {
                rows = check_sweep(&mut subject, history, Sweep { now, default }, rows).await;
            }
        }
    }
}

/// Settings that cover more of the history in each round.
fn default_retention(rng: &mut Rng, history: &History, now: Timestamp, round: u64) -> Retention {
    let retain_ms = (rng.range(17, 21) - 3 * round) * HOUR_MS;
    let ages = failed_workflow_ages(history, now);
    let ages = Vec::from_iter(ages.filter(|ms| (retain_ms..retain_ms + 4 * HOUR_MS).contains(ms)));
    let failed_ms = match rng.below(8) {
        0 => None,
        1 => Some(retain_ms),
        // A workflow run is about to expire, and its steps are older.
        2..=5 if !ages.is_empty() => Some(*rng.pick(&ages)),
        _ => Some(retain_ms + rng.range(1, 6) * HOUR_MS),
    };
    let set_at = hour(rng.range(1, 12));
    let covers_existing = round + 1 == ROUNDS || rng.one_in(2);
    let since = if covers_existing { Timestamp::default() } else { rng.around(set_at) };
    Retention { retain_ms, since, failed_ms }
}

/// The milliseconds since the end of each failed run that has steps and the default retention.
fn failed_workflow_ages(history: &History, now: Timestamp) -> impl Iterator<Item = u64> {
    history.current().filter_map(move |step| {
        let origin =
            step.origin.filter(|it| it.role == Role::Step && step.retain_ms().is_none())?;
        let root = &history.tasks[origin.root];
        let run = Some(&root.runs[origin.run]).filter(|it| it.has_failed() && !root.is_replaced)?;
        Some(now.since(run.row.view.finished_at?).as_micros().div_ceil(1_000) as u64)
    })
}

/// Runs one sweep over `rows` to its end, and returns the rows that are left.
async fn check_sweep<B: Backend>(
    subject: &mut Subject<B>,
    history: &History,
    sweep: Sweep,
    rows: BTreeSet<u64>,
) -> BTreeSet<u64> {
    let (seed, fates) = (subject.seed, sweep.fates(history, &rows));
    let with_fate = |fate| fates.iter().filter(move |it| *it.1 == fate).map(|it| *it.0);
    let previewed = match sweep.default {
        Some(retention) => Some(preview(subject, sweep.now, retention).await),
        None => None,
    };
    let (mut after, mut was_interrupted) = (String::new(), false);
    for slice in 1..=SLICES_MAX {
        let has_more = match sweep.default {
            None => subject.db.writer.sweep(sweep.now).await,
            Some(retention) => {
                let mut pass = DefaultSweep { retention, after };
                let has_more = subject.db.writer.sweep_default(sweep.now, &mut pass).await;
                after = pass.after;
                has_more
            }
        };
        let (has_more, left) = (has_more.expect("swept"), subject.rows().await);
        let describe = |number| history.describe(number);
        let lost = with_fate(Fate::Kept).filter(|it| !left.contains(it)).map(describe);
        assert_none(seed, &format!("slice {slice} of {sweep:?} deleted rows to keep"), lost);
        let orphans = orphans(history, &left).into_iter().map(describe);
        assert_none(seed, &format!("slice {slice} of {sweep:?} left orphaned rows"), orphans);
        if !has_more {
            let expired = with_fate(Fate::Deleted).filter(|it| left.contains(it)).map(describe);
            assert_none(seed, &format!("{sweep:?} left expired rows"), expired);
            if let Some(previewed) = previewed {
                check_preview(seed, history, &sweep, &previewed, &(&rows - &left), slice);
            }
            return left;
        }
        // A new leader starts the sweep again.
        if !was_interrupted && rows.len() - left.len() >= 2_000 {
            subject.restart_writer().await;
            (after, was_interrupted) = (String::new(), true);
        }
    }
    panic!("DTASK_SEED={seed}: {sweep:?} does not end");
}

/// The rows that no sweep can find any more, because the row of their task or run is gone.
fn orphans(history: &History, rows: &BTreeSet<u64>) -> Vec<u64> {
    let mut orphans = Vec::new();
    for (task, run) in history.runs().filter(|(task, _)| !task.is_replaced) {
        if !rows.contains(&task.row.number) {
            orphans.extend(run.numbers());
        } else if run.has_row && !rows.contains(&run.row.number) {
            orphans.extend(run.journal.iter().map(|row| row.number));
        }
    }
    orphans.retain(|number| rows.contains(number));
    orphans
}

async fn preview<B: Backend>(subject: &Subject<B>, now: Timestamp, retention: Retention) -> Counts {
    let (mut counts, mut after) = (Counts::new(), String::new());
    while let Some((last, found)) =
        subject.reader.count_expired(now, retention, after).await.expect("counted")
    {
        for (status, count) in found.into_iter().filter(|(_, count)| *count > 0) {
            *counts.entry(status).or_default() += count;
        }
        after = last;
    }
    counts
}

/// Checks that the preview has counted the rows that a pass of so many slices has deleted.
fn check_preview(
    seed: u64,
    history: &History,
    sweep: &Sweep,
    previewed: &Counts,
    deleted: &BTreeSet<u64>,
    slices: usize,
) {
    let (mut counts, mut released) = (Counts::new(), Counts::new());
    for task in history.current() {
        let status = task.row.view.status.name();
        if deleted.contains(&task.row.number) {
            *counts.entry(status.into()).or_default() += 1;
            // A failed task can hold back the tasks that it created until a slice deletes it. A
            // pass whose first slice does all the work needs a second one to find its end.
            let root = task.origin.map(|it| &history.tasks[it.root].row.view.id);
            let root = root.map(|id| &history.tasks[history.latest[id]]);
            if slices > 2
                && root.is_some_and(|it| it.has_failed_last() && deleted.contains(&it.row.number))
            {
                *released.entry(status.into()).or_default() += 1;
            }
        } else if task.row.view.finished_at.is_none() {
            for _ in task.runs.iter().filter(|it| it.has_row && deleted.contains(&it.row.number)) {
                *counts.entry(String::new()).or_default() += 1;
            }
        }
    }
    for (status, released) in released {
        let count = counts.entry(status.clone()).or_default();
        *count = previewed.get(&status).copied().unwrap_or(0).clamp(*count - released, *count);
    }
    counts.retain(|_, count| *count > 0);
    let query = format!("the preview of {sweep:?}");
    assert_same(seed, &query, &Vec::from_iter(&counts), &Vec::from_iter(previewed));
}
