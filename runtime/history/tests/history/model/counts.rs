//! Checks the counts of tasks, and the statistics as docs/reference/sql-schema.md defines them.

use std::collections::BTreeMap;

use dtask_core::api::TaskFilter;
use dtask_core::state::view::{RunCause, TaskStatus, TaskView};
use dtask_core::time::Timestamp;
use dtask_history::HistoryWriter as _;
use dtask_history::read::{HistoryRead as _, StatsQuery, StatsRow, WaitCount};

use super::generator::Extra;
use super::history::History;
use super::lists::{TASK_FILTERS, combinations, listed, selects_task, task_filter};
use super::subject::Subject;
use super::values::{Draw as _, END_HOUR, QUEUES, hour, queue_filter, selects_queue};
use super::{assert_same, seeds};
use crate::contract::Backend;

/// A finished attempt or a skipped run.
struct Counted<'h> {
    at: Timestamp,
    status: &'static str,
    queue: &'h str,
    run_ms: u64,
    /// Only for the first attempt of a run that is neither a backfill nor a manual retry.
    wait_ms: Option<u64>,
}

pub(crate) async fn counts_match_the_model<B: Backend>() {
    let mut subject = Subject::<B>::new().await;
    for seed in seeds(1) {
        let mut generator = subject.start(seed, Extra::None).await;
        for batch in subject.batches(&mut generator) {
            // The leader sends a batch again if it has missed the reply.
            for _ in 0..*subject.rng.pick(&[1, 1, 1, 2]) {
                subject.store(&batch).await;
            }
        }
        check_task_counts(&mut subject, &generator.history).await;
        // A row stays counted after it is deleted.
        while subject.erase_slice().await {}
        while subject.db.writer.sweep(hour(END_HOUR)).await.expect("swept") {}
        check_statistics(&mut subject, &counted(&generator.history)).await;
    }
}

async fn check_task_counts<B: Backend>(subject: &mut Subject<B>, history: &History) {
    let tasks = listed(history);
    for bits in combinations(subject.seed, TASK_FILTERS - 1) {
        // A count always has a filter by status.
        let filter = task_filter(&mut subject.rng, history, (bits << 1) | 1);
        let mut found = subject.reader.count_tasks(filter.clone()).await.expect("counted");
        found.sort();
        assert_same(subject.seed, &filter, &by_status(&tasks, &filter), &found);
    }
    for queue in QUEUES {
        let filter = TaskFilter { queue: Some(queue.into()), ..TaskFilter::default() };
        let mut found = subject.reader.status_counts(queue).await.expect("counted");
        found.sort();
        assert_same(subject.seed, &("queue", queue), &by_status(&tasks, &filter), &found);
    }
}

fn by_status(tasks: &[&TaskView], filter: &TaskFilter) -> Vec<(TaskStatus, u64)> {
    let mut counts = BTreeMap::new();
    for task in tasks.iter().filter(|task| selects_task(filter, task)) {
        *counts.entry(task.status).or_default() += 1;
    }
    counts.into_iter().collect()
}

fn counted(history: &History) -> Vec<Counted<'_>> {
    let millis = |from: Timestamp, to: Timestamp| to.since(from).as_millis() as u64;
    let mut all = Vec::new();
    for (_, run) in history.runs() {
        let own = &run.row.view;
        if own.status == TaskStatus::Skipped && !own.reason.starts_with("closed by calendar") {
            let (at, queue) = (own.scheduled_for, &*run.row.queue);
            all.push(Counted { at, status: "skipped", queue, run_ms: 0, wait_ms: None });
        }
        let is_repeat = matches!(own.cause, RunCause::Backfill | RunCause::Retry);
        for (index, row) in run.attempts.iter().enumerate() {
            let Some((outcome, end)) = row.view.outcome.zip(row.view.finished_at) else { continue };
            let at = row.view.opened_at;
            all.push(Counted {
                at,
                status: outcome.name(),
                queue: &row.queue,
                run_ms: millis(at, end),
                wait_ms: (index == 0 && !is_repeat).then(|| millis(own.scheduled_for, at)),
            });
        }
    }
    all
}

async fn check_statistics<B: Backend>(subject: &mut Subject<B>, all: &[Counted<'_>]) {
    for bits in 0..16 {
        let rng = &mut subject.rng;
        let (queue, is_whole_day) = (*rng.pick(&QUEUES), rng.one_in(2));
        let query = StatsQuery {
            by_minute: bits & 1 != 0,
            by_status: bits & 2 != 0,
            by_queue: bits & 4 != 0,
            queue: (bits & 8 != 0).then(|| queue_filter(rng, queue)),
            from: hour(if is_whole_day { 0 } else { rng.range(1, 10) }),
            to: hour(if is_whole_day { END_HOUR } else { rng.range(10, 20) }),
            limit: 100_000,
        };
        let (sums, waits) = statistics(all, &query);
        let found = subject.reader.stats(query.clone()).await.expect("readable");
        assert_same(subject.seed, &query, &sums, &found);
        let found = subject.reader.wait_counts(query.clone()).await.expect("readable");
        assert_same(subject.seed, &query, &waits, &found);
    }
}

/// The sums and the histogram of waits that a query returns.
fn statistics(all: &[Counted<'_>], query: &StatsQuery) -> (Vec<StatsRow>, Vec<WaitCount>) {
    let bucket_micros = if query.by_minute { 60_000_000 } else { 3_600_000_000 };
    let (mut sums, mut waits) = (BTreeMap::new(), BTreeMap::new());
    for one in all.iter().filter(|it| (query.from..query.to).contains(&it.at)) {
        if query.queue.as_ref().is_some_and(|filter| !selects_queue(filter, one.queue)) {
            continue;
        }
        let at = Timestamp::from_micros(one.at.as_micros() / bucket_micros * bucket_micros);
        let status = query.by_status.then(|| Box::<str>::from(one.status));
        let queue = query.by_queue.then(|| Box::<str>::from(one.queue));
        let key = (at, status.clone(), queue.clone());
        let empty = StatsRow { at, status, queue, ..StatsRow::default() };
        let row = sums.entry(key.clone()).or_insert(empty);
        row.count += 1;
        row.run_ms += one.run_ms;
        row.run_max_ms = row.run_max_ms.max(one.run_ms);
        if let Some(wait_ms) = one.wait_ms {
            row.first_attempts += 1;
            row.first_wait_ms += wait_ms;
            row.wait_ms += wait_ms;
            // A bin has the waits of up to 2^(bin/4) milliseconds that are in no lower bin.
            let bin = (0..128_u8).find(|bin| u128::from(wait_ms).pow(4) <= 1_u128 << bin);
            *waits.entry((key, bin.expect("a wait is shorter than a day"))).or_insert(0) += 1;
        }
    }
    let waits = waits.into_iter().map(|(((at, status, queue), bin), count)| WaitCount {
        at,
        status,
        queue,
        bin,
        count,
    });
    (sums.into_values().collect(), waits.collect())
}
