//! Contract cases for queries across tasks, and for the hourly and per-minute statistics.

use std::collections::BTreeSet;

use dtask_core::api::TaskFilter;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::{AttemptRow, HistoryBatch, RunRow, TaskRow};
use dtask_core::state::view::{RunCause, RunView, TaskStatus};
use dtask_core::time::Timestamp;
use dtask_history::HistoryWriter as _;
use dtask_history::read::{
    BadRunQuery, ExecutionQuery, HistoryRead, RunPosition, RunQuery, StatsQuery, StatsRow,
    TaskQuery, TaskSummary,
};

use super::{Backend, CLUSTER, Database};
use crate::rows::{at, attempt, recurring};

const STATUSES: [TaskStatus; 5] = [
    TaskStatus::Succeeded,
    TaskStatus::Failed,
    TaskStatus::Skipped,
    TaskStatus::Running,
    TaskStatus::Cancelled,
];

/// Run number `run` of a task, due at second `run`, with a status that cycles through `STATUSES`.
fn run(task: &TaskRow, run: u32) -> RunRow {
    RunRow {
        payload: dtask_core::state::OwnPayload::Unrecorded,
        number: task.number + u64::from(run),
        task_id: task.view.id.clone(),
        incarnation: task.view.serial,
        queue: "".into(),
        kind: Box::default(),
        view: RunView {
            run: RunNumber(run),
            cause: RunCause::Schedule,
            scheduled_for: at(run.into()),
            moved_from: None,
            status: STATUSES[run as usize % STATUSES.len()],
            reason: "".into(),
            attempts: 1,
            retry_of: None,
            token: None,
            started_at: None,
            finished_at: None,
        },
    }
}

/// A database with 3 schedules of 40 runs each.
async fn with_runs<B: Backend>() -> (Database<B>, Vec<RunRow>) {
    let mut db = Database::<B>::fresh().await;
    let tasks: Vec<TaskRow> = (1..=3).map(recurring).collect();
    let runs: Vec<RunRow> =
        tasks.iter().flat_map(|task| (1..=40).map(move |number| run(task, number))).collect();
    let batch = HistoryBatch { tasks, runs: runs.clone(), ..db.batch(0, 50) };
    db.writer.store(&batch).await.expect("stored");
    (db, runs)
}

fn occasion(row: &RunRow) -> RunPosition {
    RunPosition {
        scheduled_for: row.view.scheduled_for,
        task_id: row.task_id.clone(),
        incarnation: row.incarnation,
        run: row.view.run,
    }
}

pub(crate) async fn unsuccessful_runs_are_listed_across_tasks<B: Backend>() {
    let (db, runs) = with_runs::<B>().await;
    let reader = db.reader();
    for (statuses, from, to) in [
        (vec![TaskStatus::Failed], None, None),
        (vec![TaskStatus::Failed, TaskStatus::Skipped], Some(at(7)), Some(at(32))),
        (vec![TaskStatus::Cancelled, TaskStatus::Failed, TaskStatus::Skipped], None, Some(at(20))),
    ] {
        let mut expected: Vec<&RunRow> = runs
            .iter()
            .filter(|row| statuses.contains(&row.view.status))
            .filter(|row| from.is_none_or(|from| row.view.scheduled_for >= from))
            .filter(|row| to.is_none_or(|to| row.view.scheduled_for < to))
            .collect();
        expected.sort_by_key(|row| std::cmp::Reverse(occasion(row)));
        let (mut seen, mut after) = (Vec::new(), None);
        loop {
            let query = BadRunQuery { statuses: statuses.clone(), from, to, after, limit: 7 };
            let page = reader.bad_runs(query).await.expect("readable");
            let Some(last) = page.last() else { break };
            after = Some(occasion(last));
            seen.extend(page);
        }
        assert_eq!(seen.iter().collect::<Vec<_>>(), expected, "{statuses:?}");
    }
}

pub(crate) async fn latest_runs_of_several_tasks_are_read_at_once<B: Backend>() {
    let (db, runs) = with_runs::<B>().await;
    let (one, other) = (runs[0].task_id.clone(), runs[119].task_id.clone());
    let ids = vec![one.clone(), "nobody".into(), other.clone()];
    let mut found = db.reader().latest_runs(ids, 3).await.expect("readable");
    found.sort_by_key(|row| (row.task_id.clone(), row.view.run));
    let expected: Vec<RunRow> = runs
        .into_iter()
        .filter(|row| [&one, &other].contains(&&row.task_id) && row.view.run.0 > 37)
        .collect();
    assert_eq!(found, expected);
}

/// The statistics of all hours.
async fn hourly_stats(reader: &impl HistoryRead, by_queue: bool) -> Vec<StatsRow> {
    let (from, to) = (Timestamp::from_micros(0), Timestamp::MAX);
    let query =
        StatsQuery { from, to, by_status: true, by_queue, limit: 1_000, ..StatsQuery::default() };
    reader.stats(query).await.expect("readable")
}

