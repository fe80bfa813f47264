//! Writes a batch's entries in the span index, which records the key ranges in which each filter
//! value occurs (see [`spans`](crate::spans)).

use dtask_core::state::outbox::{AttemptRow, HistoryBatch, TaskRow};
use rusqlite::Connection;

use super::row::RowBinder;
use crate::spans::{EXECUTION_QUEUES, SpanIndex, TASK_QUEUES, TASK_TAGS, TASK_TYPES, WORKERS, tag};
use crate::sql::signed;
use crate::tables::BindRow as _;

const INSERT: &str = "INSERT OR IGNORE INTO dtask_spans (list, word, span) VALUES (?, ?, ?)";

/// Indexes the batch's rows. A row that lost to a newer version is indexed too, which only costs a
/// query one extra span.
pub(super) fn index_batch(db: &Connection, batch: &HistoryBatch) -> rusqlite::Result<()> {
    let creation = |row: &TaskRow| row.view.created_at.as_micros();
    let token = |row: &AttemptRow| signed(row.view.token.0);
    let (tasks, attempts) = (&batch.tasks, &batch.attempts);
    insert_spans(db, TASK_TYPES, tasks.iter().map(|row| (&*row.view.profile.kind, creation(row))))?;
    insert_spans(
        db,
        TASK_QUEUES,
        tasks.iter().map(|row| (&*row.view.profile.queue, creation(row))),
    )?;
    let tags = tasks.iter().flat_map(|row| {
        let at = creation(row);
        row.view.profile.about.tags.iter().map(move |own| (tag(own), at))
    });
    let tags: Vec<_> = tags.collect();
    insert_spans(db, TASK_TAGS, tags.iter().map(|(tag, at)| (&**tag, *at)))?;
    insert_spans(db, WORKERS, attempts.iter().map(|row| (&*row.view.worker, token(row))))?;
    insert_spans(db, EXECUTION_QUEUES, attempts.iter().map(|row| (&*row.queue, token(row))))
}

fn insert_spans<'b>(
    db: &Connection,
    list: SpanIndex,
    rows: impl Iterator<Item = (&'b str, i64)>,
) -> rusqlite::Result<()> {
    let mut found: Vec<(&str, i64)> = Vec::new();
    for (word, number) in rows {
        let entry = (word, list.span(number));
        // Adjacent rows usually have the same entry.
        if found.last() != Some(&entry) {
            found.push(entry);
        }
    }
    // Insert in B-tree order, without duplicates.
    found.sort_unstable();
    found.dedup();
    let mut row = RowBinder::new(db, INSERT)?;
    for (word, span) in found {
        row.text(list.name).text(word).signed(span);
        row.store()?;
    }
    Ok(())
}
