//! The read that checks resent submits.

use dtask_core::state::DroppedRows;
use dtask_core::state::outbox::{HistoryBatch, HistoryGap};
use dtask_history::HistoryWriter as _;
use dtask_history::read::{HistoryRead as _, ResentId};

use super::{Backend, Database};

pub(crate) async fn stored_ids_come_with_the_cursor_and_the_losses<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    for statement in B::REJECT_BAD {
        db.backend.execute(statement).await;
    }
    let mut batch = db.task_batch(1, 4);
    batch.tasks[0].view.payload = "12345".into();
    batch.tasks[1].deleted = true;
    batch.tasks[1].view.payload = "".into();
    batch.tasks[2].view.name = "bad".into();
    batch.tasks[3].view.payload = "12345".into();
    db.writer.store(&batch).await.expect("stored");

    // More ids than one statement takes, in the reverse of the table's order.
    let resent = |number: u64| ResentId {
        id: format!("task-{number:06}").into(),
        payload_bytes: if number == 4 { 2 } else { 5 },
    };
    let reader = db.reader();
    let mut stored = reader.stored_ids((1..=600).rev().map(resent).collect()).await.expect("read");
    stored.reverse();
    assert!(stored.iter().all(|id| (id.epoch, id.through) == (db.cursor.epoch, 4)));
    assert_eq!(stored[0].row.as_ref(), Some(&batch.tasks[0]));
    assert_eq!(stored[1].row.as_ref(), Some(&batch.tasks[1]));
    assert_eq!(stored[3].row.as_ref().expect("a row").view.payload, "123");
    assert_eq!(stored.iter().filter(|id| id.row.is_some()).count(), 3);
    let losses: Vec<_> = stored[..5].iter().map(|id| id.lost_through).collect();
    assert_eq!(losses, [0, 0, 3, 0, 0], "a rejected row affects only its own id");

    let gap = Some(HistoryGap { from: 5, to: 9, dropped: DroppedRows::default() });
    db.writer.store(&HistoryBatch { gap, ..db.batch(4, 9) }).await.expect("stored");
    let stored = reader.stored_ids(vec![resent(1), resent(7)]).await.expect("read");
    assert_eq!(Vec::from_iter(stored.iter().map(|id| (id.through, id.lost_through))), [(9, 9); 2]);

    db.backend.execute("DELETE FROM dtask_cursor").await;
    reader.stored_ids(vec![resent(1)]).await.expect_err("the database proves nothing");
}