/// Two batches. The first has finished attempts, running attempts and skipped runs. The second
/// finishes the running attempts.
fn stats_batches<B: Backend>(db: &Database<B>) -> [HistoryBatch; 2] {
    let tasks: Vec<TaskRow> = (1..=40).map(recurring).collect();
    let attempts: Vec<AttemptRow> = (1..=40)
        .map(|number| {
            let mut row = attempt(number);
            row.view.opened_at = at(number as i64 * 600);
            row.view.scheduled_for = at(number as i64 * 600 - 2);
            row.view.started_at = Some(row.view.opened_at);
            row.view.finished_at = Some(row.view.opened_at.plus_micros(1_500_000));
            row.view.attempt = 1 + u16::from(number.is_multiple_of(4));
            row
        })
        .collect();
    let mut begun = attempts.clone();
    for row in begun.iter_mut().skip(30) {
        (row.view.outcome, row.view.finished_at) = (None, None);
    }
    let mut ended: Vec<AttemptRow> = attempts.into_iter().skip(30).collect();
    ended.iter_mut().for_each(|row| row.number += 100);
    let runs = tasks.iter().map(|task| {
        let mut run = run(task, 2);
        run.queue = task.view.profile.queue.clone();
        if task.number == 1 {
            // A skipped run can be due in the future.
            run.view.scheduled_for = at(7 * 86_400);
        }
        run
    });
    [
        HistoryBatch { runs: runs.collect(), tasks, attempts: begun, ..db.batch(0, 50) },
        HistoryBatch { attempts: ended, ..db.batch(50, 150) },
    ]
}

pub(crate) async fn statistics_ignore_retried_batches<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let [first, second] = stats_batches(&db);
    db.writer.store(&first).await.expect("stored");
    // Retry after a lost reply, then rewrite all tasks as a new leader would.
    db.writer.store(&first).await.expect("known");
    let again = HistoryBatch { tasks: first.tasks.clone(), ..db.batch(50, 50) };
    db.writer.store(&again).await.expect("stored");
    let reader = db.reader();
    let ended: u64 = hourly_stats(&reader, false).await.iter().map(|row| row.count).sum();
    assert_eq!(ended, 30 + 40, "attempts that have ended, and skipped runs");
    let mut next = db.backend.writer();
    next.open(CLUSTER).await.expect("opens");
    next.store(&second).await.expect("stored");
    db.writer.store(&second).await.expect("known");
    let rows = hourly_stats(&reader, true).await;
    let total = |pick: fn(&StatsRow) -> u64| rows.iter().map(pick).sum::<u64>();
    assert_eq!(total(|row| row.count), 40 + 40);
    assert_eq!(total(|row| row.run_ms), 40 * 1_500);
    assert_eq!(total(|row| row.wait_ms), 30 * 2_000, "retries wait for nothing");
    assert!(
        rows.iter().all(|row| row.run_max_ms == 1_500 || row.status.as_deref() == Some("skipped"))
    );
    assert_eq!(rows.iter().map(|row| row.at).collect::<BTreeSet<_>>().len(), 8, "{rows:?}");
}

/// Without the cap the hour's sum overflows, and every later batch fails.
pub(crate) async fn reported_run_time_is_capped_at_30_days<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 3);
    for row in &mut batch.attempts {
        row.view.started_at = Some(*Timestamp::VALID_RANGE.start());
        row.view.finished_at = Some(*Timestamp::VALID_RANGE.end());
    }
    db.writer.store(&batch).await.expect("stored");
    let run_ms: u64 = hourly_stats(&db.reader(), false).await.iter().map(|row| row.run_ms).sum();
    assert_eq!(run_ms, 3 * 30 * 86_400_000);
}

pub(crate) async fn a_namespace_has_the_rows_of_its_queues_and_no_others<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let queues = ["shop/a", "shop/\u{10ffff}z", "shop", "shop-2/a", "shop0", "shop2/a", "shopa"];
    let mut batch = db.task_batch(1, 7);
    for ((task, attempt), queue) in batch.tasks.iter_mut().zip(&mut batch.attempts).zip(queues) {
        std::sync::Arc::make_mut(&mut task.view.profile).queue = queue.into();
        attempt.queue = queue.into();
    }
    db.writer.store(&batch).await.expect("stored");
    let (reader, queue, limit) = (db.reader(), Some(Box::from("shop/*")), 10);
    let filter = TaskFilter { queue: queue.clone(), ..TaskFilter::default() };
    let tasks =
        reader.tasks(TaskQuery { filter, limit, ..TaskQuery::default() }).await.expect("readable");
    assert_eq!(Vec::from_iter(tasks.iter().map(|it| &*it.profile.queue)), queues[..2]);
    let rows = reader
        .executions(ExecutionQuery { queue, limit, ..ExecutionQuery::default() })
        .await
        .expect("readable");
    assert_eq!(Vec::from_iter(rows.iter().map(|it| &*it.queue)), queues[..2]);
}

