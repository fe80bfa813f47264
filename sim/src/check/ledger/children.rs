//! Models the children of durable runs (S122), their compensations (S123) and the ending rule (L23).

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::id::Token;
use dtask_core::limits::ERROR_BYTES_MAX;
use dtask_core::spec::durable::child;
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry};
use dtask_core::spec::workflows::steps::StepTask;
use dtask_core::spec::{Conditions, StopReason};
use dtask_core::state::JournalAction;
use dtask_core::state::view::{TaskStatus, WaitCode};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::access::namespace;
use super::{FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// Starts the reason of a run with failed compensations.
const COMPENSATION_FAILED: &str = "compensation failed: ";

/// The relatives of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct Family {
    /// The run that created this one, and the name of the entry.
    pub(super) parent: Option<(u64, Box<str>)>,
    /// The serial of each child, also if it is forgotten or reused.
    pub(super) children: BTreeMap<Box<str>, u64>,
    /// The children that have not finished.
    pub(super) pending: BTreeMap<Box<str>, u64>,
    /// The name and the encoded task of each undo, oldest first.
    pub(super) undos: Vec<(Box<str>, Bytes)>,
    /// The undos that have left that list.
    pub(super) released: Vec<(Box<str>, Bytes)>,
    /// The name and the serial of each compensation, in the order in which they started.
    pub(super) compensations: Vec<(Box<str>, u64)>,
    /// The compensation in progress.
    compensation: Option<u64>,
    /// The names of the compensations that have not succeeded, as the reason lists them.
    pub(super) failed: String,
    /// The outcome of a run that is ending, and since when it has had it.
    ending: Option<(FinalStatus, Timestamp)>,
    /// The hash of the payload that a queued retry has kept through an edit.
    pub(super) kept_payload: Option<u64>,
    /// The first of the runs whose entries this one reuses.
    pub(super) origin: Option<u64>,
}

/// A run's reason without the compensations that have failed.
pub(super) fn own_reason(reason: &str) -> &str {
    let names = reason.strip_prefix(COMPENSATION_FAILED);
    names.map_or(reason, |names| names.split_once("; ").map_or("", |(_, own)| own))
}

impl LedgerRecord {
    /// The outcome that the run keeps while it waits for its children and compensations.
    pub fn ending(&self) -> Option<FinalStatus> {
        self.flow.family.ending.map(|(end, _)| end)
    }

    /// Whether the run is ending without success.
    pub(super) fn is_unwinding(&self) -> bool {
        self.ending().is_some_and(|end| end != FinalStatus::Succeeded)
    }

    /// The serial of the child with this full name.
    pub fn child(&self, name: &str) -> Option<u64> {
        self.flow.family.children.get(name).copied()
    }

    /// The run that created this task, and the name of the entry.
    pub fn parent(&self) -> Option<(u64, &str)> {
        self.flow.family.parent.as_ref().map(|(run, name)| (*run, &**name))
    }

    /// The names and serials of the compensations that have started, in that order.
    pub fn compensations(&self) -> &[(Box<str>, u64)] {
        &self.flow.family.compensations
    }

    /// The unfinished children and compensation.
    pub fn awaited_tasks(&self) -> impl Iterator<Item = u64> {
        self.flow.family.pending.values().copied().chain(self.flow.family.compensation)
    }

    /// The code of a run that is ending, and the task that its wait reason names.
    pub(super) fn ending_wait(&self) -> Option<(WaitCode, Option<u64>)> {
        let has_children = !self.flow.family.pending.is_empty();
        let code = if has_children { WaitCode::Children } else { WaitCode::Compensating };
        self.ending().map(|_| (code, self.awaited_tasks().next()))
    }
}

impl Ledger {
    pub(super) fn family(&mut self, run: u64) -> &mut Family {
        &mut self.records.get_mut(&run).expect("the run was looked up before").flow.family
    }

    /// The task that a run's child or undo defines, with what it inherits.
    pub(super) fn adopted(&self, run: u64, spec: &[u8], payload: &Bytes) -> StepTask {
        let parent = &self.records[&run];
        let mut task = child::read(spec, "").expect("simulated functions define valid tasks");
        let home = namespace(&parent.id);
        if !home.is_empty() && namespace(&task.profile.queue).is_empty() {
            task.profile.queue = format!("{home}/{}", task.profile.queue).into();
        }
        let own = task.profile.conditions().clone();
        let retain_ms = own.retain_ms.or(parent.profile.conditions().retain_ms);
        task.profile.conditions = Conditions { retain_ms, ..own }.boxed();
        StepTask { payload: payload.clone(), ..task }
    }

