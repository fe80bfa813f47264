//! Basic queries: the state's counters, and lookups of tasks, attempts, workers and nodes.

use core::time::Duration;

use crate::id::{InstanceId, NodeId, RecordRef, Serial, Slot, Token};
use crate::limits;
use crate::member::NodeInfo;
use crate::spec::Profile;
use crate::spec::StopReason;
use crate::spec::role::Role;
use crate::state::State;
use crate::state::index::table::id_hash;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::dedup::DedupPosition;
use crate::state::rows::dedup::FinishedTask;
use crate::state::rows::record::{Record, flag};
use crate::time::Timestamp;

impl State {
    /// A run, the durable run that created it, and so on.
    pub(in crate::state) fn lineage(&self, run: RecordRef) -> impl Iterator<Item = RecordRef> {
        let parent = |run: &RecordRef| {
            let parent = self.records.conditions(run.slot)?.head.parent.as_ref()?.run;
            self.record(parent).map(|_| parent)
        };
        core::iter::successors(Some(run), parent).take(limits::CHILD_DEPTH_MAX + 1)
    }

    /// The profile of the outermost durable run from which a run descends, or else its own.
    pub(in crate::state) fn root_profile_of(&self, run: RecordRef) -> Option<&Profile> {
        self.profile_of(self.lineage(run).last()?)
    }

    pub fn profile_of(&self, record: RecordRef) -> Option<&Profile> {
        Some(&self.records.profile(self.record(record)?.profile)?.profile)
    }

    pub fn id_of(&self, run: RecordRef) -> Option<&str> {
        Some(self.record(self.task_of(run)?)?.body.id())
    }

    /// Whether no task has conditions or steps.
    pub const fn is_plain(&self) -> bool {
        self.records.profiles().are_plain()
    }

    /// Whether alarms are due that the last entry could not handle.
    pub fn has_overdue_alarms(&self) -> bool {
        self.records.all_conditions().first_alarm().is_some_and(|(at, _)| at <= self.meta.at)
    }

    pub const fn applied_index(&self) -> u64 {
        self.meta.applied
    }

    /// Replicated time: the highest timestamp of any applied entry.
    pub const fn at(&self) -> Timestamp {
        self.meta.at
    }

    pub const fn level(&self) -> u32 {
        self.meta.level
    }

    /// The cluster-wide key for id hashes and the digest.
    pub const fn key(&self) -> crate::id::IndexKey {
        self.key
    }

    /// The number of unfinished tasks, not counting child runs.
    pub const fn live_tasks(&self) -> u64 {
        self.records.totals().live_tasks
    }

    /// The number of fencing tokens issued so far.
    pub const fn attempts_opened(&self) -> u64 {
        self.meta.next_token.saturating_sub(1)
    }

    pub fn attempts_running(&self) -> u64 {
        self.attempts.open_len() as u64
    }

    /// The number of tasks and runs in memory, including finished ones.
    pub const fn records(&self) -> usize {
        self.records.slab().len()
    }

    /// The size of all record bodies, retained payloads and attempt results in memory.
    pub const fn held_bytes(&self) -> u64 {
        self.records.totals().bytes + self.attempts.bytes()
    }

    /// The approximate memory of all unfinished tasks and runs. A workflow's steps count from its
    /// start, before their tasks exist.
    pub const fn unfinished_bytes(&self) -> u64 {
        let (totals, conditions) = (self.records.totals(), self.records.all_conditions());
        let parts = (self.records() + conditions.dependencies_len()) as u64 - totals.finished;
        parts * crate::limits::RECORD_COST
            + (totals.bytes - totals.finished_bytes)
            + conditions.journals_cost()
    }

    /// The payload of a task or run.
    pub fn payload(&self, record: RecordRef) -> &[u8] {
        self.records.payload_of(record.slot)
    }

    /// How many workflows and durable runs a run descends from.
    pub fn depth(&self, run: RecordRef) -> u64 {
        let Some((depth, root)) = (0..).zip(self.lineage(run)).last() else { return 0 };
        depth + u64::from(self.id_of(root).is_some_and(|id| Role::of(id) != Role::Submitted))
    }

    /// The task with this id, if it is in memory. A finished task stays until history has stored
    /// it. A deleted task is not found once it has stopped.
    pub fn find(&self, id: &str) -> Option<RecordRef> {
        let slot = self.slot_of(id.as_bytes())?;
        let record = self.records.get(slot)?;
        (!(record.is_done() && record.has(flag::DELETED))).then(|| record.reference(slot))
    }

