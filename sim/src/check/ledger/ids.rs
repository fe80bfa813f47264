//! Checks task ids (S7, S9, S153): an id names one task, and only a submit with that task's spec
//! counts as a repeat.

use dtask_core::limits;
use dtask_core::spec::Profile;
use dtask_core::state::{Create, Start};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::{EntryContext, Ledger, LedgerEvent, LedgerRecord, PriorTask, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// Hashes the parts of a spec other than its profile and id.
pub(super) fn hash_spec(id: &str, name: &str, priority: u8, payload: &[u8], start: &Start) -> u64 {
    let when = match start {
        Start::Ready => String::new(),
        Start::At(at) => at.as_micros().to_string(),
        Start::Recurring { recurrence, next: _, position: _ } => format!("{recurrence:?}"),
    };
    let name = if name == id { "" } else { name };
    let words = format!("{name}|{priority}|{when}|{}", xxh3_64(payload));
    xxh3_64(words.as_bytes())
}

impl LedgerRecord {
    /// Makes a finished task unfinished again, in the entry with this index and time.
    pub(super) fn reopen(&mut self, index: u64, at: Timestamp) {
        if self.done.take().is_some() {
            self.rerun_index = index;
            self.has_outlived_id |= at.since(self.done_at) >= limits::DEDUP_WINDOW;
        }
    }

    /// Whether the task was submitted with this spec.
    pub(super) fn had_original_spec(&self, spec_hash: u64, profile: &Profile) -> bool {
        match self.former_specs.first() {
            Some(first) => first.0 == spec_hash && first.1 == *profile,
            None => self.has_spec(spec_hash, profile),
        }
    }

    /// Whether any revision of the task had this spec.
    pub(super) fn ever_had_spec(&self, spec_hash: u64, profile: &Profile) -> bool {
        let mut former = self.former_specs.iter();
        self.has_spec(spec_hash, profile) || former.any(|it| it.0 == spec_hash && it.1 == *profile)
    }

    /// Whether the task currently has this spec.
    pub(super) fn has_spec(&self, spec_hash: u64, profile: &Profile) -> bool {
        self.spec_hash == spec_hash && self.profile == *profile
    }
}

impl Ledger {
    /// S9: an id names one task while it is reserved: until 1 hour after the task finishes, or
    /// until it is deleted (P8.2).
    pub(super) fn s9_one_id_one_task(
        &self,
        entry: EntryContext<'_>,
        create: &Create<'_>,
        (spec_hash, profile): (u64, &Profile),
    ) -> Result<PriorTask, Violation> {
        let Some((_, record)) = self.find(create.id) else { return Ok(PriorTask::NotDeleted) };
        let long_ago = |record: &LedgerRecord| {
            record.done.is_some() && entry.at.since(record.done_at) >= limits::DEDUP_WINDOW
        };
        let is_chosen = self.is_at_level_5() && !create.is_id_generated && !record.is_id_generated;
        hold!(
            "S153",
            !is_chosen || create.is_resend || record.deleted || long_ago(record),
            "entry {} creates a second task with the chosen id {}",
            entry.index,
            create.id
        );
        // A first try that its resend overtook is recognized for 1 hour.
        let is_recognized =
            !record.is_from_resend || entry.at.since(record.created_at()) < limits::DEDUP_WINDOW;
        let is_late_original = !is_recognized
            && record.done.is_some()
            && !create.is_resend
            && !self.is_strict(create.id)
            && self.s9_evicted_namespace_exceeded_its_part(create.id).is_ok();
        let free = record.deleted || long_ago(record) || is_late_original;
        hold!("S9", free, "entry {} creates {} a second time", entry.index, create.id);
        if long_ago(record) || !record.deleted {
            return Ok(PriorTask::NotDeleted);
        }
        // The hour of a deleted task that is still stopping begins when its id is used again.
        let tasks = self.records.values().rev().filter(|it| *it.id == *create.id);
        let mut own = false;
        for held in tasks.filter(|it| !matches!(it.kind, RecordKind::Run { .. })) {
            let is_known = held.revision == 1 || !held.has_outlived_id;
            let is_same = is_known && held.had_original_spec(spec_hash, profile);
            own |= is_same && held.deleted && !long_ago(held);
            if entry.at.since(held.created_at()) >= limits::DEDUP_WINDOW {
                break;
            }
        }
        let own = create.is_resend && own;
        Ok(if own { PriorTask::DeletedBeforeResend } else { PriorTask::Deleted })
    }

    /// S7: a deleted task is not reported as accepted. S9: a repeat has the task's original or
    /// current spec.
    pub(super) fn s9_repeat_has_same_spec(
        &self,
        entry: EntryContext<'_>,
        id: &str,
        (spec_hash, profile): (u64, &Profile),
    ) -> Result<LedgerEvent, Violation> {
        let Some((_, record)) = self.find(id) else {
            return Err(Violation::new("S9", format!("{id} repeats nothing")));
        };
        let index = entry.index;
        hold!("S7", !record.deleted, "entry {index}: {id} is told as accepted, and was deleted");
        let (first, present) =
            (record.had_original_spec(spec_hash, profile), record.has_spec(spec_hash, profile));
        // A task that returns from history after its id has expired starts with its latest spec.
        let reloaded = record.rerun_index > 0 && record.ever_had_spec(spec_hash, profile);
        hold!(
            "S9",
            first || present || reloaded,
            "entry {index} takes another spec for a repeat of {id}"
        );
        Ok(if present { LedgerEvent::Repeated } else { LedgerEvent::RepeatedAfterEdit })
    }

    /// S9: a submit does not conflict if it has the task's original spec, or the current spec of an
    /// unfinished task.
    pub(super) fn s9_conflict_has_other_spec(
        &self,
        entry: EntryContext<'_>,
        id: &str,
        (spec_hash, profile): (u64, &Profile),
    ) -> Verdict {
        let Some((_, record)) = self.find(id) else { return Ok(()) };
        // Once ids are evicted, only history knows the task, and it has the latest spec.
        let may_have_expired =
            record.rerun_index > 0 && entry.at.since(self.first_at) >= limits::DEDUP_WINDOW;
        let first = record.had_original_spec(spec_hash, profile)
            && self.ids_kept <= self.ids_max
            && !may_have_expired;
        let present = record.has_spec(spec_hash, profile) && record.done.is_none();
        let (index, revision) = (entry.index, record.revision);
        hold!(
            "S9",
            !first && !present,
            "entry {index}: a repeat of {id} (revision {revision}) is taken for another task \
             (first spec {first}, present one {present})"
        );
        Ok(())
    }

    /// S9: only a marked resend is told that its task was deleted, and only if that is true.
    pub(super) fn s9_resent_task_was_deleted(
        &self,
        entry: EntryContext<'_>,
        create: &Create<'_>,
    ) -> Verdict {
        let (id, index) = (create.id, entry.index);
        hold!(
            "S9",
            create.is_resend,
            "entry {index}: {id}, sent once, is told that it was deleted"
        );
        let was = self.records.values().any(|record| record.deleted && *record.id == *id);
        hold!("S9", was, "entry {index}: {id} is told as deleted, and never was");
        Ok(())
    }
}
