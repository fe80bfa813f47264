//! Failures by their error: thousands of them are often three errors.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::ask::pattern;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::api::{Fault, views, why};
use crate::calls::Calls;
use crate::calls::reads::executions::{Span, within};
use crate::ports::ExecutionQuery;

/// Failed attempts that one answer looks at.
const LOOK_MAX: usize = 1_000;
/// Tasks that an error names.
const NAMED_MAX: usize = 20;
/// How attempts fail.
const FAILED: [AttemptOutcome; 3] =
    [AttemptOutcome::Failed, AttemptOutcome::TimedOut, AttemptOutcome::Lost];

impl Calls {
    /// The newest failures, those with the same error together.
    pub async fn errors(
        &self,
        request: v1::ListErrorsRequest,
    ) -> Result<v1::ListErrorsResponse, Fault> {
        let (history, mut partial) = self.readable(request.stale).await?;
        let Some(history) = history else {
            return if partial {
                Ok(v1::ListErrorsResponse { partial, ..Default::default() })
            } else {
                Err(Fault::no_history())
            };
        };
        let given = |text: &str| (!text.is_empty()).then(|| text.into());
        let query = ExecutionQuery {
            outcomes: FAILED.map(Some).to_vec(),
            queue: given(&request.queue),
            newest_first: true,
            limit: LOOK_MAX as u32 + 1,
            ..ExecutionQuery::default()
        };
        let moment = |micros: Option<i64>| micros.map(Timestamp::from_micros);
        let span = Span { from: moment(request.from), to: moment(request.to) };
        let mut rows = self.rows(within(history, &query, span).await, &mut partial);
        let more = rows.len() > LOOK_MAX;
        rows.truncate(LOOK_MAX);
        let looked_at = rows.len() as u32;
        if !request.r#type.is_empty() && !rows.is_empty() {
            // An attempt's row does not have it, and its task may have another one by now.
            let ids: BTreeSet<&str> = rows.iter().map(|row| &*row.task_id).collect();
            let kinds = history.kinds(ids.into_iter().map(Into::into).collect()).await;
            let kinds = self.rows(kinds, &mut partial);
            let ids: BTreeSet<Box<str>> = kinds
                .into_iter()
                .filter(|(_, kind)| **kind == *request.r#type)
                .map(|(id, _)| id)
                .collect();
            rows.retain(|row| ids.contains(&row.task_id));
        }
        Ok(v1::ListErrorsResponse { looked_at, more, errors: groups(rows), partial })
    }
}

/// Failures by their error, of rows that stand newest first; the most frequent error first.
fn groups(rows: Vec<AttemptRow>) -> Vec<v1::ErrorGroup> {
    let mut groups: BTreeMap<String, v1::ErrorGroup> = BTreeMap::new();
    for AttemptRow { task_id, view, .. } in rows {
        let (token, opened_at, outcome) = (view.token, view.opened_at, view.outcome);
        let said = why(&views::execution(&task_id, view));
        let error = match (said.lines().find(|line| !line.trim().is_empty()), outcome) {
            (Some(line), _) => line.trim(),
            (None, Some(AttemptOutcome::Lost)) => "the worker was lost",
            (None, Some(AttemptOutcome::TimedOut)) => "timed out",
            (None, _) => "failed without an error message",
        };
        let group = groups.entry(pattern(error)).or_insert_with(|| v1::ErrorGroup {
            error: error.to_owned(),
            last_at: opened_at.as_micros(),
            latest_execution: token.0,
            ..v1::ErrorGroup::default()
        });
        group.count += 1;
        group.first_at = opened_at.as_micros();
        if group.task_ids.len() < NAMED_MAX && !group.task_ids.iter().any(|id| **id == *task_id) {
            group.task_ids.push(task_id.into());
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse((group.count, group.last_at)));
    groups
}
