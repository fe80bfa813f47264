//! Lists of executions: the history database's rows, overlaid with the attempts in memory (P8.7).

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, Reason};
use dtask_core::id::{RunNumber, Token};
use dtask_core::namespace;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::AttemptView;
use dtask_core::time::Timestamp;
use dtask_history::read::{ExecutionQuery, RejectedQuery, TaskSummary};
use dtask_proto::v1;
use futures_util::{StreamExt as _, stream};

use super::labels::TaskLabels;
use super::runs::{in_order, is_current_incarnation};
use super::stored::RejectedRows;
use crate::service::page::{CONCURRENT_LOOKUPS, PagePosition, PageSize, cut};
use crate::service::replies::LiveTask;
use crate::service::search::{OpenedRange, SearchResult, search_attempts};
use crate::service::{Api, page};

impl Api {
    /// A page of executions, of one task or of all.
    pub(in crate::service) async fn executions(
        &self,
        mut request: v1::ListExecutionsRequest,
    ) -> Result<v1::ListExecutionsResponse, ApiError> {
        let limit = page::size(request.page_size)?;
        let newest_first = page::newest_first(&request.order_by, "id", false)?;
        let full = page::is_full(request.view)?;
        let token = std::mem::take(&mut request.page_token);
        request.page_size = None;
        let time = |micros: &mut Option<i64>| micros.take().map(Timestamp::from_micros);
        // The range is not part of the fingerprint, because a relative time differs on each page.
        let span = OpenedRange { from: time(&mut request.from), to: time(&mut request.to) };
        let in_view =
            |view| page::fingerprint(&v1::ListExecutionsRequest { view, ..request.clone() });
        let fingerprint = in_view(request.view);
        let place = match PagePosition::read_in_any_view(&token, in_view)? {
            Some(PagePosition::Execution(token)) => Some(token),
            Some(_) | None => None,
        };
        let mut query = execution_query(&request, newest_first, place, limit + 1)?;
        let mut only = None;
        match &query.task_id {
            Some(id) => only = self.check_task_scope(id).await?,
            None => query.queue = self.context.restrict_executions(query.queue.take())?,
        }
        let live = match &query.task_id {
            Some(id) => {
                self.check_run_exists(id, request.run, request.stale).await?;
                self.live(id, request.stale).await?
            }
            None if self.history.is_none() => return Err(ApiError::no_history()),
            None => None,
        };
        let own_label = live.as_ref().map(|live| TaskSummary::from(&live.task));
        if let Some(label) = &own_label
            && query.kind.take().is_some_and(|kind| kind != label.kind)
        {
            return Ok(v1::ListExecutionsResponse::default());
        }
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let SearchResult { rows: mut stored, stopped_at } = match history {
            Some(history) => {
                self.rows_or_partial(search_attempts(history, &query, span).await, &mut partial)
            }
            None => SearchResult::default(),
        };
        stored.retain(|row| is_current_incarnation(row.incarnation, only, live.as_ref()));
        let running = stored.iter().filter(|row| row.view.outcome.is_none());
        let running: Vec<Token> = running.map(|row| row.view.token).collect();
        let suspects = match &query.task_id {
            Some(id) => Some(RejectedQuery::OfTask { id: id.clone(), run: query.run }),
            None => (!running.is_empty()).then_some(RejectedQuery::Executions(running)),
        };
        let losses = RejectedRows::new(match history.zip(suspects) {
            Some((history, suspects)) => {
                self.rows_or_partial(history.rejected_rows(suspects).await, &mut partial)
            }
            None => Vec::new(),
        });
        partial |= !losses.is_empty();
        if let (Some(id), None) = (&query.task_id, &live) {
            losses.check_task()?;
            if stored.is_empty() {
                self.stored(id).await?;
            }
        }
        let in_memory: Vec<Token> =
            live.iter().flat_map(|live| &live.attempts).map(|view| view.token).collect();
        let rows = in_order(merge(stored, live, &query, span, limit), newest_first);
        let place = |row: &AttemptRow| PagePosition::Execution(row.view.token);
        let (mut rows, mut next) =
            cut(rows.into_iter().map(|(_, row)| row).collect(), limit, place);
        next = next.or(stopped_at.map(PagePosition::Execution));
        rows.retain(|row| {
            !losses.has_execution(row.view.token) || in_memory.contains(&row.view.token)
        });
        let mut places: Vec<PagePosition> = rows.iter().rev().map(place).collect();
        let labels = match (own_label, history) {
            (None, Some(history)) => {
                let ids = rows.iter().map(|row| &*row.task_id).collect();
                self.labels(history, ids, &mut partial).await
            }
            (own, _) => TaskLabels::visible(&self.context, own),
        };
        let lookups: Vec<_> = rows.into_iter().map(|row| self.listed(row, full)).collect();
        let mut lookups = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS);
        let (mut executions, mut size) = (Vec::with_capacity(places.len()), PageSize::default());
        while let Some(row) = lookups.next().await {
            let here = places.pop();
            let Some(row) = row? else { continue };
            let execution = labels.execution(row);
            let is_full = size.add(&execution);
            executions.push(execution);
            if is_full && !places.is_empty() {
                next = here;
                break;
            }
        }
        // Unfinished lookups hold permits of the token, which the requests below need.
        drop(lookups);
        if let Some(id) = &query.task_id {
            self.add_progress(id, &mut executions, request.stale).await;
        }
        Ok(v1::ListExecutionsResponse {
            executions,
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
        })
    }

    /// A listed attempt, with its output if `full`. `None` if the database rejected its last row.
    async fn listed(&self, row: AttemptRow, full: bool) -> Result<Option<AttemptRow>, ApiError> {
        // A workflow's attempt has no worker, and its output (the graph) exists while it runs.
        if !full || row.view.outcome.is_none() && !row.view.worker.is_empty() {
            return Ok(Some(row));
        }
        match self.full_attempt(&row.task_id, row.view.token).await {
            Ok(Some(view)) => Ok(Some(AttemptRow { view, ..row })),
            Ok(None) => Ok(Some(row)),
            Err(error) if error.is(Reason::HistoryGap) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Merges stored rows with live attempts, by fencing token. The live attempt is newer.
fn merge(
    stored: Vec<AttemptRow>,
    live: Option<LiveTask>,
    query: &ExecutionQuery,
    span: OpenedRange,
    limit: u32,
) -> BTreeMap<Token, AttemptRow> {
    let whole = stored.len() <= limit as usize;
    let last = stored.last().map(|row| row.view.token);
    let mut rows: BTreeMap<Token, AttemptRow> =
        stored.into_iter().map(|row| (row.view.token, row)).collect();
    let Some(live) = live else { return rows };
    let reached = |token| match query.newest_first {
        true => last.is_some_and(|last| token >= last),
        false => last.is_some_and(|last| token <= last),
    };
    let fits = |view: &AttemptView| {
        query.after.is_none_or(|after| view.token > after)
            && query.before.is_none_or(|before| view.token < before)
            && span.from.is_none_or(|from| view.opened_at >= from)
            && span.to.is_none_or(|to| view.opened_at < to)
            && (whole || reached(view.token))
            && query.run.is_none_or(|run| view.run == run)
            && query.worker.as_deref().is_none_or(|worker| *view.worker == *worker)
            && (query.outcomes.is_empty() || query.outcomes.contains(&view.outcome))
    };
    let serial = live.task.serial;
    for view in live.attempts {
        // The task may have moved to another queue since this attempt, and the stored row knows.
        let queue =
            rows.get(&view.token).map_or(&live.task.profile.queue, |row| &row.queue).clone();
        if fits(&view) && namespace::matches_any(query.queue.as_slice(), &queue) {
            let row = AttemptRow {
                number: 0,
                task_id: live.task.id.clone(),
                incarnation: serial,
                run: view.run,
                queue,
                view,
            };
            rows.insert(row.view.token, row);
        } else {
            // A row that the live attempt no longer matches is out of date.
            rows.remove(&view.token);
        }
    }
    rows
}

fn execution_query(
    request: &v1::ListExecutionsRequest,
    newest_first: bool,
    place: Option<Token>,
    limit: u32,
) -> Result<ExecutionQuery, ApiError> {
    let given = |text: &str| (!text.is_empty()).then(|| text.into());
    // Remove duplicates, because each status adds to the SQL statement.
    let mut asked = request.status.clone();
    asked.sort_unstable();
    asked.dedup();
    let outcomes = asked.into_iter().map(outcome);
    let (after, before) = if newest_first { (None, place) } else { (place, None) };
    Ok(ExecutionQuery {
        task_id: given(&request.task_id),
        outcomes: outcomes.collect::<Result<_, _>>()?,
        worker: given(&request.worker),
        queue: given(&request.queue),
        kind: given(&request.r#type),
        run: request.run.map(RunNumber),
        newest_first,
        after,
        before,
        limit,
    })
}

/// `None` means a running attempt.
fn outcome(number: i32) -> Result<Option<AttemptOutcome>, ApiError> {
    match v1::ExecutionStatus::try_from(number) {
        Ok(v1::ExecutionStatus::Running) => Ok(None),
        Ok(v1::ExecutionStatus::Succeeded) => Ok(Some(AttemptOutcome::Succeeded)),
        Ok(v1::ExecutionStatus::Failed) => Ok(Some(AttemptOutcome::Failed)),
        Ok(v1::ExecutionStatus::TimedOut) => Ok(Some(AttemptOutcome::TimedOut)),
        Ok(v1::ExecutionStatus::Lost) => Ok(Some(AttemptOutcome::Lost)),
        Ok(v1::ExecutionStatus::Cancelled) => Ok(Some(AttemptOutcome::Cancelled)),
        Ok(v1::ExecutionStatus::Interrupted) => Ok(Some(AttemptOutcome::Interrupted)),
        Ok(v1::ExecutionStatus::Unspecified) | Err(_) => {
            let detail = format!("this node does not recognize status {number}");
            Err(ApiError::invalid("status", detail, "upgrade the node, or omit the status"))
        }
    }
}