    /// The serial that the next task or run will get.
    pub const fn next_serial(&self) -> crate::id::Serial {
        crate::id::Serial(self.meta.next_serial)
    }

    pub fn has_finished(&self, record: RecordRef) -> bool {
        self.record(record).is_some_and(|record| record.is_done())
    }

    /// The dedup entry of a task that has left memory (P8.2).
    pub fn finished_task(&self, id: &str) -> Option<FinishedTask> {
        self.ids.finished(id_hash(self.key, id.as_bytes())).map(|ended| ended.view())
    }

    /// Whether the id's newest dedup entry is incarnation `serial`, finished at `at`, undeleted.
    pub fn has_finished_at(&self, id: &str, serial: u64, at: Timestamp) -> bool {
        self.ids.newest(id_hash(self.key, id.as_bytes())).is_some_and(|(_, ended)| {
            ended.serial == serial && ended.finished_at == at && !ended.deleted
        })
    }

    pub const fn next_dedup_number(&self) -> u64 {
        self.ids.table().next_number()
    }

    pub const fn dedup_position(&self) -> DedupPosition {
        DedupPosition {
            as_of: self.next_dedup_number(),
            epoch: self.meta.epoch,
            stored: self.outbox.stored(),
            expired: self.meta.change_ages.expired(),
            at: self.meta.at,
        }
    }

    /// Whether this incarnation is in memory.
    pub fn contains(&self, record: RecordRef) -> bool {
        self.record(record).is_some()
    }

    /// Whether the newest incarnation of this id was deleted. History may learn of the delete
    /// later, so its row can be older than the reply that the client received.
    pub fn is_deleted(&self, id: &str) -> bool {
        match self.slot_of(id.as_bytes()).and_then(|slot| self.records.get(slot)) {
            Some(record) => record.is_done() && record.has(flag::DELETED),
            None => self.finished_task(id).is_some_and(|ended| ended.deleted),
        }
    }

    /// The unfinished child run with this number. For a one-off task, run 1 is the task itself.
    pub fn live_run(&self, task: RecordRef, run: crate::id::RunNumber) -> Option<RecordRef> {
        let record = self.record(task)?;
        match self.records.series(task.slot) {
            Some(schedule) => {
                let slot = *schedule.live.get(&run.0)?;
                self.records.require(slot).map(|stored| stored.reference(slot))
            }
            None => (run.0 == 1 && !record.has(flag::RUN)).then_some(task),
        }
    }

    /// The task of a record: itself, or the parent of a child run.
    pub fn task_of(&self, record: RecordRef) -> Option<RecordRef> {
        self.record(record)?;
        Some(self.records.parent_of(record.slot).unwrap_or(record))
    }

    /// Calls `each` for the tasks from slot `from` on, until it returns false or `scan` slots were
    /// visited. Returns the slot at which to continue, or `None` at the end. A deleted task is
    /// omitted once it has stopped or its id was reused.
    pub fn walk_tasks(
        &self,
        from: u64,
        scan: usize,
        mut each: impl FnMut(RecordRef) -> bool,
    ) -> Option<u64> {
        let first = u32::try_from(from).ok()?;
        let end = self.records.slab().end();
        for slot in (first..end).map(Slot).take(scan) {
            let Some(record) = self.records.get(slot) else { continue };
            let hidden = record.has(flag::RUN | flag::ID_RELEASED)
                || record.is_done() && record.has(flag::DELETED);
            if !hidden && !each(record.reference(slot)) {
                return Some(u64::from(slot.0) + 1).filter(|&next| next < u64::from(end));
            }
        }
        let next = from.saturating_add(scan as u64);
        (next < u64::from(end)).then_some(next)
    }

    /// Like [`Self::walk_tasks`], but visits only tasks with child runs, or only failing schedules.
    /// They have their own index, so a few are found quickly among many tasks.
    pub fn walk_recurring(
        &self,
        (from, failing): (u64, bool),
        scan: usize,
        mut each: impl FnMut(RecordRef) -> bool,
    ) -> Option<u64> {
        let mut left = scan;
        for slot in self.records.schedules().slots(Slot(u32::try_from(from).ok()?), failing) {
            if left == 0 {
                return Some(u64::from(slot.0));
            }
            left -= 1;
            let Some(record) = self.records.require(slot) else { continue };
            let hidden =
                record.has(flag::ID_RELEASED) || record.is_done() && record.has(flag::DELETED);
            if !hidden && !each(record.reference(slot)) {
                return Some(u64::from(slot.0) + 1);
            }
        }
        None
    }