    /// Adds the next task that the log entry has created for a durable run. S66 then compares its
    /// spec with `task`.
    fn add_relative(&mut self, run: u64, name: &str, role: &str, task: StepTask) -> Option<u64> {
        let made = self.journals.spawned.pop_front()?;
        let (serial, parent) = (made.serial.0, self.id_of(run));
        let root = parent.split('~').next()?;
        let id: Box<str> = format!("{root}~{role}.{serial}").into();
        self.add(made, id.clone(), RecordKind::OneOff, task.profile, Timestamp::default()).ok()?;
        self.by_id.insert(id, serial);
        self.remember_table(&task.payload);
        self.touched.tasks.insert(serial);
        let record = self.records.get_mut(&serial)?;
        (record.payload_hash, record.priority) = (xxh3_64(&task.payload), task.priority);
        record.visible.name = format!("{root}~{name}").into();
        record.flow.family.parent = Some((run, name.into()));
        Some(serial)
    }

    /// S122: the command that writes a child's entry creates its task.
    pub(super) fn add_child(
        &mut self,
        run: u64,
        entry: &JournalEntry,
        task: StepTask,
        by: Token,
    ) -> Verdict {
        let (name, mut identity) = (&*entry.name, entry.identity);
        let Some(serial) = self.add_relative(run, name, "child", task) else {
            return Err(Violation::new("S122", format!("the child {name} of {by} has no task")));
        };
        let id = self.id_of(serial).as_bytes().to_vec().into();
        identity.child_number = if identity.fingerprint.bits() == 0 { 0 } else { serial };
        self.put_entry(
            run,
            JournalEntry::new(name, EntryKind::Child, EntryState::Pending, id)
                .with_identity(identity),
            Some(by),
        );
        self.family(run).children.insert(name.into(), serial);
        self.family(run).pending.insert(name.into(), serial);
        Ok(())
    }

    /// S123: the newest remaining undo of a run that has not succeeded starts when nothing else runs.
    pub(super) fn s123_compensation_is_due(&mut self, run: u64, name: &str) -> Verdict {
        let record = &self.records[&run];
        let family = &record.flow.family;
        let is_free = record.is_unwinding() && record.awaited_tasks().next().is_none();
        let next = family.undos.iter().rev().nth(family.compensations.len());
        let task = next.filter(|(own, _)| is_free && **own == *name);
        let task = task.and_then(|(_, task)| child::read(task, "").ok());
        let root = &self.records[&self.ancestor(run)];
        let task = task.map(|mut it| {
            it.profile = super::escalations::with_inherited_urls(it.profile, root);
            it
        });
        let Some(serial) = task.and_then(|task| self.add_relative(run, name, "undo", task)) else {
            let record = &self.records[&run];
            return Err(Violation::new(
                "S123",
                format!("the compensation {name} starts in {record:?}"),
            ));
        };
        let (id, subject) = (self.id_of(serial), (name, Some(EntryKind::Compensation)));
        self.expect_row(run, None, JournalAction::Waiting, subject).value =
            id.as_bytes().to_vec().into();
        self.family(run).compensations.push((name.into(), serial));
        self.family(run).compensation = Some(serial);
        Ok(())
    }

    /// S122: the entry of a task that has just finished gets its outcome.
    pub(super) fn notify_parent(&mut self, serial: u64) {
        let task = &self.records[&serial];
        let Some((run, name)) = task.flow.family.parent.clone() else { return };
        let view = self.run_view(task);
        let failure = || format!("{}\n{}", task.id, view.reason).into_bytes();
        let (state, value) = match (view.status, &task.flow.outcome.result) {
            (TaskStatus::Succeeded, Some((_, result))) => (EntryState::Succeeded, result.clone()),
            (TaskStatus::Failed, _) => (EntryState::Failed, failure()),
            _ => (EntryState::Cancelled, failure()),
        };
        let class = self.error_class_of(task).unwrap_or_default();
        let family = self.family(run);
        if family.compensation.take().is_none() {
            self.expire_due_waits(run);
            self.family(run).pending.remove(&name);
            return self.settle(
                run,
                JournalEntry::new(name, EntryKind::Child, state, value.into())
                    .with_error_class(&class),
            );
        }
        let is_failure = state != EntryState::Succeeded;
        let shown = name.replace(';', "%3B");
        match family.failed.len() {
            _ if !is_failure => {}
            0 => family.failed += &shown,
            1..200 => family.failed += &format!(", {shown}"),
            _ if family.failed.ends_with(" and more") => {}
            _ => family.failed += " and more",
        }
        let action = super::journal_rows::action_of(state);
        let row = self.expect_row(run, None, action, (&name, Some(EntryKind::Compensation)));
        row.error_class = class;
        row.value = if is_failure { value.into() } else { Bytes::new() };
    }

