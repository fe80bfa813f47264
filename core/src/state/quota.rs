//! The limits in effect (P12.10, P17.12), and what a record costs its namespace.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::State;
use crate::id::Slot;
use crate::spec::{Quotas, RecurrenceRule};
use crate::state::Refusal;
use crate::state::index::usage::{Cost, NamespaceUsage};
use crate::state::rows::record::Record;
use crate::state::rows::settings::FormerLimits;
use crate::state::tables::Records;
use crate::{limits, namespace};

/// The limits of a cluster without a settings row.
static INITIAL: Quotas = Quotas::INITIAL;
use crate::state::rows::claims::ClaimId;
use crate::state::tables::KEY_CLAIM_COST;

impl State {
    pub(super) fn check_record_limit(&self) -> Result<(), Refusal> {
        let full = self.records.slab().len() as u64 >= self.records_max();
        if full { Err(Refusal::Full) } else { Ok(()) }
    }

    /// The configured limits.
    pub fn quotas(&self) -> &Quotas {
        self.settings().map_or(&INITIAL, |row| &row.values.quotas)
    }

    /// The capacity of the dedup table that is in effect (P8.2, P17.12).
    pub fn dedup_capacity(&self) -> u64 {
        let Some(row) = self.settings() else { return self.meta.dedup_capacity };
        let former =
            if self.meta.at < row.former.dedup_until { row.former.dedup_ids_max } else { 0 };
        row.values.quotas.dedup_ids_max.unwrap_or(self.meta.dedup_capacity).max(former)
    }

    /// The number of entries in the dedup table.
    pub fn remembered_ids(&self) -> usize {
        self.ids.dedup_len() - self.ids.table().resent_len() as usize
    }

    /// Whether the cluster has reached `live_tasks_max`, and so accepts no new tasks.
    pub fn is_at_task_limit(&self) -> bool {
        self.records.totals().live_tasks >= self.quotas().live_tasks_max
    }

    /// The number of tasks and runs in memory at which accepted work stops growing.
    pub fn records_max(&self) -> u64 {
        2 * self.task_allowance()
    }

    /// The namespaces that are too full to accept a task of a new type, with their quotas.
    pub fn full_namespaces(&self) -> Vec<(Box<str>, u64)> {
        let full = self.classes.usage.all(self.rules().discounts_further_queues()).filter_map(
            |(name, used)| {
                let quota = self.quotas().quota_of(name);
                // Such a task also costs a match class, so it is refused before others are.
                let margin = (2 * limits::CLASS_COST).min(quota / 8);
                (used.bytes >= quota - margin).then(|| (name.into(), quota))
            },
        );
        full.collect()
    }

    /// Whether any namespace uses at least half of its quota.
    pub fn has_half_full_namespace(&self) -> bool {
        self.classes
            .usage
            .all(self.rules().discounts_further_queues())
            .any(|(name, used)| used.bytes >= self.quotas().quota_of(name) / 2)
    }

    /// Whether the namespace of a profile has reached its quota, and so accepts no new work.
    pub(super) fn is_at_quota(&self, profile: u32) -> bool {
        self.charged_queue(profile).is_some_and(|queue| {
            self.classes.usage.of(queue, self.rules().discounts_further_queues()).bytes
                >= self.quotas().quota_of(namespace::of(queue))
        })
    }

    /// Whether the namespace of a record has reached its hard limit. Accepted work can grow until
    /// then, through fire times, steps and edits.
    pub(super) fn is_at_hard_quota(&self, slot: Slot) -> bool {
        let queue =
            self.records.require(slot).and_then(|record| self.charged_queue(record.profile));
        queue.is_some_and(|queue| {
            self.classes.usage.of(queue, self.rules().discounts_further_queues()).bytes
                >= 2 * self.allowance_of(namespace::of(queue))
        })
    }

    /// The current limits that must still apply to accepted work once `new` replaces them. Upholds
    /// P17.12: whatever is lowered, accepted work keeps its hard limit or has room to double.
    pub(super) fn former_limits_under(&self, new: &Quotas) -> FormerLimits {
        let mut former = FormerLimits::default();
        if self.records.slab().len() as u64 > new.live_tasks_max.max(limits::LIVE_TASKS_MAX) {
            former.live_tasks_max = self.task_allowance();
        }
        if new.dedup_ids_max.is_some_and(|max| self.remembered_ids() as u64 > max) {
            former.dedup_ids_max = self.dedup_capacity();
            former.dedup_until = match self.settings() {
                Some(row) if row.values.quotas.dedup_ids_max == new.dedup_ids_max => {
                    row.former.dedup_until
                }
                Some(_) | None => self.meta.at + limits::DEDUP_WINDOW,
            };
        }
        let is_over =
            |name, used: Cost| used.bytes > new.quota_of(name).max(limits::NAMESPACE_QUOTA);
        let over = self
            .classes
            .usage
            .all(self.rules().discounts_further_queues())
            .filter(|(name, used)| is_over(name, *used));
        // Each of these uses more than the initial quota, so no node has the memory for more.
        let over = over.take(limits::NAMESPACE_QUOTAS_MAX);
        former.namespace_quotas =
            over.map(|(name, _)| (name.into(), self.allowance_of(name))).collect();
        former
    }

