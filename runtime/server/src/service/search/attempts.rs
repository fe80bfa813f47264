//! Searches the stored attempts by time and by task type, neither of which has an index.

use dtask_core::id::Token;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::time::Timestamp;
use dtask_history::read::{ExecutionQuery, HistoryRead, HistoryUnavailable};

/// How many attempts each step of a search by type examines. A common type fills its page in the
/// first step. The total of 100,000 limits the work of one request.
const STEPS: [u32; 4] = [2_000, 8_000, 30_000, 60_000];

/// A range of `opened_at` times. It includes `from` and excludes `to`.
#[derive(Clone, Copy)]
pub(in crate::service) struct OpenedRange {
    pub(in crate::service) from: Option<Timestamp>,
    pub(in crate::service) to: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(in crate::service) struct SearchResult {
    pub(in crate::service) rows: Vec<AttemptRow>,
    /// The last attempt that was examined, if the search stopped before it had filled its page.
    pub(in crate::service) stopped_at: Option<Token>,
}

/// The attempts that match a query and whose `opened_at` is in the range `span`.
pub(in crate::service) async fn search_attempts(
    history: &dyn HistoryRead,
    query: &ExecutionQuery,
    span: OpenedRange,
) -> Result<SearchResult, HistoryUnavailable> {
    let query = in_range(history, query, span).await?;
    match query.kind {
        Some(_) => by_type(history, query).await,
        None => Ok(SearchResult { rows: history.executions(query).await?, stopped_at: None }),
    }
}

/// Narrows a query to the attempts whose `opened_at` is in the range `span`.
pub(in crate::service) async fn in_range(
    history: &dyn HistoryRead,
    query: &ExecutionQuery,
    span: OpenedRange,
) -> Result<ExecutionQuery, HistoryUnavailable> {
    let first = token_at(history, span.from).await?;
    let end = token_at(history, span.to).await?;
    let last_before = first.map(|first| Token(first.0.saturating_sub(1)));
    let after = query.after.max(last_before);
    let before = query.before.into_iter().chain(end).min();
    Ok(ExecutionQuery { after, before, ..query.clone() })
}

/// Applies the type filter to a limited number of the rows that match the other filters.
async fn by_type(
    history: &dyn HistoryRead,
    mut rest: ExecutionQuery,
) -> Result<SearchResult, HistoryUnavailable> {
    let mut found = SearchResult::default();
    for limit in STEPS {
        let end = history.page_end(ExecutionQuery { kind: None, limit, ..rest.clone() }).await?;
        let mut step = rest.clone();
        match end {
            Some(end) if rest.newest_first => {
                (step.after, rest.before) = (Some(Token(end.0.saturating_sub(1))), Some(end));
            }
            Some(end) => (step.before, rest.after) = (Some(Token(end.0 + 1)), Some(end)),
            None => {}
        }
        let rows = history.executions(step).await?;
        rest.limit = rest.limit.saturating_sub(rows.len() as u32);
        found.rows.extend(rows);
        found.stopped_at = end.filter(|_| rest.limit > 0);
        if found.stopped_at.is_none() {
            break;
        }
    }
    Ok(found)
}

/// The id of the first attempt whose `opened_at` is at or after `at`. Ids increase with time, so a
/// binary search finds it in about 30 single-row reads.
async fn token_at(
    history: &dyn HistoryRead,
    at: Option<Timestamp>,
) -> Result<Option<Token>, HistoryUnavailable> {
    let Some(at) = at else { return Ok(None) };
    let newest = ExecutionQuery { newest_first: true, limit: 1, ..ExecutionQuery::default() };
    let newest = history.executions(newest).await?;
    // Attempts below `low` are earlier than `at`, and those from `high` on are not.
    let (mut low, mut high) = (0, newest.first().map_or(0, |row| row.view.token.0 + 1));
    while low < high {
        let middle = low + (high - low) / 2;
        match history.opened(Token(middle)).await? {
            Some((token, opened)) if opened < at => low = token.0 + 1,
            Some(_) | None => high = middle,
        }
    }
    Ok(Some(Token(low)))
}
