//! Checks that finished tasks leave memory and that their ids expire, neither early (S68) nor never
//! (L17).

use std::collections::BTreeSet;

use dtask_core::limits::DEDUP_WINDOW;
use dtask_core::state::State;
use dtask_core::time::Timestamp;

use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

/// Entries that an expired id can outlast, because each entry forgets a limited number of ids.
const EXPIRY_ENTRIES_MAX: u32 = 32;
/// The fixed part of a task's body in memory, in bytes. The limit in L17 has almost no slack, so
/// that it also detects a leak of small payloads.
const TASK_HEAD_BYTES: usize = 4;
/// The fixed part of a run's body in memory, in bytes.
const RUN_HEAD_BYTES: usize = 21;

/// One finished task that is followed until its id has expired.
#[derive(Clone, Debug)]
pub(super) struct ExpiringId {
    serial: u64,
    /// When the task was seen to have left memory.
    evicted_by: Timestamp,
    overdue_entries: u32,
}

impl Ledger {
    /// The serials of all unfinished tasks.
    pub(super) fn live_tasks(&self) -> BTreeSet<u64> {
        let schedules = self.schedules.iter().filter(|it| self.records[*it].done.is_none());
        self.unfinished.iter().map(|run| self.task_of(*run)).chain(schedules.copied()).collect()
    }

    /// L17 and S68: once history has every change, memory holds exactly the unfinished tasks and
    /// runs, and no more bytes than they need.
    pub fn l17_finished_records_are_evicted(&self, state: &State) -> Verdict {
        let (mut tasks, mut runs, mut needed) = (0, 0, 0);
        for serial in self.live_tasks() {
            tasks += 1;
            needed += self.task_bytes(&self.records[&serial]);
        }
        for (_, run) in self.unfinished() {
            // A run that is ending keeps its last attempt, which has its result or error.
            let last = run.ending().and(run.visible.last_token).and_then(|it| self.attempt(it));
            needed += last.and_then(|it| it.result.as_ref()).map_or(0, |result| result.bytes);
            if let RecordKind::Run { parent } = run.kind {
                runs += 1;
                needed += self.run_bytes(run, &self.records[&parent]);
            }
        }
        let found = (state.live_tasks() as usize, state.records());
        let detail = || format!("{found:?} tasks and records for {tasks} tasks and {runs} runs");
        hold!("S68", found.0 >= tasks && found.1 >= tasks + runs, "memory has only {}", detail());
        hold!("L17", found == (tasks, tasks + runs), "memory still has {}", detail());
        let backlog = state.outbox_bytes();
        hold!("L17", backlog == 0, "history has every change, but its backlog has {backlog} bytes");
        let held = state.held_bytes();
        hold!("L17", held <= needed as u64, "{held} bytes are held, but {needed} are needed");
        Ok(())
    }

    /// The most bytes that an unfinished task needs for its id, name, trace context and payload.
    fn task_bytes(&self, task: &LedgerRecord) -> usize {
        let trace = if task.trace.is_empty() { 0 } else { size_of::<u16>() + task.trace.len() };
        let names = task.id.len() + task.visible.name.len();
        TASK_HEAD_BYTES + names + trace + self.payload_sizes[&task.payload_hash]
    }

    /// The most bytes that an unfinished run of `task` needs.
    fn run_bytes(&self, run: &LedgerRecord, task: &LedgerRecord) -> usize {
        let size = |hash: Option<u64>| hash.map_or(0, |hash| self.payload_sizes[&hash]);
        // A started run keeps its payload when the task is edited.
        let before_edit = run.began.filter(|(revision, _)| *revision != task.revision);
        let retained = size(run.own_payload().or(before_edit.map(|(_, payload)| payload)));
        // A manual run has a second copy of its own payload for its history row.
        let recorded = match run.visible.records_payload {
            true => size_of::<u32>() + size(self.stored_payload(run)),
            false => 0,
        };
        let reason = if run.cancelled { "replaced".len() } else { 0 };
        RUN_HEAD_BYTES
            + run.visible.moved_from.map_or(0, |_| size_of::<Timestamp>())
            + retained
            + recorded
            + reason
    }

    /// S68 and L17: the id of a finished task stays reserved for the deduplication window and no
    /// longer. One task at a time is followed.
    pub fn l17_ids_expire(&mut self, state: &State) -> Verdict {
        let Some(expiring) = &mut self.expiring else {
            let serial = self.last_finished;
            let is_evicted = self.record(serial).is_some_and(|task| {
                state.finished_task(&task.id).is_some_and(|ended| ended.serial == serial)
            });
            let evicted_by = self.at;
            self.expiring =
                is_evicted.then_some(ExpiringId { serial, evicted_by, overdue_entries: 0 });
            return Ok(());
        };
        let task = &self.records[&expiring.serial];
        let is_unchanged =
            task.rerun_index == 0 && !task.deleted && self.by_id[&task.id] == expiring.serial;
        let is_reserved = state.finished_task(&task.id).is_some();
        if is_unchanged {
            let may_expire =
                self.at.since(task.done_at) >= DEDUP_WINDOW || self.ids_kept > self.ids_max;
            hold!("S68", is_reserved || may_expire, "the id {} expires at {}", task.id, self.at);
            expiring.overdue_entries +=
                u32::from(self.at.since(expiring.evicted_by) >= DEDUP_WINDOW);
            let is_overdue = expiring.overdue_entries > EXPIRY_ENTRIES_MAX;
            hold!("L17", !is_overdue, "the id {} is still reserved at {}", task.id, self.at);
        }
        if !is_unchanged || !is_reserved {
            self.expiring = None;
        }
        Ok(())
    }
}
