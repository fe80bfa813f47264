//! S18: checks the rows of the history database as each transaction commits, and all of them once
//! the backlog is empty.

pub mod batches;
pub mod delay;

use std::collections::BTreeMap;

use dtask_core::id::Token;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::state::view::TaskStatus;

use super::chain::CommittedLog;
use super::gaps::GapCoverage;
use super::ledger::{FinalStatus, Ledger, RecordKind};
use super::{Verdict, Violation, hold};
use crate::world::history::HistoryDb;

/// S18: rows describe only committed tasks and attempts, with their real outcomes.
pub fn s18_rows_are_committed(chain: &CommittedLog, batch: &HistoryBatch) -> Verdict {
    let ledger = chain.ledger();
    for row in &batch.attempts {
        let token = row.view.token;
        let Some(attempt) = ledger.attempt(token) else {
            let detail = format!("a row of token {token}, which was never opened");
            return Err(Violation::new("S18", detail));
        };
        let fits = row.view.outcome.is_none() || row.view.outcome == attempt.outcome;
        hold!(
            "S18",
            fits,
            "row of token {token} says {:?}; the log says {:?}",
            row.view.outcome,
            attempt.outcome
        );
    }
    for row in &batch.tasks {
        hold!(
            "S18",
            ledger.record(row.view.serial).is_some_and(|record| *record.id == *row.view.id),
            "a row of task {} (serial {}), which was never accepted",
            row.view.id,
            row.view.serial
        );
        // A row can be newer than its batch (P9.1), but never newer than the log.
        let newest = chain.changes();
        hold!(
            "S18",
            row.number <= newest,
            "a row of task {} has number {} of {newest}",
            row.view.id,
            row.number
        );
    }
    Ok(())
}

/// S18: a run number identifies one run, so no row replaces that of another run.
pub fn s18_run_number_is_unique(history: &HistoryDb, batch: &HistoryBatch) -> Verdict {
    for row in &batch.runs {
        let key = (&*row.task_id, row.incarnation, row.view.run);
        let Some(held) = history.run(key) else { continue };
        let (held, view) = (&held.view, &row.view);
        hold!(
            "S18",
            (held.cause, held.scheduled_for, held.retry_of)
                == (view.cause, view.scheduled_for, view.retry_of),
            "{key:?}: {view:?} takes the place of {held:?}"
        );
    }
    Ok(())
}

/// S18 with an empty backlog: history matches the log. Only rows in a recorded gap can be missing
/// or outdated.
pub fn s18_history_is_exact(chain: &CommittedLog, history: &HistoryDb) -> Verdict {
    if history.through() < chain.changes() {
        return Ok(());
    }
    let ledger = chain.ledger();
    let gaps = history.gaps().map(|gap| (gap.from, gap.to));
    let excuses = GapCoverage::new(gaps, chain.departed(), chain.state());
    for (number, act) in chain.audit_entries() {
        let row = history.audit_entry(number);
        hold!(
            "S31",
            row == Some(act) || row.is_none() && excuses.audit_entry(number),
            "change {number} is {act:?}; history says {row:?}"
        );
    }
    let waits = BTreeMap::from_iter(history.waits());
    for (number, entry) in ledger.wait_entries() {
        let row = waits.get(&number);
        hold!(
            "S81",
            row == Some(&entry) || row.is_none() && excuses.audit_entry(number),
            "change {number} is {entry:?}; history says {row:?}"
        );
    }
    let stored = BTreeMap::from_iter(history.journal());
    for (number, change) in ledger.journal_rows() {
        let row = stored.get(&number);
        hold!(
            "S18",
            row == Some(&change) || row.is_none() && excuses.audit_entry(number),
            "change {number} is {change:?}; history says {row:?}"
        );
    }
    let rows = history.attempts().map(|row| (row.view.token, row.view.outcome));
    s18_each_attempt_is_one_row(ledger, rows, |token| excuses.attempt(token))?;
    s18_rows_are_current(ledger, history, &excuses)?;
    let line = |id: &str, serial| {
        let row = history.incarnation(id, serial)?;
        Some(TaskRowSummary { status: row.view.status, deleted: row.deleted })
    };
    s18_each_task_is_one_row(ledger, line, |id, serial| excuses.task(id, serial))
}

