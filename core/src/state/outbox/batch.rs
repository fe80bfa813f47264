//! Builds batches for the history database from the current rows of the outbox's changes (P9.1).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{
    AttemptRow, AuditRow, ChangeRef, HistoryBatch, HistoryGap, JournalRow, RunRow, TaskRow, WaitRow,
};
use crate::id::{RecordRef, RunNumber, Slot, Token};
use crate::limits;
use crate::spec::role::{self, Role};
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::record::{Record, flag};
use crate::state::view::{AttemptView, TaskView};
use crate::state::{AuditAction, State};

impl State {
    /// The rows for the changes after number `after`: at most `max`, or fewer if they are large.
    /// Returns `None` if there are none, or if those changes have left memory. The caller sets
    /// `cluster`, and also `epoch` while the state has none.
    pub fn history_batch(&self, after: u64, max: usize) -> Option<HistoryBatch> {
        self.history_batch_until(after, self.changes(), max)
    }

    /// Like [`Self::history_batch`], but ends at change `last` at the latest.
    pub fn history_batch_until(&self, after: u64, last: u64, max: usize) -> Option<HistoryBatch> {
        let last = last.min(self.changes());
        if after < self.stored() || after >= last {
            return None;
        }
        let mut batch =
            HistoryBatch { epoch: self.meta.epoch, after, through: after, ..Default::default() };
        // Most changes are one-off tasks and their attempts, in equal numbers. Rows are large, and
        // growing these vectors would take half of this function's time.
        let expected = max.min((last - after) as usize) / 2 + 1;
        batch.tasks.reserve(expected);
        batch.attempts.reserve(expected);
        let (mut rows, mut bytes) = (0, 0);
        // Superseded changes are cheap to skip but not free, so limit them too.
        let scan = (max as u64).saturating_mul(8);
        for number in after + 1..=last.min(after.saturating_add(scan)) {
            if rows >= max || bytes >= limits::HISTORY_BATCH_BYTES_MAX {
                break;
            }
            if let Some(size) = self.add_row(number, &mut batch) {
                rows += 1;
                bytes += size;
            }
            batch.through = number;
        }
        self.add_tasks_ahead(&mut batch);
        self.add_copies_ahead(&mut batch);
        Some(batch)
    }

    /// The runs and attempts that finished after change `after`, for the metrics of a cluster with
    /// `--history none`. The rows omit names and output, which saves several allocations per task.
    pub fn history_counts(&self, after: u64, max: usize) -> HistoryBatch {
        let first = after.max(self.stored());
        let through = self.changes().min(first.saturating_add(max as u64));
        let mut batch = HistoryBatch { after, through, ..Default::default() };
        for number in first + 1..=through {
            match self.outbox.get(number) {
                Some(ChangeRef::Attempt { token }) => {
                    batch.attempts.extend(self.closed_attempt_row(number, token));
                }
                Some(ChangeRef::Record { slot, serial }) => {
                    let ended = |run: &Record| run.has(flag::RUN) && run.is_done();
                    if self.records.get(slot).is_some_and(ended) {
                        self.add_record_row(number, slot, serial, &mut batch);
                    }
                }
                Some(ChangeRef::Appended | ChangeRef::Superseded) | None => {}
            }
        }
        batch
    }

    /// The changes after a database's cursor `after` that have already left memory (P9.3).
    pub fn gap_after(&self, after: u64) -> HistoryGap {
        HistoryGap { from: after + 1, to: self.stored(), dropped: self.dropped() }
    }

    /// A batch that rewrites current tasks for a database that lacks `gap` (P9.3). Returns at most
    /// `max` rows from `slot` on, and the slot at which to continue.
    ///
    /// Only the last batch moves the cursor past the gap, so a leader change in between only
    /// repeats work. Pass the same gap for all batches: changes that leave memory meanwhile may
    /// affect tasks that were already rewritten, and form a new gap.
    pub fn history_resync(
        &self,
        gap: HistoryGap,
        slot: u64,
        max: usize,
    ) -> (HistoryBatch, Option<u64>) {
        let (after, to) = (gap.from - 1, gap.to);
        let (mut tasks, mut bytes) = (Vec::new(), 0);
        let next = self.walk_tasks(slot, max.saturating_mul(8), |task| {
            // Skip a finished task that is still in the outbox: it is written from there or
            // dropped, and a long outage leaves a gigabyte of them. Also skip a task that has not
            // changed since `after`, so that a gap costs only the tasks that it affected.
            if let Some(record) = self.record(task)
                && record.change > after
                && !(record.is_done() && record.change > to)
                && let Some(view) = self.stored_view(task)
            {
                let deleted = record.has(flag::DELETED);
                bytes += record.body.bytes().len();
                tasks.push(TaskRow { number: record.change, deleted, view });
            }
            tasks.len() < max && bytes < limits::HISTORY_BATCH_BYTES_MAX
        });
        let last = next.is_none();
        let batch = HistoryBatch {
            epoch: self.meta.epoch,
            after,
            through: if last { to } else { after },
            gap: last.then_some(gap),
            tasks,
            ..Default::default()
        };
        (batch, next)
    }

