//! S67 for the limits that are settings: new work is refused exactly when one is reached. S68: a
//! lower capacity of the dedup table forgets no id early (P17.12).

use std::collections::BTreeSet;

use dtask_core::limits;
use dtask_core::spec::durable::EntryKind;
use dtask_core::spec::{Quotas, QuotasUpdate};
use dtask_core::state::{Applied, Changes, Command, Refusal, State};
use dtask_core::time::Timestamp;

use crate::check::ledger::access::namespace;
use crate::check::ledger::{EntryContext, Ledger, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// A request for another unfinished task.
#[derive(Clone, Debug)]
pub(super) struct Admission {
    is_accepted: bool,
    /// The unfinished tasks, without those that the entry spawned or ended on its own.
    live: u64,
    limit: u64,
}

/// The dedup table after the previous entry.
#[derive(Clone, Debug, Default)]
pub(super) struct DedupModel {
    capacity: u64,
    len: u64,
    /// When the setting last changed.
    pub(super) changed_at: Timestamp,
}

pub(super) fn updated(mut quotas: Quotas, update: QuotasUpdate) -> Quotas {
    quotas.live_tasks_max = update.live_tasks_max.unwrap_or(quotas.live_tasks_max);
    quotas.dedup_ids_max = update.dedup_ids_max.or(quotas.dedup_ids_max);
    quotas.namespace_quota = update.namespace_quota.unwrap_or(quotas.namespace_quota);
    quotas.strict_dedup = update.strict_dedup.unwrap_or(quotas.strict_dedup);
    quotas.namespace_quotas.retain(|_, _| !update.clears_namespaces);
    for (name, quota) in update.namespaces {
        quotas.namespace_quotas.remove(&name);
        quotas.namespace_quotas.extend(quota.map(|bytes| (name, bytes)));
    }
    quotas
}

impl Ledger {
    /// Whether a limit that refuses new work differs from its initial value.
    pub fn has_lowered_quotas(&self) -> bool {
        let quotas = &self.defaults.settings.quotas;
        quotas.live_tasks_max != limits::LIVE_TASKS_MAX
            || quotas.namespace_quota != limits::NAMESPACE_QUOTA
            || !quotas.namespace_quotas.is_empty()
    }

    /// Whether the setting `strict_dedup` covers this task id.
    pub fn is_strict(&self, id: &str) -> bool {
        let mut names = self.defaults.settings.quotas.strict_dedup.names();
        names.any(|name| name == "*" || name == namespace(id))
    }

    /// The quota of the namespace that contains `queue`.
    pub(in crate::check::ledger) fn quota_of(&self, queue: &str) -> u64 {
        let quotas = &self.defaults.settings.quotas;
        *quotas.namespace_quotas.get(namespace(queue)).unwrap_or(&quotas.namespace_quota)
    }

    /// S67: a namespace at its quota accepts no task. Also records a decision that depended on
    /// `live_tasks_max`, and returns whether it was a refusal.
    pub(in crate::check::ledger) fn s67_admission_respects_quotas(
        &mut self,
        entry: EntryContext<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Result<bool, Violation> {
        let is_full = answer == Applied::Refused(Refusal::Full);
        let is_finished = |serial| self.record(serial).is_some_and(|task| task.done.is_some());
        let is_accepted = matches!(answer, Applied::Created { .. } | Applied::Fired { .. })
            || matches!((command, answer), (Command::Write(_), Applied::Done));
        let adds_task = match command {
            Command::Create(create) => {
                if let (true, Ok(profile)) = (is_accepted, entry.bytes.profile(create.profile)) {
                    let is_full = self.is_surely_at_quota(&profile.queue);
                    hold!("S67", !is_full, "{} is accepted above its quota", create.id);
                }
                true
            }
            Command::Trigger { target, .. } => is_finished(target.serial.0),
            Command::Rerun { archived, .. } => is_finished(archived.serial.0),
            Command::Revive { .. } => true,
            Command::Write(write) => {
                write.changes.entries.iter().any(|it| it.kind == EntryKind::Child)
            }
            _ => false,
        };
        let limit = self.defaults.settings.quotas.live_tasks_max;
        // Counting a large backlog for each of its refusals would take most of a seed's time.
        let is_surely_full = || {
            let mut one_offs =
                self.unfinished().filter(|(_, it)| matches!(it.kind, RecordKind::OneOff));
            one_offs.nth(limit as usize - 1).is_some()
        };
        let needs_count = match is_accepted {
            true => limit < limits::LIVE_TASKS_MAX,
            false => is_full && !is_surely_full(),
        };
        if adds_task && needs_count {
            let live = self.live_tasks().len() as u64;
            self.defaults.admissions.push(Admission { is_accepted, live, limit });
        }
        Ok(adds_task && is_full)
    }

    /// Whether the unfinished runs of the namespace of `queue` are enough to fill its quota.
    fn is_surely_at_quota(&self, queue: &str) -> bool {
        let (name, quota) = (namespace(queue), self.quota_of(queue));
        if name.is_empty() || quota >= limits::NAMESPACE_QUOTA {
            return false;
        }
        let profiles = self.unfinished().map(|(_, run)| &run.profile);
        let own: Vec<_> = profiles.filter(|it| namespace(&it.queue) == name).collect();
        let classes = BTreeSet::from_iter(own.iter().map(|it| (&it.queue, &it.kind)));
        // Only the first queue of a type is sure to cost the full charge.
        let kinds = BTreeSet::from_iter(own.iter().map(|it| &it.kind)).len() as u64;
        let class_bytes = kinds * limits::CLASS_COST + (classes.len() as u64 - kinds) * (4 << 10);
        own.len() as u64 * limits::RECORD_COST + class_bytes >= quota
    }

    /// Checks an entry's decisions, before the ledger learns what the entry did on its own.
    pub(in crate::check::ledger) fn check_quotas(
        &mut self,
        state: &State,
        changes: &Changes,
    ) -> Verdict {
        for admission in std::mem::take(&mut self.defaults.admissions) {
            let Admission { is_accepted, live, limit } = admission;
            let is_open = |serial| self.record(serial).is_none_or(|it| it.done.is_none());
            let ended = changes.finished.iter().filter(|it| is_open(it.target.serial.0)).count();
            let is_right = match is_accepted {
                true => live < limit + ended as u64,
                false => live + changes.spawned.len() as u64 >= limit,
            };
            hold!("S67", is_right, "live_tasks_max is not respected: {admission:?}");
        }
        self.s68_dedup_capacity_follows_its_setting(state)
    }

    fn s68_dedup_capacity_follows_its_setting(&mut self, state: &State) -> Verdict {
        let (setting, before) = (self.defaults.settings.quotas.dedup_ids_max, &self.defaults.dedup);
        let wanted = setting.unwrap_or(self.ids_max);
        let (capacity, len) = (state.dedup_capacity(), state.remembered_ids() as u64);
        let is_recent = |at| self.at.since(at) < limits::DEDUP_WINDOW;
        // Once ids can expire, the previous size says nothing about the size at the change.
        let held = if is_recent(self.first_at) { before.capacity.min(before.len) } else { 0 };
        let is_right = match setting.is_some() && is_recent(before.changed_at) {
            true => capacity >= wanted.max(held),
            false => capacity == wanted,
        };
        hold!(
            "S68",
            is_right,
            "the dedup capacity is {capacity} for {setting:?}, after {before:?}"
        );
        self.defaults.dedup = DedupModel { capacity, len, ..*before };
        Ok(())
    }
}
