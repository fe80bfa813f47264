//! Contract case for counting a queue's tasks by status.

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