    /// Adds the task rows that the batch's runs and attempts refer to, if their latest change is
    /// beyond the batch. Such a row is newer than the batch (S18), and is written again later.
    fn add_tasks_ahead(&self, batch: &mut HistoryBatch) {
        let mut present: Vec<u64> = batch.tasks.iter().map(|row| row.view.serial).collect();
        present.sort_unstable();
        let mut added = BTreeSet::new();
        let runs = batch.runs.iter().map(|row| (row.number, row.incarnation));
        let attempts = batch.attempts.iter().map(|row| (row.number, row.incarnation));
        for (number, serial) in runs.chain(attempts) {
            if present.binary_search(&serial).is_ok() || !added.insert(serial) {
                continue;
            }
            // The id would not find a task that was deleted, or whose id was used again.
            let Some(task) = self.task_of_change(number) else { continue };
            let Some(record) = self.record(task) else { continue };
            // The row is in this batch or an earlier one.
            if record.change <= batch.through {
                continue;
            }
            if let Some(view) = self.stored_view(task) {
                let deleted = record.has(flag::DELETED);
                batch.tasks.push(TaskRow { number: record.change, deleted, view });
            }
        }
    }

    /// Adds the hooks and notifications of the tasks that the batch erases, if their latest change is
    /// beyond the batch. History may not have seen them yet, and would miss their copies (P17.17).
    fn add_copies_ahead(&self, batch: &mut HistoryBatch) {
        let entries = batch.audit_entries.iter().map(|row| &row.entry);
        let erased = entries.filter(|entry| entry.action == AuditAction::Erase);
        let erased = BTreeSet::from_iter(erased.map(|entry| &*entry.target));
        if erased.is_empty() {
            return;
        }
        let is_copy =
            |name: &str| Role::of(name) != Role::Submitted && erased.contains(role::root_of(name));
        let present = BTreeSet::from_iter(batch.tasks.iter().map(|row| row.view.serial));
        for number in batch.through + 1..=self.changes() {
            if let Some(ChangeRef::Record { slot, serial }) = self.outbox.get(number)
                && let Some(record) = self.records.get(slot).filter(|it| it.change == number)
                && !record.has(flag::RUN)
                && (is_copy(record.body.id()) || is_copy(record.body.name()))
                && !present.contains(&serial)
                && let Some(view) = self.stored_view(record.reference(slot))
            {
                batch.tasks.push(TaskRow { number, deleted: record.has(flag::DELETED), view });
            }
        }
    }

    /// The task whose run or attempt has this change number.
    fn task_of_change(&self, number: u64) -> Option<RecordRef> {
        let slot = match self.outbox.get(number)? {
            ChangeRef::Record { slot, .. } => slot,
            ChangeRef::Attempt { token } => self.attempts.get(token)?.slot,
            ChangeRef::Appended | ChangeRef::Superseded => return None,
        };
        self.task_of(self.records.get(slot)?.reference(slot))
    }

    /// Adds the row for a change number, and returns its size including the task row that it may
    /// need. Returns `None` if a later change superseded it.
    fn add_row(&self, number: u64, batch: &mut HistoryBatch) -> Option<usize> {
        match self.outbox.get(number) {
            Some(ChangeRef::Record { slot, serial }) => {
                self.add_record_row(number, slot, serial, batch)
            }
            Some(ChangeRef::Attempt { token }) => self.add_attempt_row(number, token, batch),
            Some(ChangeRef::Appended) => {
                let entry = self.appended.entries().get(&number)?;
                match entry.clone() {
                    AppendedRow::Audit(entry) => {
                        batch.audit_entries.push(AuditRow { number, entry })
                    }
                    AppendedRow::Wait(entry) => batch.waits.push(WaitRow { number, entry }),
                    AppendedRow::Journal(change) => {
                        batch.journal.push(JournalRow { number, change: *change });
                    }
                }
                Some(entry.bytes() as usize)
            }
            Some(ChangeRef::Superseded) | None => Some(0),
        }
    }

