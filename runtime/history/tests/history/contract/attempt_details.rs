//! Contract case for an attempt's last progress, chosen retry delay and error class.

use dtask_core::frame::Progress;
use dtask_core::state::view::{BackoffView, ProgressView};

use super::*;

pub(crate) async fn every_read_of_an_attempt_has_its_details<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 2);
    let value = Progress::new(40, "größer \0 🚀").with_data("{\"n\": 1e400, \"é\": \"\\n\"}");
    batch.attempts[0].view.progress = Some(Box::new(ProgressView { value, at: at(3) }));
    batch.attempts[0].view.retry_delay_ms = Some(0);
    batch.attempts[0].view.backoff = Some(BackoffView { from: at(4), until: at(5) });
    batch.attempts[0].view.error_class = "shop.Déclined".into();
    db.writer.store(&batch).await.expect("stored");
    let (reader, stored) = (db.reader(), &batch.attempts[0]);
    assert_eq!(reader.execution(Token(1)).await, Ok(Some(stored.clone())));
    let task = reader.stored_task(&stored.task_id, true).await.expect("readable");
    assert_eq!(task.execution.as_ref(), Some(stored));
    let list = reader.executions(ExecutionQuery { limit: 9, ..ExecutionQuery::default() }).await;
    assert_eq!(list.expect("readable")[0].view.progress, stored.view.progress);
    let latest = reader.latest_attempts(vec![stored.task_id.clone()]).await;
    assert_eq!(latest.expect("readable")[0].view.error_class, stored.view.error_class);
    let of_run = reader.run_attempts(&stored.task_id, 1, RunNumber(1), None, 9).await;
    assert_eq!(of_run.expect("readable")[0].view.retry_delay_ms, Some(0));
    assert_eq!(db.backend.numbers("SELECT count(details) FROM execution_logs").await, [1]);
}