/// Checks that migrations backfill the same statistics that the writer produces. `inserts` come
/// from the migration that created `dtask_hours`, and `minutes` added `dtask_minutes`.
pub(crate) async fn check_stats_backfill<B: Backend>(
    inserts: [&'static str; 2],
    minutes: &'static str,
) {
    let mut db = Database::<B>::fresh().await;
    for batch in stats_batches(&db) {
        db.writer.store(&batch).await.expect("stored");
    }
    let written = hourly_stats(&db.reader(), true).await;
    let written_minutes = db.reader().stats(by_minute(None)).await.expect("readable");
    for undo in [
        "DROP TABLE dtask_minutes",
        "DELETE FROM dtask_hours",
        "ALTER TABLE dtask_hours DROP COLUMN first_attempts",
        "ALTER TABLE dtask_hours DROP COLUMN first_wait",
    ] {
        db.backend.execute(undo).await;
    }
    for statement in inserts.into_iter().chain(minutes.split_terminator(";\n")) {
        db.backend.execute(statement).await;
    }
    let reader = db.reader();
    assert_eq!(hourly_stats(&reader, true).await, written);
    assert_eq!(reader.stats(by_minute(None)).await, Ok(written_minutes));
}

fn by_minute(queue: Option<&str>) -> StatsQuery {
    let (queue, to) = (queue.map(Into::into), Timestamp::MAX);
    StatsQuery {
        by_minute: true,
        by_status: true,
        queue,
        to,
        limit: 1_000,
        ..StatsQuery::default()
    }
}

pub(crate) async fn minutes_count_first_attempts_and_expire_after_48_hours<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 8);
    for (row, second) in batch.attempts.iter_mut().zip([0, 10, 0, 59, 0, 59, 0, 61]) {
        (row.view.scheduled_for, row.view.opened_at) = (at(0), at(second));
    }
    batch.attempts[3].view.attempt = 2;
    // The manual retry of an old run has not waited since that run's fire time.
    let mut retry = run(&batch.tasks[5], 1);
    retry.view.cause = RunCause::Retry;
    // A skipped run that was due next week does not make the other minutes expire.
    let mut skipped = run(&batch.tasks[0], 2);
    (skipped.view.scheduled_for, skipped.view.finished_at) = (at(7 * 86_400), Some(at(61)));
    batch.runs.extend([retry, skipped]);
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let mail = async || -> Vec<_> {
        let rows = reader.stats(by_minute(Some("mail"))).await.expect("readable");
        rows.iter().map(|it| (it.at, it.count, it.first_attempts, it.first_wait_ms)).collect()
    };
    assert_eq!(mail().await, [(at(0), 3, 1, 10_000), (at(60), 1, 1, 61_000)]);

    let mut later = db.task_batch(9, 9);
    later.attempts[0].view.opened_at = at(48 * 3_600 + 60);
    db.writer.store(&later).await.expect("stored");
    assert_eq!(mail().await, [(at(60), 1, 1, 61_000)]);
    assert_eq!(hourly_stats(&reader, false).await.iter().map(|row| row.count).sum::<u64>(), 10);
}

pub(crate) async fn executions_are_filtered_by_the_type_of_their_own_task<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 8);
    for task in &mut batch.tasks[3..] {
        std::sync::Arc::make_mut(&mut task.view.profile).kind = "pdf".into();
    }
    // The id of task 6 was reused, and task 7 was deleted.
    (batch.tasks[5].view.serial, batch.tasks[6].deleted) = (100, true);
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let pdf = ExecutionQuery { kind: Some("pdf".into()), limit: 10, ..ExecutionQuery::default() };
    let mail = ExecutionQuery { queue: Some("mail".into()), newest_first: true, ..pdf.clone() };
    let ended = vec![Some(AttemptOutcome::Succeeded), Some(AttemptOutcome::Failed)];
    let ended = ExecutionQuery { outcomes: ended, ..pdf.clone() };
    for (query, found, third) in
        [(pdf, &[4, 5, 7, 8][..], 3), (mail, &[8, 4], 4), (ended, &[4, 5, 7, 8], 3)]
    {
        let rows = reader.executions(query.clone()).await.expect("readable");
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.view.token.0)), found);
        let page = |limit| ExecutionQuery { kind: None, limit, ..query.clone() };
        assert_eq!(reader.page_end(page(3)).await, Ok(Some(Token(third))));
        assert_eq!(reader.page_end(page(9)).await, Ok(None));
    }
    let labels = reader.labels(vec!["task-000007".into(), "unknown".into()]).await;
    assert_eq!(labels, Ok(vec![TaskSummary::from(&batch.tasks[6].view)]));
}

pub(crate) async fn runs_of_a_task_are_filtered_by_due_time<B: Backend>() {
    let (db, runs) = with_runs::<B>().await;
    let (task_id, from, to) = (runs[0].task_id.clone(), Some(at(7)), Some(at(10)));
    let query = RunQuery { task_id, from, to, limit: 10, ..RunQuery::default() };
    let rows = db.reader().runs(query).await.expect("readable");
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.view.run.0)), [7, 8, 9]);
}

/// Extracts the two backfill statements of a migration.
pub(crate) fn inserts(migration: &'static str) -> [&'static str; 2] {
    let begin = migration.find("INSERT INTO").expect("it counts");
    let mut statements = migration[begin..].split(';').map(str::trim);
    [(); 2].map(|()| statements.next().expect("two of them"))
}
