//! Contract cases for bulk actions in the audit log, and for its retention.

use dtask_core::grant::BulkAction;
use dtask_core::state::AuditAction::{self, Cancel, Pause, Resume};
use dtask_core::state::BulkPart;
use dtask_core::state::outbox::AuditRow;
use dtask_history::Cleanup;
use dtask_history::read::AuditQuery;

use super::*;

const FILTER: &str = "queue=\"it's\"";

fn in_bulk(number: u64, action: AuditAction, target: &str) -> AuditRow {
    let mut row = audit_row(number, number as i64, action, target);
    let action = BulkAction { id: 7, filter: FILTER.into() };
    row.entry.bulk = Some(Box::new(BulkPart { action, is_schedule: target == "nightly" }));
    row
}

/// The action, target and number of tasks of each entry, read one page at a time.
async fn listed(reader: &impl HistoryRead, target: Option<&str>) -> Vec<String> {
    let mut query = AuditQuery { target: target.map(Box::from), limit: 1, ..Default::default() };
    let mut all = Vec::new();
    while let Some(row) = reader.audit(query.clone()).await.expect("read").pop() {
        assert!(row.bulk.as_ref().is_none_or(|(filter, _)| **filter == *FILTER), "{row:?}");
        query.after = Some((row.at, row.change));
        all.push(format!("{} {} {}", row.action, row.target, row.bulk.map_or(0, |it| it.1)));
    }
    all
}

pub(crate) async fn bulk_action_is_one_record_that_each_task_shows<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let first = vec![in_bulk(1, Pause, "nightly"), in_bulk(2, Pause, "a")];
    let first = HistoryBatch { audit_entries: first, ..db.batch(0, 2) };
    let second = vec![in_bulk(3, Pause, "b"), audit_row(4, 4, Resume, "a")];
    let second = HistoryBatch { audit_entries: second, ..db.batch(2, 4) };
    for batch in [&first, &first, &second] {
        db.writer.store(batch).await.expect("stored");
    }
    let reader = db.reader();
    assert_eq!(listed(&reader, None).await, ["resume a 0", "pause nightly 0", "pause  3"]);
    assert_eq!(listed(&reader, Some("a")).await, ["resume a 0", "pause a 3"]);
    let pauses = reader.audit_around("a", &[Pause, Resume], window(3, 3, 9)).await.expect("read");
    assert_eq!(Vec::from_iter(pauses.iter().map(|row| row.number)), [2, 4]);

    // An erase also deletes, but is still one action.
    let erase = vec![in_bulk(5, AuditAction::Erase, "c"), in_bulk(6, AuditAction::Delete, "c")];
    db.writer
        .store(&HistoryBatch { audit_entries: erase, ..db.batch(4, 6) })
        .await
        .expect("stored");
    assert_eq!(listed(&reader, None).await[..2], ["erase  1", "resume a 0"]);
}

pub(crate) async fn audit_retention_spares_tokens_and_pauses_that_last<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let entries = [
        (Pause, "task-000001"),
        (Resume, "task-000001"),
        (Pause, "task-000002"),
        (AuditAction::UpdateSettings, ""),
        (Pause, "task-000003"),
    ];
    let rows =
        (1..).zip(entries).map(|(n, (action, target))| audit_row(n, n as i64, action, target));
    let rest = [in_bulk(6, Cancel, "b"), audit_row(7, 20, Resume, "task-000002")];
    let batch = HistoryBatch { audit_entries: rows.chain(rest).collect(), ..db.task_batch(1, 7) };
    db.writer.store(&batch).await.expect("stored");
    db.backend.execute("UPDATE tasks SET every = 1000 WHERE id < 'task-000003'").await;
    let reader = db.reader();
    assert_eq!(reader.count_expired_audit(at(10)).await, Ok(4));
    // The time of the newest deleted entry is recorded, and a longer retention does not undo that.
    for (before, newest) in [(0, None), (3, Some(2)), (10, Some(6)), (1, Some(6))] {
        assert!(!db.writer.clean(Cleanup::Audit { before: at(before) }).await.expect("swept"));
        assert_eq!(reader.audited_since().await, Ok(newest.map(|it| at(it).plus_micros(1))));
    }
    let left = ["resume task-000002 0", "update_settings  0", "pause task-000002 0"];
    assert_eq!(listed(&reader, None).await, left);
    assert_eq!(listed(&reader, Some("b")).await, [""; 0]);
}

pub(crate) async fn audit_table_has_each_task_of_a_bulk_action<B: Backend>() {
    const PAUSED: &str =
        "SELECT count(*), count(DISTINCT target) FROM dtask_audit WHERE act = 'pause'";
    let mut db = Database::<B>::fresh().await;
    let audit_entries = (1..=4_100).map(|n| in_bulk(n, Pause, &format!("t{n}"))).collect();
    db.writer.store(&HistoryBatch { audit_entries, ..db.batch(0, 4_100) }).await.expect("stored");
    // Below feature level 4, no copies were written.
    db.backend.execute("DELETE FROM dtask_audit").await;
    assert!(db.writer.clean(Cleanup::AuditCopies).await.expect("copied"));
    let audit_entries = vec![in_bulk(4_101, Pause, "a"), in_bulk(4_102, Pause, "nightly")];
    db.writer
        .store(&HistoryBatch { audit_entries, ..db.batch(4_100, 4_102) })
        .await
        .expect("stored");
    assert_eq!(db.backend.numbers(PAUSED).await, [2_002, 2_002]);
    while db.writer.clean(Cleanup::AuditCopies).await.expect("copied") {}
    assert_eq!(db.backend.numbers(PAUSED).await, [4_102, 4_102]);

    let reader = db.reader();
    assert_eq!(listed(&reader, None).await, ["pause nightly 0", "pause  4102"]);
    assert_eq!(listed(&reader, Some("a")).await, ["pause a 4102"]);
    assert_eq!(
        reader.audit_around("a", &[Pause], window(0, 5_000, 9)).await.map(|it| it.len()),
        Ok(1)
    );
    assert_eq!(reader.count_expired_audit(at(5_000)).await, Ok(2));
    while db.writer.clean(Cleanup::Audit { before: at(5_000) }).await.expect("swept") {}
    assert!(!db.writer.clean(Cleanup::AuditCopies).await.expect("copied"));
    assert_eq!(db.backend.numbers(PAUSED).await, [0, 0]);
}

pub(crate) async fn audit_table_is_complete_after_a_return_to_level_3<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    for number in 1..=4 {
        let audit_entries = vec![in_bulk(number, Pause, &format!("t{number}"))];
        let batch = HistoryBatch { audit_entries, ..db.batch(number - 1, number) };
        db.writer.store(&batch).await.expect("stored");
        if number % 2 == 0 {
            // This batch was written at level 3.
            let newest =
                "DELETE FROM dtask_audit WHERE change = (SELECT max(change) FROM dtask_audit)";
            db.backend.execute(newest).await;
        }
    }
    while db.writer.clean(Cleanup::AuditCopies).await.expect("copied") {}
    assert_eq!(db.backend.numbers("SELECT count(*) FROM dtask_audit").await, [4]);
}