    /// Finishes a run, or holds it for its children and compensations (P19.7). Returns whether it
    /// has finished.
    pub(super) fn conclude(&mut self, serial: u64, end: FinalStatus) -> bool {
        let (run, at) = (&self.records[&serial], self.at);
        let (family, is_success) = (&run.flow.family, end == FinalStatus::Succeeded);
        if run.is_unwinding() {
            return false;
        } else if run.ending().is_some() {
            self.journals.observed.push(LedgerEvent::SuccessReplaced);
        } else if family.pending.is_empty() && (is_success || family.undos.is_empty()) {
            self.end(serial, end, at);
            return true;
        }
        let end = if is_success && run.cancelled { FinalStatus::Cancelled } else { end };
        self.records.entry(serial).and_modify(|run| {
            run.flow.family.ending = Some((end, at));
            run.flow.outcome.result.take_if(|_| end != FinalStatus::Succeeded);
            run.flow.journal.on_ending();
            (run.not_before, run.due_by) = (run.not_before.min(at), run.due_by.min(at));
        });
        let run = &self.records[&serial];
        if run.began.is_none() || self.is_set_aside(run) {
            self.release_waiting_runs(self.task_of(serial), at);
        }
        self.alerts.on_ending();
        self.expect_row(serial, None, JournalAction::Ending, ("", None)).value =
            end.status().name().into();
        false
    }

    /// S122 and S123: a run that is ending keeps its outcome, and finishes after its children and
    /// all its compensations.
    pub(super) fn finish_ending(&mut self, serial: u64, status: TaskStatus) -> Verdict {
        let (Some(run), at) = (self.records.get_mut(&serial), self.at) else { return Ok(()) };
        let (family, id) = (&run.flow.family, &run.id);
        let Some((end, _)) = family.ending else { return Ok(()) };
        let is_right = family.pending.is_empty() && end.status() == status;
        hold!("S122", is_right, "{id} ends as {status:?}: {family:?}");
        let due = if run.is_unwinding() { family.undos.len() } else { 0 };
        let is_right = family.compensation.is_none() && family.compensations.len() == due;
        hold!("S123", is_right, "{id} ends as {status:?}: {family:?}");
        if !family.failed.is_empty() {
            let mut reason = format!("{COMPENSATION_FAILED}{}", family.failed);
            if end == FinalStatus::Failed {
                reason += &format!("; {}", run.visible.reason);
            }
            run.visible.reason = reason[..reason.floor_char_boundary(ERROR_BYTES_MAX)].into();
            self.journals.observed.push(LedgerEvent::CompensationFailed);
        }
        run.flow.family.ending = None;
        self.end(serial, end, at);
        self.count_failures(serial, end == FinalStatus::Succeeded, end == FinalStatus::Failed);
        self.journals.observed.push(LedgerEvent::EndingFinished { run: serial, end });
        Ok(())
    }

    /// Whether a child has lost a race, or its parent is ending without success.
    pub(super) fn is_unwanted(&self, serial: u64) -> bool {
        self.records[&serial].flow.family.parent.as_ref().is_some_and(|(run, name)| {
            let parent = &self.records[run];
            let has_lost = parent.race_of(name).is_some_and(|it| it.state != EntryState::Pending);
            parent.flow.family.pending.contains_key(name) && (has_lost || parent.is_unwinding())
        })
    }

    /// Expects the cancels that alarms owe to children. S17 then checks those that are running.
    pub(super) fn cancel_unwanted_children(&mut self) {
        let runs = self.flows.watched.iter().map(|run| &self.records[run]);
        let children =
            Vec::from_iter(runs.flat_map(|run| run.flow.family.pending.values().copied()));
        for child in children {
            if self.is_unwanted(child) && !self.records[&child].cancelled {
                self.stop(child, StopReason::Cancelled);
            }
        }
    }

    /// L23, after each log entry: a run that is ending waits for a task.
    pub(super) fn l23_ending_run_awaits_a_task(run: &LedgerRecord) -> Verdict {
        let is_stuck = run.ending().is_some() && run.awaited_tasks().next().is_none();
        hold!("L23", !is_stuck, "{} is ending, and waits for nothing: {run:?}", run.id);
        Ok(())
    }

    /// Whether `task` descends from a durable run that was not yet due at `at`. A schedule can
    /// create such runs for ever.
    pub fn descends_from_run_due_after(&self, task: &LedgerRecord, at: Timestamp) -> bool {
        let root = task.parent().map(|(run, _)| &self.records[&self.ancestor(run)]);
        root.is_some_and(|root| root.visible.scheduled_for > at)
    }

    /// A run that has been ending since `healed`, although none of its descendants is blocked (L23).
    pub fn overdue_ending(&self, healed: Timestamp) -> Option<&LedgerRecord> {
        let is_old = |run: &&LedgerRecord| run.flow.family.ending.is_some_and(|it| it.1 <= healed);
        self.unfinished().map(|(_, run)| run).filter(is_old).find(|run| !self.is_blocked(run))
    }

    /// Whether a pause or a limit can keep the run or one of its descendants from finishing.
    fn is_blocked(&self, run: &LedgerRecord) -> bool {
        let is_waiting = run.open.is_none() && run.suspension().is_none();
        is_waiting && !self.may_start(run)
            || run.awaited_tasks().any(|task| self.is_blocked(&self.records[&task]))
    }

    /// The run that a client's task started, and from which this one descends.
    pub(super) fn ancestor(&self, run: u64) -> u64 {
        self.records[&run].flow.family.parent.as_ref().map_or(run, |(it, _)| self.ancestor(*it))
    }
}
