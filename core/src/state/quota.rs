//! Namespace quotas (P12.10), and the mutations that change what a record costs its namespace.
//!
//! The cost depends on the record's body, profile, rule, retained payloads and run conditions.
//! Change those only through this module, which keeps the namespace's usage current.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::State;
use crate::limits;
use crate::spec::{Recurrence, RecurrenceRule};
use crate::state::index::usage::{Cost, NamespaceUsage};
use crate::state::rows::extras::{RetainedPayload, TaskExtras};
use crate::state::rows::record::{PackedBody, Record};
use crate::state::rows::run_conditions::RunConditionsTable;
use crate::state::rows::schedules::RunSeries;

impl State {
    /// The namespaces that are too full to accept a task of a new type.
    pub fn full_namespaces(&self) -> Vec<Box<str>> {
        // Such a task also costs a match class, so it is refused before others are.
        let max = limits::NAMESPACE_QUOTA - 2 * limits::CLASS_COST;
        let all = self.classes.usage.all();
        all.filter(|(_, it)| it.bytes >= max).map(|it| it.0.into()).collect()
    }

    /// Whether the namespace of a profile has reached its quota, and so accepts no new work.
    pub(super) fn is_at_quota(&self, profile: u32) -> bool {
        self.usage_by_profile(profile).bytes >= limits::NAMESPACE_QUOTA
    }

    /// Whether the namespace of a record has reached twice its quota. Accepted work can grow until
    /// then, through fire times, steps and edits.
    pub(super) fn is_at_hard_quota(&self, slot: u32) -> bool {
        self.usage_of(slot).bytes >= 2 * limits::NAMESPACE_QUOTA
    }

    pub(super) fn usage_of(&self, slot: u32) -> Cost {
        self.slab.get(slot).map(|record| self.usage_by_profile(record.profile)).unwrap_or_default()
    }

    /// The queue determines the namespace, because a task's id may be outside it.
    fn usage_by_profile(&self, profile: u32) -> Cost {
        if self.classes.usage.is_empty() || self.ignores_quotas {
            return Cost::default();
        }
        self.profiles
            .get(profile)
            .map(|it| self.classes.usage.of(&it.profile.queue))
            .unwrap_or_default()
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
                if classes.insert(interned.class) {
                    usage.add(queue, Cost::CLASS);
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
