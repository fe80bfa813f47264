//! Contract cases for database ownership: the claiming cluster, its epoch and the schema version.

use super::*;

pub(crate) async fn other_cluster_cannot_open_or_write<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut other = db.backend.writer();
    let error = other.open(ClusterId(0xbeef)).await.expect_err("foreign");
    assert!(
        matches!(error, WriteError::ForeignCluster { found: 0xfeed, ours: 0xbeef, .. }),
        "{error}"
    );
    assert!(error.to_string().contains("000000000000feed"), "{error}");
    let batch = HistoryBatch { cluster: ClusterId(0xbeef), ..db.task_batch(1, 2) };
    let error = db.writer.store(&batch).await.expect_err("foreign");
    assert!(matches!(error, WriteError::ForeignCluster { .. }), "{error}");
    assert_eq!(count(&db.reader()).await, 0);
    assert_eq!(db.reader().claim().await, Ok(Some((CLUSTER, db.cursor.epoch))));
}

pub(crate) async fn schema_of_a_newer_release_is_accepted<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // Simulate a leader of a newer release, which records its migrations.
    db.backend.execute(B::NEWER_MIGRATION).await;
    assert_eq!(db.writer.open(CLUSTER).await.expect("opens"), db.cursor);
    db.writer.store(&db.task_batch(1, 2)).await.expect("stored");
}

pub(crate) async fn missing_cursor_row_starts_a_new_epoch<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.backend.execute("DELETE FROM dtask_cursor").await;
    let error = db.writer.store(&db.task_batch(1, 2)).await.expect_err("nobody's");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    let cursor = db.writer.open(CLUSTER).await.expect("opens");
    assert!(cursor.through == 0 && cursor.epoch != db.cursor.epoch, "{cursor:?}");
}

pub(crate) async fn batch_for_another_epoch_is_refused<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let batch = HistoryBatch { epoch: db.cursor.epoch + 1, ..db.task_batch(1, 2) };
    let error = db.writer.store(&batch).await.expect_err("another database");
    assert!(matches!(error, WriteError::ForeignEpoch { .. }), "{error}");
    assert_eq!(count(&db.reader()).await, 0);
}

pub(crate) async fn closed_database_can_be_read_and_reopened<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.writer.store(&db.task_batch(1, 3)).await.expect("stored");
    db.writer.close().await;
    let reader = db.reader();
    assert_eq!(count(&reader).await, 3);
    let error = db.writer.store(&db.task_batch(4, 5)).await.expect_err("closed");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    assert_eq!(
        db.writer.open(CLUSTER).await.expect("opens"),
        CursorPosition { through: 3, ..db.cursor }
    );
    db.writer.store(&db.task_batch(4, 5)).await.expect("stored");
    assert_eq!(count(&reader).await, 5);
}
