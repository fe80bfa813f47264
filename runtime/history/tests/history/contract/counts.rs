//! Contract cases for counting tasks and first attempts.

use super::*;
use crate::rows::profile;

pub(crate) async fn status_counts_cover_the_current_tasks_of_one_queue<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let row = |number, queue, status| {
        let mut row = one_shot(number);
        (row.view.profile, row.view.status) = (profile("exec", queue).into(), status);
        row
    };
    let tasks = (1..=25).map(|number| row(number, "mail", TaskStatus::Succeeded)).collect();
    db.writer.store(&HistoryBatch { tasks, ..db.batch(0, 25) }).await.expect("stored");
    let tasks = vec![
        TaskRow { number: 26, ..row(1, "mail", TaskStatus::Failed) },
        TaskRow { number: 27, ..row(2, "shop/mail", TaskStatus::Succeeded) },
        TaskRow { number: 28, deleted: true, ..row(3, "mail", TaskStatus::Succeeded) },
    ];
    db.writer.store(&HistoryBatch { tasks, ..db.batch(25, 28) }).await.expect("stored");
    let reader = db.reader();
    let mut counts = reader.status_counts("mail").await.expect("readable");
    counts.sort_by_key(|(_, count)| *count);
    assert_eq!(counts, [(TaskStatus::Failed, 1), (TaskStatus::Succeeded, 22)]);
    assert_eq!(reader.status_counts("shop/mail").await, Ok(vec![(TaskStatus::Succeeded, 1)]));
    assert_eq!(reader.status_counts("unused").await, Ok(Vec::new()));
}

pub(crate) async fn reused_id_does_not_hide_a_first_attempt<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // One batch has run 2 of two tasks with the same id. Only that of the first is a retry.
    let mut batch = db.task_batch(1, 2);
    for (row, cause) in batch.attempts.iter_mut().zip([RunCause::Retry, RunCause::Trigger]) {
        (row.task_id, row.run, row.view.run) = ("report".into(), RunNumber(2), RunNumber(2));
        let last = one_shot(1).view.last_run.expect("it has run");
        batch.runs.push(RunRow {
            payload: OwnPayload::Unrecorded,
            number: row.number,
            task_id: row.task_id.clone(),
            incarnation: row.incarnation,
            queue: row.queue.clone(),
            kind: Box::default(),
            view: RunView { run: row.run, cause, ..last },
        });
    }
    db.writer.store(&batch).await.expect("stored");
    let first_attempts = "SELECT CAST(sum(first_attempts) AS bigint) FROM dtask_hours";
    assert_eq!(db.backend.numbers(first_attempts).await, [1]);
}
