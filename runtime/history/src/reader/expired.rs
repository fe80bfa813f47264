//! Counts the history that the default retention would delete, with the conditions that delete it.

use dtask_core::state::Retention;
use dtask_core::time::Timestamp;

use super::{HistoryReader, ReadBackend};
use crate::columns::{self, Columns};
use crate::default_sweep::{self, PagedSweep};
use crate::read::{ExpiredTasks, HistoryUnavailable};
use crate::sql::Sql;

/// The tasks of one query, which stays far below the time limit of a statement.
const WINDOW: i64 = 20_000;

impl<S: ReadBackend> HistoryReader<S> {
    pub(super) async fn expired_tasks<D: PagedSweep>(
        &self,
        now: Timestamp,
        retention: Retention,
        after: String,
    ) -> Result<Option<ExpiredTasks>, HistoryUnavailable> {
        let end = Sql::new(default_sweep::window_end::<D>(&after, WINDOW));
        let end = self.first(end, |row| Ok(row.text("id")?.map(String::from))).await?;
        let Some(last) = end.flatten() else { return Ok(None) };
        let counts =
            Sql::new(default_sweep::expired::<D>(now, retention, (&after, &last)).counts());
        let count = |row: &dyn Columns| {
            Ok((row.text("status")?.unwrap_or_default().to_owned(), columns::number(row, "count")?))
        };
        Ok(Some((last, self.all(counts, count).await?)))
    }
}
