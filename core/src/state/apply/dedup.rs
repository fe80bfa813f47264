//! Evicts entries from the dedup table, and decides what the absence of an id then proves (P8.2).

use crate::invariant::Assume;
use crate::seeded_bugs::Bug;
use crate::state::index::table::id_hash;
use crate::state::rows::dedup::{EvictionMark, PartitionId};
use crate::state::{Create, Refusal, State};
use crate::time::Timestamp;
use crate::{limits, namespace};

impl State {
    /// The partition for a new entry of this chosen task id, or of this idempotency key of a submit.
    pub(in crate::state) fn partition_of(&self, id: &str) -> PartitionId {
        self.unless_shared(PartitionId::of_tasks, id)
    }

    /// The partition for a new entry of this idempotency key of a cancel, rerun or backfill.
    pub(super) fn partition_of_operation(&self, key: &str) -> PartitionId {
        self.unless_shared(PartitionId::of_operations, key)
    }

    fn unless_shared(&self, partition: fn(&str) -> PartitionId, id: &str) -> PartitionId {
        if self.rules().partitions_ids() {
            partition(namespace::of(id))
        } else {
            PartitionId::SHARED
        }
    }

    /// Whether an id or key has been evicted whose window is still open, so that an unmarked repeat
    /// would run again. Task ids count only below level 5, and unless `strict_dedup` covers them.
    pub fn forgets_ids_early(&self) -> bool {
        let strict = &self.quotas().strict_dedup;
        let is_checked = |partition: PartitionId| {
            let mut named = strict.names().map(PartitionId::of_tasks);
            let is_any_checked = self.rules().protects_chosen_ids() || strict.covers_all();
            !partition.has_operations() && (is_any_checked || named.any(|it| it == partition))
        };
        let mut marks = self.ids.table().marks().filter(|(it, _)| *it != PartitionId::RESENT);
        marks.any(|(partition, mark)| {
            self.is_in_window(mark.early_through) && !is_checked(partition)
        })
    }

    /// Whether some namespace has lost a chosen id within its window, so that an unmarked submit
    /// with a chosen id may need history.
    pub fn checks_chosen_ids(&self) -> bool {
        self.rules().protects_chosen_ids()
            && self.is_in_window(self.ids.table().chosen_early_through())
    }

    /// Evicts a limited number of dedup entries that exceed the table's size or window.
    pub(in crate::state) fn evict_dedup_entries(&mut self) {
        let (capacity, at) = (self.dedup_capacity(), self.meta.at);
        // Consecutive evictions from one partition update its mark once.
        let mut run: Option<(PartitionId, EvictionMark)> = None;
        for _ in 0..limits::ROWS_PER_COMMAND_MAX {
            let Some(partition) = self.ids.table().next_to_evict(capacity, at) else { break };
            let evicted = self.ids.evict(partition, &mut self.walk);
            let Some((number, removed)) = evicted.assume("the partition has an entry") else {
                break;
            };
            let early_through = if removed.is_out_of_window(at) {
                Timestamp::default()
            } else {
                removed.finished_at
            };
            let mark = EvictionMark { below: number + 1, early_through };
            if let Some((previous, mark)) = run.take_if(|(previous, _)| *previous != partition) {
                self.record_evictions(previous, mark);
            }
            run = Some((partition, run.map_or(mark, |(_, earlier)| earlier.max(mark))));
        }
        if let Some((partition, mark)) = run {
            self.record_evictions(partition, mark);
        }
    }

    fn record_evictions(&mut self, partition: PartitionId, mark: EvictionMark) {
        if !self.rules().marks_evictions_by_partition() {
            self.ids.raise_floor(mark.below);
            self.meta.evicted_through = self.meta.evicted_through.max(mark.early_through);
            return;
        }
        self.ids.raise_mark(partition, mark);
    }

    /// The evictions that can have affected this task id, whether it was chosen or generated.
    pub(super) fn evictions_for(&self, id: &str) -> EvictionMark {
        let (table, chosen) = (self.ids.table(), self.partition_of(id));
        table.evictions(chosen).max(table.mark(chosen.generated()).unwrap_or_default())
    }

    /// Whether an entry of this partition may have been evicted although its window is still open.
    pub(super) fn may_be_forgotten(&self, partition: PartitionId) -> bool {
        self.is_in_window(self.meta.evicted_through)
            || self.is_in_window(self.ids.table().evictions(partition).early_through)
    }

    /// Records that a marked resend was the first to use the id or key with this hash. Upholds S9:
    /// the record outlives a flood that evicts the id itself.
    pub(super) fn remember_resend(&mut self, hash: u64) {
        if self.rules().remembers_resends() && !Bug::DelayedFirstTryRunsAgain.is_on() {
            self.remember_in(PartitionId::RESENT, !hash, 0);
        }
    }

    pub(super) fn was_resent(&self, hash: u64) -> bool {
        self.rules().remembers_resends() && self.ids.finished(!hash).is_some()
    }

    /// Whether a resend of this unmarked submit has overtaken it, and may have been evicted since.
    fn may_be_overtaken(&self, id: &str) -> bool {
        // Most clusters have no such records, and pay only for the first test.
        self.ids.table().resent_len() > 0
            && self.is_in_window(self.evictions_for(id).early_through)
            && self.was_resent(id_hash(self.key, id.as_bytes()))
    }

    /// Refuses a submit of which another try may have been accepted and then evicted: a marked
    /// resend, a delayed first try, a submit with a chosen id, or any submit under `strict_dedup`.
    /// `was_deleted` says that the id's latest task was deleted.
    pub(super) fn check_for_evicted_original(
        &self,
        create: &Create<'_>,
        was_deleted: bool,
    ) -> Result<(), Refusal> {
        // An unmarked submit may take a deleted task's id, whatever had the id before.
        let is_strict = self.quotas().strict_dedup.covers(create.id);
        let is_like_resend =
            create.is_resend || !was_deleted && (is_strict || self.may_be_overtaken(create.id));
        let is_chosen = !create.is_id_generated || Bug::GeneratedIdNeedsHistory.is_on();
        let evictions = if is_like_resend {
            // History lacks what a restore has lost.
            if self.is_in_window(self.meta.evicted_through) {
                return Err(Refusal::Forgotten);
            }
            self.evictions_for(create.id)
        } else if is_chosen
            && !was_deleted
            && self.checks_chosen_ids()
            && !Bug::EvictedChosenIdRunsAgain.is_on()
        {
            // Upholds S153 and S154: evictions of generated ids do not concern a chosen one.
            self.ids.table().evictions(self.partition_of(create.id))
        } else {
            // Upholds L32: a generated id is new, so its first try never needs history.
            return Ok(());
        };
        if !self.is_in_window(evictions.early_through) {
            return Ok(());
        }
        // History keeps only the latest task of each id.
        if was_deleted {
            return Err(Refusal::Forgotten);
        }
        // Upholds S9: since history was read, another resend may have created the task, and it may
        // have finished and been evicted too.
        let is_absent = create.absent_as_of.is_some_and(|as_of| evictions.below <= as_of);
        if is_absent || Bug::EvictedResendRunsAgain.is_on() {
            return Ok(());
        }
        Err(Refusal::Evicted)
    }

    /// Whether an id that finished at this time is still reserved. Time 0 means that there is none.
    fn is_in_window(&self, finished_at: Timestamp) -> bool {
        finished_at != Timestamp::default() && self.meta.at < finished_at + limits::DEDUP_WINDOW
    }
}
