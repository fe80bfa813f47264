//! Basic queries: the state's counters, and lookups of tasks, attempts, workers and nodes.

use core::time::Duration;

use crate::id::{InstanceId, NodeId, RecordRef, Serial, Slot, Token};
use crate::limits;
use crate::member::Member;
use crate::spec::StopWhy;
use crate::state::State;
use crate::state::index::table::id_hash;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::ended::EndedTask;
use crate::state::rows::record::{Record, flag};
use crate::time::Timestamp;

impl State {
    /// The last index applied.
    pub const fn applied_index(&self) -> u64 {
        self.meta.applied
    }

    /// Replicated time: the stamp of the newest entry, never falling.
    pub const fn at(&self) -> Timestamp {
        self.meta.at
    }

    /// The cluster's feature level.
    pub const fn level(&self) -> u32 {
        self.meta.level
    }

    /// The key that the state was made with.
    pub const fn key(&self) -> crate::id::IndexKey {
        self.key
    }

    /// Tasks (not runs) that are not terminal.
    pub const fn live_tasks(&self) -> u64 {
        self.live_tasks
    }

    /// Attempts that were ever opened.
    pub const fn attempts_opened(&self) -> u64 {
        self.meta.next_token.saturating_sub(1)
    }

    /// Attempts that have not ended.
    pub fn attempts_running(&self) -> u64 {
        self.attempts.open_len() as u64
    }

    /// Records in memory: tasks and runs, terminal ones too.
    pub const fn records(&self) -> usize {
        self.slab.len()
    }

    /// Bytes of bodies and of closed attempts' texts in memory.
    pub const fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// The task with this id while it is in memory (finished ones until history has them); deleted
    /// ones are not found.
    pub fn find(&self, id: &str) -> Option<RecordRef> {
        let slot = self.slot_of(id.as_bytes())?;
        let record = self.slab.at(slot)?;
        (!(record.is_done() && record.has(flag::DELETED))).then(|| record.named(slot))
    }

    /// What is known of an id whose task has left memory (P8.2).
    pub fn ended(&self, id: &str) -> Option<EndedTask> {
        self.ids.ended(id_hash(self.key, id.as_bytes())).map(|ended| ended.view())
    }

    /// Tells whether what is known of the id's newest end is this: the creation `serial` ended at
    /// `at`, and was not deleted.
    pub fn remembers_end(&self, id: &str, serial: u64, at: Timestamp) -> bool {
        self.ids.newest(id_hash(self.key, id.as_bytes())).is_some_and(|(_, ended)| {
            ended.serial == serial && ended.ended_at == at && !ended.deleted
        })
    }

    /// The number that the next id gets which leaves memory.
    pub const fn ended_end(&self) -> u64 {
        self.ids.ended_numbers().1
    }

    /// Tells whether this creation is in memory.
    pub fn holds(&self, record: RecordRef) -> bool {
        self.record(record).is_some()
    }

    /// Tells whether the newest creation of this id was deleted. History may learn of that later:
    /// what it shows of the id until then is older than the answer to the caller who deleted it.
    pub fn is_deleted(&self, id: &str) -> bool {
        match self.slot_of(id.as_bytes()).and_then(|slot| self.slab.at(slot)) {
            Some(record) => record.is_done() && record.has(flag::DELETED),
            None => self.ended(id).is_some_and(|ended| ended.deleted),
        }
    }

    /// The child run with this number while it is in memory and unfinished; a one-shot's run 1 is
    /// the task itself.
    pub fn live_run(&self, task: RecordRef, run: crate::id::RunNumber) -> Option<RecordRef> {
        let record = self.record(task)?;
        match self.schedules.at(task.slot.0) {
            Some(schedule) => {
                let slot = *schedule.live.get(&run.0)?;
                self.slab.at(slot).map(|held| held.named(slot))
            }
            None => (run.0 == 1 && !record.has(flag::RUN)).then_some(task),
        }
    }

    /// The task of a record: itself, or the parent of a child run.
    pub fn task_of(&self, record: RecordRef) -> Option<RecordRef> {
        self.record(record)?;
        Some(self.parent_of(record.slot.0).unwrap_or(record))
    }

    /// Calls `each` for tasks (not runs, nor deleted ones) from slot `from` on, looking at no more
    /// than `scan` slots, until it returns false. Returns where to go on, or `None` at the end.
    pub fn walk_tasks(
        &self,
        from: u64,
        scan: usize,
        mut each: impl FnMut(RecordRef) -> bool,
    ) -> Option<u64> {
        let first = u32::try_from(from).ok()?;
        let end = self.slab.end();
        for slot in (first..end).take(scan) {
            let Some(record) = self.slab.at(slot) else { continue };
            let hidden = record.has(flag::RUN | flag::NAMELESS)
                || record.is_done() && record.has(flag::DELETED);
            if !hidden && !each(record.named(slot)) {
                return Some(u64::from(slot) + 1).filter(|&next| next < u64::from(end));
            }
        }
        let next = from.saturating_add(scan as u64);
        (next < u64::from(end)).then_some(next)
    }

