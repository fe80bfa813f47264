//! The database interface and the slice size that all deletions of history share.

use dtask_core::time::Timestamp;

/// Rows deleted per statement: the size of a batch, so that sweeping keeps up with writing.
pub(super) const SLICE: i64 = 2_000;

/// A database connection and the SQL dialect that a sweep needs.
pub(super) trait SweepBackend {
    /// The expression for a task's `retain`, exactly as in the index `tasks_to_forget`.
    const RETAIN: &'static str;
    /// The literal of an empty blob.
    const NO_BYTES: &'static str;

    fn time_literal(at: Timestamp) -> String;

    async fn number(&mut self, sql: String) -> Result<Option<i64>, String>;

    /// Runs a statement, and returns the number of rows that it changed.
    async fn delete(&mut self, sql: String) -> Result<i64, String>;
}
