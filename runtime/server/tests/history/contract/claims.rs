//! The contract's part about whose a database is: who claimed it, with which tables, and that nobody
//! else moves it.

use super::*;

pub(crate) async fn only_the_cluster_that_claimed_a_database_opens_or_moves_it<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut stranger = db.backend.writer();
    let error = stranger.open(ClusterId(0xbeef)).await.expect_err("foreign");
    assert!(
        matches!(error, WriteError::ForeignCluster { found: 0xfeed, ours: 0xbeef, .. }),
        "{error}"
    );
    assert!(error.to_string().contains("000000000000feed"), "{error}");
    let batch = HistoryBatch { cluster: ClusterId(0xbeef), ..db.lives(1, 2) };
    let error = db.writer.store(&batch).await.expect_err("foreign");
    assert!(matches!(error, WriteError::ForeignCluster { .. }), "{error}");
    assert_eq!(count(&db.reader()).await, 0);
    assert_eq!(db.reader().claim().await, Ok(Some((CLUSTER, db.cursor.epoch))));
}

pub(crate) async fn tables_of_a_newer_program_are_used_as_they_are<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // As if a newer program had led: it adds tables and columns, and notes that it did.
    db.backend.execute(B::NEWER_MIGRATION).await;
    assert_eq!(db.writer.open(CLUSTER).await.expect("opens"), db.cursor);
    db.writer.store(&db.lives(1, 2)).await.expect("stored");
}

pub(crate) async fn a_database_without_its_rows_begins_anew<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.backend.execute("DELETE FROM dtask_cursor").await;
    let error = db.writer.store(&db.lives(1, 2)).await.expect_err("nobody's");
    assert!(matches!(error, WriteError::Away(_)), "{error}");
    let cursor = db.writer.open(CLUSTER).await.expect("opens");
    assert!(cursor.through == 0 && cursor.epoch != db.cursor.epoch, "{cursor:?}");
}

pub(crate) async fn a_batch_for_another_epoch_is_refused_and_stores_nothing<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let batch = HistoryBatch { epoch: db.cursor.epoch + 1, ..db.lives(1, 2) };
    let error = db.writer.store(&batch).await.expect_err("another database");
    assert!(matches!(error, WriteError::ForeignEpoch { .. }), "{error}");
    assert_eq!(count(&db.reader()).await, 0);
}

pub(crate) async fn a_database_whose_writer_has_gone_is_read_and_goes_on_with_the_next<
    B: Backend,
>() {
    let mut db = Database::<B>::fresh().await;
    db.writer.store(&db.lives(1, 3)).await.expect("stored");
    db.writer.close().await;
    let reader = db.reader();
    assert_eq!(count(&reader).await, 3);
    let error = db.writer.store(&db.lives(4, 5)).await.expect_err("closed");
    assert!(matches!(error, WriteError::Away(_)), "{error}");
    assert_eq!(db.writer.open(CLUSTER).await.expect("opens"), Cursor { through: 3, ..db.cursor });
    db.writer.store(&db.lives(4, 5)).await.expect("stored");
    assert_eq!(count(&reader).await, 5);
}