    /// The queue and type of a record.
    pub fn class_of(&self, record: RecordRef) -> Option<(&str, &str)> {
        let profile = self.record(record)?.profile;
        self.records.profile(profile).map(|stored| (&*stored.profile.queue, &*stored.profile.kind))
    }

    /// The revision of a task's spec, or 0 if the task is not in memory.
    pub fn revision_of(&self, task: RecordRef) -> u32 {
        self.record(task).map_or(0, |_| self.records.revision(task.slot))
    }

    /// All open attempts, oldest first.
    pub fn open_attempts(&self) -> impl Iterator<Item = OpenAttempt> + '_ {
        self.attempts.all_open().map(|(token, attempt)| self.open_view(token, attempt))
    }

    pub fn open_attempt(&self, token: Token) -> Option<OpenAttempt> {
        self.attempts.open(token.0).map(|attempt| self.open_view(token.0, attempt))
    }

    fn open_view(&self, token: u64, attempt: &Attempt) -> OpenAttempt {
        let profile = self.records.profile_at(attempt.slot);
        OpenAttempt {
            token: Token(token),
            target: RecordRef { slot: attempt.slot, serial: Serial(attempt.serial) },
            instance: attempt.instance,
            opened_at: attempt.opened_at,
            run_timeout_ms: profile.map_or(0, |stored| stored.profile.run_timeout_ms),
            stop: attempt.stop,
            more_slots: profile.map_or(0, |stored| stored.profile.conditions().needs.extra_slots),
        }
    }

    /// The name of a registered worker instance.
    pub fn instance(&self, instance: InstanceId) -> Option<&str> {
        let known = self.attempts.instances().get(&instance)?;
        (!known.retired).then_some(&*known.name)
    }

    /// The lease duration of a worker instance. It is replicated, so that a new leader never cuts
    /// short a lease that an earlier one granted.
    pub fn lease_of(&self, instance: InstanceId) -> Duration {
        match self.attempts.instances().get(&instance).map_or(0, |known| known.lease_ms) {
            0 => limits::LEASE_TTL,
            ms => Duration::from_millis(ms.into()),
        }
    }

    /// The id, name and number of open attempts of each registered worker instance, in order of id.
    pub fn instances(&self) -> impl Iterator<Item = (InstanceId, &str, u32)> {
        let registered = self.attempts.instances().iter().filter(|(_, known)| !known.retired);
        registered.map(|(&id, known)| (id, &*known.name, known.open))
    }

    pub fn member(&self, node: NodeId) -> Option<&NodeInfo> {
        self.cluster.members.get(&node)
    }

    /// The nodes that have announced their addresses.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.cluster.members.keys().copied()
    }

    pub fn addresses(&self, node: NodeId) -> Option<(&str, &str)> {
        self.member(node).map(|member| (&*member.grpc, &*member.http))
    }

    /// The newest change number.
    pub const fn changes(&self) -> u64 {
        self.outbox.newest()
    }

    /// The last change number that history is known to have stored.
    pub const fn stored(&self) -> u64 {
        self.outbox.stored()
    }

    /// The epoch of the history database, or 0 before the first write (P9.2).
    pub const fn history_epoch(&self) -> u64 {
        self.meta.epoch
    }

    /// The total of rows that left memory without being stored (P9.5).
    pub const fn dropped(&self) -> crate::state::DroppedRows {
        self.meta.dropped
    }

    /// The slot of the task with this id, even if it was deleted.
    pub(crate) fn slot_of(&self, id: &[u8]) -> Option<Slot> {
        self.ids.live(id_hash(self.key, id), |slot| {
            self.records.get(slot).is_some_and(|stored| stored.body.id_bytes() == id)
        })
    }

    pub(crate) fn record(&self, record: RecordRef) -> Option<&Record> {
        self.records.get(record.slot).filter(|stored| stored.serial == record.serial.0)
    }
}

/// An attempt that has started and not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenAttempt {
    pub token: Token,
    pub target: RecordRef,
    pub instance: InstanceId,
    /// When the attempt started, in replicated time.
    pub opened_at: Timestamp,
    /// The run timeout, measured by the worker's clock.
    pub run_timeout_ms: u64,
    /// Set once a stop request is committed (P7.6).
    pub stop: Option<StopReason>,
    /// The worker slots that the attempt takes beyond the first.
    pub more_slots: u32,
}