/// S18 with an empty backlog: each row shows the latest state in every field, so no change went
/// unrecorded. Without gaps, each run also has its row.
fn s18_rows_are_current(
    ledger: &Ledger,
    history: &HistoryDb,
    excuses: &GapCoverage<'_>,
) -> Verdict {
    let mut tasks = history.tasks().filter(|row| !excuses.task(&row.view.id, row.view.serial));
    tasks.try_for_each(|row| ledger.s66_task_row_matches(row))?;
    let mut attempts = history.attempts().filter(|row| !excuses.attempt(row.view.token));
    attempts.try_for_each(|row| ledger.s66_attempt_row_matches(row))?;
    if history.gaps().next().is_none() {
        history.runs().try_for_each(|row| ledger.s66_run_row_matches(row))?;
        for (serial, task) in ledger.records().filter(|(_, task)| !task.runs.is_empty()) {
            let rows = history.runs_of(&task.id, serial).count();
            hold!(
                "S18",
                rows == task.runs.len(),
                "{} has {rows} of {} run rows",
                task.id,
                task.runs.len()
            );
        }
    }
    Ok(())
}

/// The fields of a task's row that every kind of test can read.
#[derive(Clone, Copy, Debug)]
pub struct TaskRowSummary {
    pub status: TaskStatus,
    pub deleted: bool,
}

/// S18: each attempt in the log has exactly one row with its outcome (`None` while it runs), and
/// there are no other rows. An `excused` row can be missing or outdated.
pub fn s18_each_attempt_is_one_row(
    ledger: &Ledger,
    rows: impl Iterator<Item = (Token, Option<AttemptOutcome>)>,
    excused: impl Fn(Token) -> bool,
) -> Verdict {
    let mut known = BTreeMap::new();
    for (token, outcome) in rows {
        hold!("S18", known.insert(token, outcome).is_none(), "token {token} has two rows");
        hold!("S18", ledger.attempt(token).is_some(), "a row of token {token}, never opened");
    }
    for (token, attempt) in ledger.attempts() {
        // In a gap, a row can be missing or show the attempt as running, but cannot show another
        // outcome.
        let older = matches!(known.get(&token), None | Some(None)) && excused(token);
        hold!(
            "S18",
            known.get(&token) == Some(&attempt.outcome) || older,
            "token {token} has ended {:?}; history says {:?}",
            attempt.outcome,
            known.get(&token)
        );
    }
    Ok(())
}

/// S18: each task in the log has a row that shows how it finished. `row` finds a row by id and
/// serial. An `excused` row can be missing or outdated.
pub fn s18_each_task_is_one_row(
    ledger: &Ledger,
    row: impl Fn(&str, u64) -> Option<TaskRowSummary>,
    excused: impl Fn(&str, u64) -> bool,
) -> Verdict {
    for (serial, record) in ledger.records() {
        if matches!(record.kind, RecordKind::Run { .. }) || excused(&record.id, serial) {
            continue;
        }
        let Some(TaskRowSummary { status, deleted }) = row(&record.id, serial) else {
            let detail = format!("history lacks {} (serial {serial})", record.id);
            return Err(Violation::new("S18", detail));
        };
        let fits = match record.done {
            Some(FinalStatus::Succeeded) => status == TaskStatus::Succeeded,
            Some(FinalStatus::Failed) => status == TaskStatus::Failed,
            Some(FinalStatus::Cancelled) => status == TaskStatus::Cancelled,
            Some(FinalStatus::Skipped) => status == TaskStatus::Skipped,
            Some(FinalStatus::Exhausted) => {
                !matches!(status, TaskStatus::Waiting | TaskStatus::Ready)
            }
            None => status != TaskStatus::Cancelled,
        };
        hold!(
            "S18",
            fits && deleted == record.deleted,
            "{} (serial {serial}) ended {:?}; history says {status:?} (deleted {deleted})",
            record.id,
            record.done
        );
    }
    Ok(())
}
