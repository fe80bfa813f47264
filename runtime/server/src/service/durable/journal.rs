//! Lists the changes to a durable run's journal, from the history database.

use dtask_client::api::{ApiError, Reason};
use dtask_core::id::RunNumber;
use dtask_core::spec::durable::EntryKind;
use dtask_core::spec::durable::child;
use dtask_core::state::JournalAction;
use dtask_core::state::outbox::JournalRow;
use dtask_core::state::view::{TaskStatus, TaskView};
use dtask_core::stored_text;
use dtask_history::read::{JOURNAL_PAGE_BYTES, JournalQuery};
use dtask_proto::v1;
use tonic::Code;

use crate::service::page::PagePosition;
use crate::service::reads::one::no_such_run;
use crate::service::{Api, page};

impl Api {
    pub(in crate::service) async fn journal(
        &self,
        mut request: v1::ListJournalRequest,
    ) -> Result<v1::ListJournalResponse, ApiError> {
        let limit = page::size(request.page_size.take())?;
        let token = std::mem::take(&mut request.page_token);
        let fingerprint = page::fingerprint(&request);
        // This read checks the caller's scope, and its incarnation excludes earlier tasks' rows.
        let task = self.read_task(&request.task_id, false).await?;
        let (run, after) = match PagePosition::read(&token, fingerprint)? {
            Some(PagePosition::Journal(serial, run, after)) if serial == task.serial => {
                (run, after)
            }
            Some(_) => return Err(page::foreign_token()),
            None => (self.journal_run(&task, request.run).await?, 0),
        };
        let (task_id, incarnation) = (task.id.clone(), task.serial);
        let query =
            JournalQuery { task_id, incarnation, run, after, limit: limit + 1, with_values: true };
        let (history, mut partial) = self.synced_history(false).await?;
        let mut rows = Vec::new();
        if let Some(history) = history {
            rows = self.rows_or_partial(history.journal(query.clone()).await, &mut partial);
            let has_gap = history.journal_has_gap(query, task.created_at).await;
            let has_gap = self.rows_or_partial(has_gap, &mut partial);
            partial |= has_gap;
        }
        // A schedule that is no longer durable keeps the journals of its earlier runs.
        if !task.profile.conditions().needs.durable && rows.is_empty() && after == 0 {
            let detail = format!("task {} is not durable, so it has no journal", task.id);
            return Err(ApiError::invalid("task_id", detail, "list its executions instead"));
        }
        if history.is_none() && !partial {
            let detail = "listing a journal needs a history database, but the cluster runs with \
                          --history none";
            return Err(ApiError::new(Code::Unimplemented, Reason::HistoryUnavailable, detail));
        }
        let bytes: usize = rows.iter().map(|row| row.change.value.len()).sum();
        let has_more = rows.len() > limit as usize || bytes >= JOURNAL_PAGE_BYTES;
        rows.truncate(limit as usize);
        let last = rows.last().filter(|_| has_more);
        let next = last.map(|row| PagePosition::Journal(incarnation, run, row.number));
        // Clients take each row of a step for its outcome.
        rows.retain(|row| row.change.action != JournalAction::Started);
        Ok(v1::ListJournalResponse {
            changes: rows.into_iter().map(view).collect(),
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
            run: run.0,
        })
    }

    /// The requested run, or else the latest. A schedule skips fire times while a durable run waits,
    /// and the waiting run then counts as the latest.
    async fn journal_run(&self, task: &TaskView, run: Option<u32>) -> Result<RunNumber, ApiError> {
        let latest = task.runs_count.max(1);
        match run {
            Some(run) if (1..=latest).contains(&run) => Ok(RunNumber(run)),
            Some(run) => Err(no_such_run(task, run)),
            None if task.last_run.as_ref().is_some_and(|it| it.status == TaskStatus::Skipped) => {
                let runs = self.live(&task.id, true).await?.into_iter().flat_map(|live| live.runs);
                let unfinished = runs.filter(|it| !it.status.is_terminal()).map(|it| it.run);
                Ok(unfinished.max().unwrap_or(RunNumber(latest)))
            }
            None => Ok(RunNumber(latest)),
        }
    }
}

fn view(JournalRow { change, .. }: JournalRow) -> v1::JournalChange {
    let mut view = v1::JournalChange {
        at: change.at.as_micros(),
        name: change.name.into(),
        error_class: change.error_class.into(),
        fingerprint: change.identity.fingerprint.bits(),
        child_number: change.identity.child_number,
        kind: change.kind.map_or("", |kind| kind.name()).to_owned(),
        action: change.action.name().to_owned(),
        due_at: change.due.map(|due| due.as_micros()),
        execution_id: change.token.map(|token| token.0),
        ..v1::JournalChange::default()
    };
    let text = || String::from_utf8_lossy(&change.value).into_owned();
    let has_task = matches!(change.kind, Some(EntryKind::Child | EntryKind::Compensation));
    match (change.kind, change.action) {
        (_, JournalAction::Waiting) if has_task => view.child_id = text(),
        (_, JournalAction::Failed | JournalAction::Cancelled) if has_task => {
            // Without the newline, the id was cut short.
            if let Some((id, error)) = text().split_once('\n') {
                (view.child_id, view.error) = (id.to_owned(), stored_text::display(error).into());
            }
        }
        (_, JournalAction::Failed | JournalAction::Diverged) => view.error = text(),
        (Some(EntryKind::Undo), JournalAction::Succeeded) => {
            if let Ok(task) = child::read(&change.value, "") {
                (view.r#type, view.value) = (task.profile.kind.into(), task.payload);
            }
        }
        // This includes the value of a map, which the SDKs' `check` command replays, and
        // that of `copied`, which is the run whose idempotency keys are kept.
        _ => view.value = change.value,
    }
    view
}