    /// Half of the cluster's hard limit on records.
    fn task_allowance(&self) -> u64 {
        let former = self.settings().map_or(0, |row| row.former.live_tasks_max);
        self.quotas().live_tasks_max.max(former).max(limits::LIVE_TASKS_MAX)
    }

    /// Half of a namespace's hard limit, in bytes.
    fn allowance_of(&self, namespace: &str) -> u64 {
        let former = self.settings().and_then(|row| row.former.namespace_quotas.get(namespace));
        let quota = self.quotas().quota_of(namespace);
        quota.max(former.copied().unwrap_or(0)).max(limits::NAMESPACE_QUOTA)
    }

    pub(super) fn usage_of(&self, slot: Slot) -> Cost {
        let queue =
            self.records.require(slot).and_then(|record| self.charged_queue(record.profile));
        queue
            .map(|queue| self.classes.usage.of(queue, self.rules().discounts_further_queues()))
            .unwrap_or_default()
    }

    /// The queue of a profile, if a quota applies to it. The queue determines the namespace, because
    /// a task's id may be outside it.
    fn charged_queue(&self, profile: u32) -> Option<&str> {
        if self.classes.usage.is_empty() || self.ignores_quotas {
            return None;
        }
        let queue = &*self.records.profile(profile)?.profile.queue;
        (!namespace::of(queue).is_empty()).then_some(queue)
    }

    pub(super) fn recompute_usage(&self) -> NamespaceUsage {
        let (mut usage, mut profiles, mut classes) =
            <(NamespaceUsage, BTreeSet<_>, BTreeSet<_>)>::default();
        for slot in self.records.slab().slots() {
            let Some(record) = self.records.get(slot) else { continue };
            let Some(interned) = self.records.profile(record.profile) else { continue };
            let queue = &interned.profile.queue;
            usage.add(queue, self.records.cost_of(slot, record));
            if profiles.insert(record.profile) {
                usage.add(queue, Cost::of_profile(interned.bytes.len()));
                if classes.insert(interned.class)
                    && let Some(class) = self.classes.get(interned.class)
                {
                    usage.add_class(queue, &class.kind, &class.needs);
                }
            }
        }
        for (_, claim) in self.claims.rows().range(..ClaimId::Answer(0)) {
            usage.add(&claim.task, KEY_CLAIM_COST);
        }
        for row in self.key_rates.rows().values() {
            usage.add(&row.queue, KEY_CLAIM_COST);
        }
        usage
    }
}

impl Records {
    pub(super) fn cost_of(&self, slot: Slot, record: &Record) -> Cost {
        let kept = self.extras(slot).map_or(0, |extras| extras.bytes());
        let (conditions, result_bytes) =
            self.conditions(slot).map_or((0, 0), |conditions| conditions.bytes());
        let rule = self.series(slot).and_then(|schedule| schedule.recurrence.as_ref());
        let is_frequent = rule.is_some_and(|recurrence| is_frequent(&recurrence.rule));
        let own = if is_frequent { limits::FREQUENT_SCHEDULE_COST } else { limits::RECORD_COST };
        let own = own
            + rule
                .map_or(0, |it| (limits::CRON_CHARS_MAX + size_of_val(&*it.details.except)) as u64);
        Cost { bytes: own + record.body.bytes().len() as u64 + kept + conditions, result_bytes }
    }
}

/// Whether a rule can fire more than once per minute. A cron expression with 6 fields has seconds.
fn is_frequent(rule: &RecurrenceRule) -> bool {
    match rule {
        RecurrenceRule::Every { period_ms, .. } => *period_ms < 60_000,
        RecurrenceRule::Cron { expr, .. } => {
            let mut seconds = expr.split(';').map(|one| match one.split_whitespace().count() {
                ..=5 => Some(0),
                _ => one.split_whitespace().next()?.parse::<u8>().ok(),
            });
            let first = seconds.next().flatten();
            first.is_none() || seconds.any(|second| second != first)
        }
    }
}
