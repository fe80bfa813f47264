//! Checks the replies to resent submits whose ids may have been evicted early (S9).

use dtask_core::api::{Accepted, Rejection};
use dtask_core::limits::GENERATED_ID_WEIGHT;
use dtask_core::namespace;
use dtask_core::spec::{NewTask, Schedule};
use dtask_core::state::{Create, Start};

use super::Ledger;
use super::ids::hash_spec;
use crate::check::{Verdict, Violation, hold};

/// Each namespace has one partition of the deduplication table for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IdKind {
    /// A chosen task id, or the request id of a submit.
    Task,
    /// A generated task id.
    Generated,
    /// The request id of a cancel, rerun or backfill.
    Operation,
}

impl Ledger {
    /// Counts a task id or request id that will enter the deduplication table.
    pub(super) fn count_kept_id(&mut self, id: &str, kind: IdKind) {
        self.ids_kept += 1;
        self.count_in_partition(id, kind);
    }

    fn count_in_partition(&mut self, id: &str, kind: IdKind) {
        *self.ids_kept_by_partition.entry((namespace::of(id).into(), kind)).or_default() += 1;
    }

    /// Notes that a marked resend is the first to use an id or key.
    pub(super) fn note_resend(&mut self, id: &str) {
        self.resent.insert(id.into());
    }

    /// Whether a marked resend was the first to use this id or key.
    pub fn was_resent(&self, id: &str) -> bool {
        self.resent.contains(id)
    }

    pub fn note_restore(&mut self) {
        self.is_restored = true;
        self.callers.passes.retain(|_, grant| grant.session.is_none());
    }

    pub(super) fn count_kept_task(&mut self, serial: u64) {
        let task = &self.records[&serial];
        let (id, is_generated) = (task.id.clone(), task.is_id_generated);
        // These can turn a generated id into a chosen one.
        let may_be_chosen =
            task.is_id_reused || task.revision > 1 || task.rerun_index > 0 || self.is_restored;
        self.count_kept_id(&id, if is_generated { IdKind::Generated } else { IdKind::Task });
        if is_generated && may_be_chosen {
            self.count_in_partition(&id, IdKind::Task);
        }
    }

    fn kept_in_partition(&self, id: &str, kind: IdKind) -> u64 {
        self.ids_kept_by_partition.get(&(namespace::of(id).into(), kind)).copied().unwrap_or(0)
    }

    /// Whether the cluster reserves this task's id however many other ids it has (S153).
    pub fn is_chosen(&self, task: &NewTask) -> bool {
        self.is_at_level_5() && !task.is_id_generated()
    }

    /// Checks a submit that was refused because its id may have been evicted. L32: the first try of
    /// a generated id never is. S154: that of a chosen id is only if its namespace's chosen ids have
    /// exceeded their part of the table, toward which generated ids count for little.
    pub(super) fn s154_unmarked_submit_is_checked_for_a_reason(
        &self,
        create: &Create<'_>,
    ) -> Verdict {
        let (id, kept) = (create.id, &self.ids_kept_by_partition);
        if create.is_resend || self.is_strict(id) || self.was_resent(id) {
            return Ok(());
        }
        hold!("L32", self.is_at_level_5() && !create.is_id_generated, "{id} needs history");
        let part = |kind| if kind == IdKind::Generated { 1 } else { GENERATED_ID_WEIGHT };
        let parts: u64 = kept.keys().map(|(_, kind)| part(*kind)).sum();
        let own = self.kept_in_partition(id, IdKind::Task);
        hold!(
            "S154",
            self.is_restored || own * parts > self.ids_max * GENERATED_ID_WEIGHT,
            "{id} needs history with a table of {}, but the namespaces have used {kept:?}",
            self.ids_max
        );
        Ok(())
    }

    /// S9: only a namespace that has exceeded an equal part of the table loses ids early.
    pub fn s9_evicted_namespace_exceeded_its_part(&self, id: &str) -> Verdict {
        self.s9_evicted_partition_exceeded_its_part(id, IdKind::Task)
    }

    /// S9: likewise for each kind of id, so that task ids never evict a few operation keys.
    pub(super) fn s9_evicted_partition_exceeded_its_part(&self, id: &str, kind: IdKind) -> Verdict {
        let kept = &self.ids_kept_by_partition;
        let mut own = self.kept_in_partition(id, kind);
        if kind == IdKind::Task {
            own = own.max(GENERATED_ID_WEIGHT * self.kept_in_partition(id, IdKind::Generated));
        }
        hold!(
            "S9",
            own * kept.len() as u64 > self.ids_max,
            "{id} may be evicted from a table of {}, but the namespaces have used {kept:?}",
            self.ids_max
        );
        Ok(())
    }

    /// S9: a resent submit is finally refused only if history cannot tell its outcome.
    pub fn s9_forgotten_submit_has_a_cause(&self, id: &str, history_has_gap: bool) -> Verdict {
        let is_overwritten =
            self.records.values().any(|it| *it.id == *id && (it.deleted || it.revision > 1));
        hold!(
            "S9",
            history_has_gap || is_overwritten,
            "a resend of {id} is refused as forgotten, although history can tell its outcome"
        );
        Ok(())
    }

    /// S9: a reply that is based on the history row of task `serial` agrees with the log.
    pub fn s9_answer_from_history_is_true(
        &self,
        task: &NewTask,
        serial: u64,
        answer: &Result<Accepted, Rejection>,
    ) -> Verdict {
        let Some(record) = self.record(serial).filter(|it| it.id == task.id) else {
            return Err(Violation::new("S9", format!("{} never had serial {serial}", task.id)));
        };
        let start = match &task.schedule {
            Schedule::Now => Start::Ready,
            Schedule::At(at) => Start::At(*at),
            Schedule::Recurring(rule) => Start::Recurring {
                recurrence: rule.clone(),
                next: None,
                position: Default::default(),
            },
        };
        let spec = hash_spec(&task.id, &task.name, task.priority, &task.payload, &start);
        let is_original = record.had_original_spec(spec, &task.profile);
        let may_match = record.ever_had_spec(spec, &task.profile);
        let is_true = match answer {
            Ok(accepted) => may_match && !accepted.new && accepted.serial == serial,
            Err(Rejection::Deleted { .. }) => may_match && record.deleted,
            Err(Rejection::IdConflict { .. }) => !is_original,
            Err(why) => *why == Rejection::Forgotten,
        };
        hold!("S9", is_true, "history answers {answer:?} to {task:?}, but the log has {record:?}");
        Ok(())
    }
}
