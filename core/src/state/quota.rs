//! The limits in effect (P12.10, P17.12), and the mutations that change what a record costs its
//! namespace.
//!
//! The cost depends on the record's body, profile, rule, retained payloads and run conditions.
//! Change those only through this module, which keeps the namespace's usage current.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::State;
use crate::spec::{Quotas, Recurrence, RecurrenceRule};
use crate::state::index::usage::{Cost, NamespaceUsage};
use crate::state::rows::extras::{RetainedPayload, TaskExtras};
use crate::state::rows::record::{PackedBody, Record};
use crate::state::rows::run_conditions::RunConditionsTable;
use crate::state::rows::schedules::RunSeries;
use crate::state::rows::settings::FormerLimits;
use crate::{limits, namespace};

/// The limits of a cluster without a settings row.
static INITIAL: Quotas = Quotas::INITIAL;

impl State {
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
        self.live_tasks >= self.quotas().live_tasks_max
    }

    /// The number of tasks and runs in memory at which accepted work stops growing.
    pub fn records_max(&self) -> u64 {
        2 * self.task_allowance()
    }

    /// The namespaces that are too full to accept a task of a new type, with their quotas.
    pub fn full_namespaces(&self) -> Vec<(Box<str>, u64)> {
        let full = self.classes.usage.all(self.meta.level).filter_map(|(name, used)| {
            let quota = self.quotas().quota_of(name);
            // Such a task also costs a match class, so it is refused before others are.
            let margin = (2 * limits::CLASS_COST).min(quota / 8);
            (used.bytes >= quota - margin).then(|| (name.into(), quota))
        });
        full.collect()
    }

    /// Whether any namespace uses at least half of its quota.
    pub fn has_half_full_namespace(&self) -> bool {
        self.classes
            .usage
            .all(self.meta.level)
            .any(|(name, used)| used.bytes >= self.quotas().quota_of(name) / 2)
    }

    /// Whether the namespace of a profile has reached its quota, and so accepts no new work.
    pub(super) fn is_at_quota(&self, profile: u32) -> bool {
        self.charged_queue(profile).is_some_and(|queue| {
            self.classes.usage.of(queue, self.meta.level).bytes
                >= self.quotas().quota_of(namespace::of(queue))
        })
    }

    /// Whether the namespace of a record has reached its hard limit. Accepted work can grow until
    /// then, through fire times, steps and edits.
    pub(super) fn is_at_hard_quota(&self, slot: u32) -> bool {
        let queue = self.slab.get(slot).and_then(|record| self.charged_queue(record.profile));
        queue.is_some_and(|queue| {
            self.classes.usage.of(queue, self.meta.level).bytes
                >= 2 * self.allowance_of(namespace::of(queue))
        })
    }

    /// The current limits that must still apply to accepted work once `new` replaces them. Upholds
    /// P17.12: whatever is lowered, accepted work keeps its hard limit or has room to double.
    pub(super) fn former_limits_under(&self, new: &Quotas) -> FormerLimits {
        let mut former = FormerLimits::default();
        if self.slab.len() as u64 > new.live_tasks_max.max(limits::LIVE_TASKS_MAX) {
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
        let over =
            self.classes.usage.all(self.meta.level).filter(|(name, used)| is_over(name, *used));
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

    pub(super) fn usage_of(&self, slot: u32) -> Cost {
        let queue = self.slab.get(slot).and_then(|record| self.charged_queue(record.profile));
        queue.map(|queue| self.classes.usage.of(queue, self.meta.level)).unwrap_or_default()
    }

    /// The queue of a profile, if a quota applies to it. The queue determines the namespace, because
    /// a task's id may be outside it.
    fn charged_queue(&self, profile: u32) -> Option<&str> {
        if self.classes.usage.is_empty() || self.ignores_quotas {
            return None;
        }
        let queue = &*self.profiles.get(profile)?.profile.queue;
        (!namespace::of(queue).is_empty()).then_some(queue)
    }

    /// Stores a record in the lowest free slot. Returns `None` if no slot is left.
    pub(super) fn store_record(&mut self, record: Record) -> Option<u32> {
        self.slab.insert(record).inspect(|&slot| self.account(slot, NamespaceUsage::add))
    }

    /// Stores a record from a snapshot. Returns false if `slot` is occupied.
    pub(super) fn store_record_at(&mut self, slot: u32, record: Record) -> bool {
        let is_stored = self.slab.insert_at(slot, record);
        if is_stored {
            self.account(slot, NamespaceUsage::add);
        }
        is_stored
    }

    /// Removes a record from the slab and refunds its whole cost, side rows included.
    pub(super) fn take_record(&mut self, slot: u32) -> Option<Record> {
        self.account(slot, NamespaceUsage::subtract);
        self.slab.remove(slot)
    }

    /// Replaces the body of a touched, unfinished record.
    pub(super) fn replace_body(&mut self, slot: u32, body: PackedBody) {
        self.recharge(slot, |state| {
            let Some(record) = state.slab.get_mut(slot) else { return };
            let row = state.digest.body(slot, record.serial, &record.body);
            state.digest.subtract(row);
            let row = state.digest.body(slot, record.serial, &body);
            state.digest.add(row);
            state.held_bytes -= record.body.bytes().len() as u64;
            state.held_bytes += body.bytes().len() as u64;
            record.body = body;
        });
    }

    /// Replaces the profile of a touched record, which can move it to another namespace.
    pub(super) fn set_profile(&mut self, slot: u32, profile: u32) {
        self.profiles.retain_number(profile);
        self.recharge(slot, |state| {
            let Some(record) = state.slab.get_mut(slot) else { return };
            let before = core::mem::replace(&mut record.profile, profile);
            state.release_profile(before);
        });
    }

    pub(super) fn add_schedule(&mut self, slot: u32, serial: u64, schedule: RunSeries) {
        self.recharge(slot, |state| state.schedules.insert(slot, serial, schedule));
    }

    /// Replaces the recurrence of a touched schedule, and increments its revision.
    pub(super) fn revise_schedule(&mut self, slot: u32, recurrence: &Recurrence) {
        self.recharge(slot, |state| {
            let Some(schedule) = state.schedules.get_mut(slot) else { return };
            schedule.recurrence = Some(recurrence.clone());
            schedule.revision = schedule.revision.saturating_add(1);
        });
    }

    pub(super) fn add_extras(&mut self, slot: u32, extras: TaskExtras) {
        self.held_bytes += extras.bytes();
        self.recharge(slot, |state| drop(state.extras.insert(slot, Box::new(extras))));
    }

    /// Retains a payload that some runs of a touched task use instead of the task's.
    pub(super) fn retain_payload(&mut self, task: u32, kept: RetainedPayload) {
        self.held_bytes += kept.payload.len() as u64;
        self.recharge(task, |state| state.extras_mut(task).retained.push(kept));
    }

    /// Releases the retained payload of a finished run of a touched task, unless another run uses it.
    pub(super) fn release_payload(&mut self, task: u32, run: u32) {
        let Some(before) = self.extras.get(&task).map(|extras| extras.bytes()) else { return };
        self.recharge(task, |state| {
            let Some(extras) = state.extras.get_mut(&task) else { return };
            extras.release(run);
            state.held_bytes -= before - extras.bytes();
        });
        self.drop_empty_extras(task);
    }

    /// Changes the run conditions of the record in `slot`, and of no other.
    pub(super) fn edit_conditions(
        &mut self,
        slot: u32,
        edit: impl FnOnce(&mut RunConditionsTable),
    ) {
        self.recharge(slot, |state| edit(&mut state.run_conditions));
    }

    /// Refunds the cost of a record, runs `change`, and charges the new cost.
    fn recharge(&mut self, slot: u32, change: impl FnOnce(&mut Self)) {
        self.account(slot, NamespaceUsage::subtract);
        change(self);
        self.account(slot, NamespaceUsage::add);
    }

    fn account(&mut self, slot: u32, entry: impl FnOnce(&mut NamespaceUsage, &str, Cost)) {
        // Profiles are charged first, so with empty usage no record has a namespace.
        if !self.classes.usage.is_empty()
            && let Some((profile, cost)) = self.cost_of(slot)
            && let Some(interned) = self.profiles.get(profile)
        {
            entry(&mut self.classes.usage, &interned.profile.queue, cost);
        }
    }

    fn cost_of(&self, slot: u32) -> Option<(u32, Cost)> {
        let record = self.slab.get(slot)?;
        let kept = self.extras.get(&slot).map_or(0, |extras| extras.bytes());
        let (conditions, result_bytes) =
            self.run_conditions.get(slot).map_or((0, 0), |conditions| conditions.bytes());
        let rule = self.schedules.get(slot).and_then(|schedule| schedule.recurrence.as_ref());
        let is_frequent = rule.is_some_and(|recurrence| is_frequent(&recurrence.rule));
        let own = if is_frequent { limits::FREQUENT_SCHEDULE_COST } else { limits::RECORD_COST };
        let own = own
            + rule
                .map_or(0, |it| (limits::CRON_CHARS_MAX + size_of_val(&*it.details.except)) as u64);
        let bytes = own + record.body.bytes().len() as u64 + kept + conditions;
        Some((record.profile, Cost { bytes, result_bytes }))
    }

    pub(super) fn recompute_usage(&self) -> NamespaceUsage {
        let (mut usage, mut profiles, mut classes) =
            <(NamespaceUsage, BTreeSet<_>, BTreeSet<_>)>::default();
        for (profile, cost) in (0..self.slab.end()).filter_map(|slot| self.cost_of(slot)) {
            let Some(interned) = self.profiles.get(profile) else { continue };
            let queue = &interned.profile.queue;
            usage.add(queue, cost);
            if profiles.insert(profile) {
                usage.add(queue, Cost::of_profile(interned.bytes.len()));
                if classes.insert(interned.class)
                    && let Some(class) = self.classes.get(interned.class)
                {
                    usage.add_class(queue, &class.kind, &class.needs);
                }
            }
        }
        usage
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