    fn add_record_row(
        &self,
        number: u64,
        slot: Slot,
        serial: u64,
        batch: &mut HistoryBatch,
    ) -> Option<usize> {
        let stored = |record: &&Record| record.serial == serial && record.change == number;
        let record = self.records.get(slot).filter(stored)?;
        if !record.has(flag::RUN) {
            let view = self.stored_view(record.reference(slot))?;
            batch.tasks.push(TaskRow { number, deleted: record.has(flag::DELETED), view });
            return Some(record.body.bytes().len());
        }
        let task = self.record(record.body.run_head().parent)?;
        let view = self.run_view(slot)?;
        let (task_id, incarnation) = (task.body.id().into(), task.serial);
        let profile = &self.records.profile(record.profile)?.profile;
        let (queue, kind) = (profile.queue.clone(), profile.kind.clone());
        let payload = self.own_payload(record);
        let size = task.body.bytes().len() + payload.bytes();
        batch.runs.push(RunRow { number, task_id, incarnation, queue, kind, view, payload });
        Some(size)
    }

    /// A closed attempt with only the fields that metrics need. The incarnation and the run number
    /// let the caller find the run's cause.
    fn closed_attempt_row(&self, number: u64, token: u64) -> Option<AttemptRow> {
        let attempt = self.attempts.get(token).filter(|attempt| attempt.change == number)?;
        let ending = attempt.result.as_deref()?;
        let record =
            self.records.get(attempt.slot).filter(|stored| stored.serial == attempt.serial)?;
        let (incarnation, run) = match record.has(flag::RUN) {
            true => {
                let head = record.body.run_head();
                (self.record(head.parent)?.serial, head.number)
            }
            false => (record.serial, RunNumber(1)),
        };
        let view = AttemptView {
            token: Token(token),
            run,
            attempt: attempt.number,
            worker: Box::default(),
            outcome: Some(ending.outcome),
            stop_requested: attempt.stop.is_some(),
            output: Bytes::new(),
            tail: Bytes::new(),
            error: Box::default(),
            exit_code: ending.exit_code,
            scheduled_for: record.scheduled_for,
            ready_at: attempt.ready_at(),
            opened_at: attempt.opened_at,
            started_at: ending.started_at,
            finished_at: ending.finished_at,
            progress: None,
            retry_delay_ms: None,
            backoff: None,
            error_class: Default::default(),
        };
        let (task_id, queue) = (Box::default(), Box::default());
        Some(AttemptRow { number, task_id, incarnation, run, queue, view })
    }

    fn add_attempt_row(&self, number: u64, token: u64, batch: &mut HistoryBatch) -> Option<usize> {
        let attempt = self.attempts.get(token).filter(|attempt| attempt.change == number)?;
        let record =
            self.records.get(attempt.slot).filter(|stored| stored.serial == attempt.serial)?;
        let task = self.record(self.task_of(record.reference(attempt.slot))?)?;
        let view = self.attempt_view(token, attempt)?;
        let queue = self.records.profile(record.profile)?.profile.queue.clone();
        let details = attempt.result.as_deref().map_or(0, |result| result.split().1.len());
        let size = task.body.bytes().len() + view.output.len() + view.tail.len() + details;
        batch.attempts.push(AttemptRow {
            number,
            task_id: task.body.id().into(),
            incarnation: task.serial,
            run: view.run,
            queue,
            view,
        });
        Some(size)
    }

    /// The task's view for history. It includes the next fire time that a cluster pause hides from
    /// clients, because a restore continues from there.
    fn stored_view(&self, task: RecordRef) -> Option<TaskView> {
        let mut view = self.task_view(task)?;
        if view.recurrence.is_some() && view.paused.is_none() && self.pause_of("").is_some() {
            view.next_run_at = self.records.series(task.slot).and_then(|it| it.next_run_at);
        }
        Some(view)
    }
}