    /// The same for tasks with a schedule, which stand in a table of their own, or only for those of
    /// them that fail: a few among many tasks are found at once.
    pub fn walk_recurring(
        &self,
        (from, failing): (u64, bool),
        scan: usize,
        mut each: impl FnMut(RecordRef) -> bool,
    ) -> Option<u64> {
        let mut left = scan;
        for slot in self.schedules.slots(u32::try_from(from).ok()?, failing) {
            if left == 0 {
                return Some(u64::from(slot));
            }
            left -= 1;
            let Some(record) = self.slab.at(slot) else { continue };
            let hidden =
                record.has(flag::NAMELESS) || record.is_done() && record.has(flag::DELETED);
            if !hidden && !each(record.named(slot)) {
                return Some(u64::from(slot) + 1);
            }
        }
        None
    }

    /// Queue and type of a record.
    pub fn class_of(&self, record: RecordRef) -> Option<(&str, &str)> {
        let profile = self.record(record)?.profile;
        self.profiles.at(profile).map(|held| (&*held.profile.queue, &*held.profile.kind))
    }

    /// Version of a task's spec.
    pub fn revision_of(&self, task: RecordRef) -> u32 {
        self.record(task).map_or(0, |_| self.revision(task.slot.0))
    }

    /// Running attempts, oldest first.
    pub fn open_attempts(&self) -> impl Iterator<Item = OpenAttempt> + '_ {
        self.attempts.all_open().map(|(token, attempt)| self.open_view(token, attempt))
    }

    /// A running attempt.
    pub fn open_attempt(&self, token: Token) -> Option<OpenAttempt> {
        self.attempts.open(token.0).map(|attempt| self.open_view(token.0, attempt))
    }

    fn open_view(&self, token: u64, attempt: &Attempt) -> OpenAttempt {
        let profile = self.slab.at(attempt.slot).and_then(|held| self.profiles.at(held.profile));
        OpenAttempt {
            token: Token(token),
            target: RecordRef { slot: Slot(attempt.slot), serial: Serial(attempt.serial) },
            instance: attempt.instance,
            opened_at: attempt.opened_at,
            run_timeout_ms: profile.map_or(0, |held| held.profile.run_timeout_ms),
            stop: attempt.stop,
            more_slots: profile.map_or(0, |held| held.profile.conditions().needs.more_slots),
        }
    }

    /// A registered instance's name.
    pub fn instance(&self, instance: InstanceId) -> Option<&str> {
        self.instances.at(instance).filter(|known| !known.retired).map(|known| &*known.name)
    }

    /// How long an instance's leases last: the same for every leader, so that none ends what an
    /// earlier one has promised.
    pub fn lease_of(&self, instance: InstanceId) -> Duration {
        match self.instances.at(instance).map_or(0, |known| known.lease_ms) {
            0 => limits::LEASE_TTL,
            ms => Duration::from_millis(ms.into()),
        }
    }

    /// Registered instances: id, name, running attempts; ascending.
    pub fn instances(&self) -> impl Iterator<Item = (InstanceId, &str, u32)> {
        let registered = self.instances.all().filter(|(_, known)| !known.retired);
        registered.map(|(id, known)| (id, &*known.name, known.open))
    }

    /// What a node says of itself.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// Nodes that have said something of themselves.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.keys().copied()
    }

    /// A node's gRPC and HTTP addresses.
    pub fn addresses(&self, node: NodeId) -> Option<(&str, &str)> {
        self.member(node).map(|member| (&*member.grpc, &*member.http))
    }

    /// The newest change number.
    pub const fn changes(&self) -> u64 {
        self.outbox.newest()
    }

    /// The last change number that history is known to have.
    pub const fn stored(&self) -> u64 {
        self.outbox.stored()
    }

    /// The epoch of the history database that is written; zero until one was (P9.2).
    pub const fn history_epoch(&self) -> u64 {
        self.meta.epoch
    }

    /// What has ever left memory without being stored (P9.5).
    pub const fn dropped(&self) -> crate::state::Dropped {
        self.meta.dropped
    }

    /// Where the task with this id is, deleted ones too.
    pub(crate) fn slot_of(&self, id: &[u8]) -> Option<u32> {
        self.ids.live(id_hash(self.key, id), |slot| {
            self.slab.at(slot).is_some_and(|held| held.body.id_bytes() == id)
        })
    }

    pub(crate) fn record(&self, record: RecordRef) -> Option<&Record> {
        self.slab.at(record.slot.0).filter(|held| held.serial == record.serial.0)
    }
}

/// A running attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenAttempt {
    /// The fencing token.
    pub token: Token,
    /// Its run's record.
    pub target: RecordRef,
    /// Who runs it.
    pub instance: InstanceId,
    /// When its opening was committed (replicated time).
    pub opened_at: Timestamp,
    /// The longest it may run, by the worker's clock.
    pub run_timeout_ms: u64,
    /// A stop was agreed (P7.6).
    pub stop: Option<StopWhy>,
    /// Slots that it takes beyond the first.
    pub more_slots: u32,
}
