//! Applies the cluster's default retention to tasks without a `retain` of their own (P17.9).
//!
//! An index of these tasks by their end would slow the writes of every cluster. A pass therefore
//! reads the table in the order of its primary key, one window of tasks at a time.

use dtask_core::time::Timestamp;

use super::sweep::{SLICE, SweepBackend, statements};
use super::writer::DefaultSweep;

pub(super) trait PagedSweep: SweepBackend {
    /// The part of `tasks.id` before its first `~`: the task that created a step or notification.
    const CREATOR: &'static str;

    fn literal(text: &str) -> String;

    async fn text(&mut self, sql: String) -> Result<Option<String>, String>;
}

/// Deletes expired rows of the next window of tasks. Returns whether the pass has more to do.
pub(super) async fn slice<D: PagedSweep>(
    database: &mut D,
    now: Timestamp,
    pass: &mut DefaultSweep,
) -> Result<bool, String> {
    let after = D::literal(&pass.after);
    let window = format!("SELECT id FROM tasks WHERE id > {after} ORDER BY id LIMIT {SLICE}");
    let Some(last) = database.text(format!("SELECT max(id) FROM ({window}) w")).await? else {
        return Ok(false);
    };
    let retain_ms = i64::try_from(pass.retention.retain_ms).unwrap_or(i64::MAX);
    let before = D::time_literal(now.plus_micros(retain_ms.saturating_mul(-1_000)));
    let since = D::time_literal(pass.retention.since);
    let (retain, creator) = (D::RETAIN, D::CREATOR);
    // A step keeps its workflow's old `retain`, so the workflow's current one counts too.
    let tasks = format!(
        "FROM tasks WHERE id > {after} AND id <= {} AND {retain} IS NULL \
         AND (finished_at IS NULL OR finished_at >= {since}) \
         AND (id NOT LIKE '%~%' OR \
         (SELECT {retain} FROM tasks creator WHERE creator.id = {creator}) IS NULL)",
        D::literal(&last)
    );
    let mut deleted = 0;
    for sql in statements(&tasks, &before, Some(&since)) {
        deleted += database.delete(sql).await?;
        if deleted >= SLICE {
            return Ok(true);
        }
    }
    pass.after = last;
    Ok(true)
}
