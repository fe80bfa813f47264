//! Searches tasks by a prefix of their id or name.

use dtask_client::api::ApiError;
use dtask_core::state::view::TaskView;
use dtask_history::read::SearchPosition;
use dtask_proto::v1;

use super::scan::ListParams;
use crate::service::Api;
use crate::service::page::PagePosition;

/// The id or name under which a task is listed: the first in sort order that starts with `prefix`.
pub(super) fn first_match<'a>(prefix: &str, task: &'a TaskView) -> Option<&'a str> {
    [&*task.id, &*task.name].into_iter().filter(|word| word.starts_with(prefix)).min()
}

impl Api {
    /// A page of matching tasks, sorted by the matching id or name. While the database is
    /// unavailable, only live tasks are searched.
    pub(super) async fn search_by_prefix(
        &self,
        prefix: Box<str>,
        walk: ListParams,
        place: Option<PagePosition>,
        level: Option<bool>,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let after = match place {
            Some(PagePosition::Scan(cursor)) => return self.scan(walk, cursor).await,
            Some(PagePosition::Prefix(found)) => Some(found),
            Some(_) | None => None,
        };
        // A page token names the last row before filtering, which may be outside the scope.
        if self.context.prefix_may_exceed_scope() {
            return self.scan(walk, 0).await;
        }
        let Some((history, unstored)) = self.listable(&walk, level).await? else {
            return self.scan(walk, 0).await;
        };
        let rows = match history.search(&prefix, after.clone(), walk.limit + 1).await {
            Ok(rows) => rows,
            Err(away) => {
                self.history_failed(&away);
                return self.scan(walk, 0).await;
            }
        };
        let key = |text, row: &TaskView| SearchPosition {
            text,
            created_at: row.created_at,
            id: row.id.clone(),
        };
        let on_page = |row: &TaskView| {
            Some(key(first_match(&prefix, row)?.into(), row))
                .filter(|key| Some(key) > after.as_ref())
        };
        let rows = rows.into_iter().map(|(text, row)| (key(text, &row), row)).collect();
        let rows = self.add_unstored(rows, &unstored, &walk, on_page, |_, _| {}).await?;
        let rows =
            rows.into_iter().map(|(found, row)| (PagePosition::Prefix(found), row)).collect();
        self.page_of_rows(history, rows, &unstored, walk).await
    }
}
