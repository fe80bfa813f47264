//! Contract cases for reads that run concurrently with the writer.

use super::*;

pub(crate) async fn a_reader_sees_whole_batches_while_the_writer_writes<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let reader = db.reader();
    let writing = tokio::spawn(async move {
        for batch in 0..20 {
            let (first, last) = (batch * 100 + 1, (batch + 1) * 100);
            db.writer.store(&db.task_batch(first, last)).await.expect("stored");
        }
        db
    });
    let mut reads = 0;
    while !writing.is_finished() {
        assert_eq!(count(&reader).await % 100, 0, "a batch is seen whole or not at all");
        reads += 1;
    }
    let _db = writing.await.expect("it ends");
    assert!(reads > 0);
    assert_eq!(count(&reader).await, 2_000);
}

pub(crate) async fn covers_waits_for_the_cursor<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let reader = db.reader();
    assert!(
        reader.covers(0, Duration::ZERO).await || reader.covers(0, Duration::from_secs(5)).await
    );
    assert!(!reader.covers(5, Duration::from_millis(30)).await);
    db.writer.store(&db.task_batch(1, 5)).await.expect("stored");
    assert!(reader.covers(5, Duration::from_secs(5)).await);
    assert!(!reader.covers(6, Duration::from_millis(30)).await);
}
