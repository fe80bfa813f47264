//! What a record weighs in its namespace. Whoever changes its body, its profile, its rule, its extras or its course
//! takes it off the scales before, and puts it back afterwards; the audit weighs everything anew.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::State;
use crate::limits;
use crate::spec::Rule;
use crate::state::index::shares::{Shares, Weight};
use crate::state::rows::schedules::Series;

impl State {
    /// Namespaces that take nothing new.
    pub fn full_namespaces(&self) -> Vec<Box<str>> {
        // A task of a type that is new there is refused sooner than others.
        let most = limits::NAMESPACE_WEIGHT_MAX - 2 * limits::CLASS_WEIGHT;
        let all = self.classes.shares.all();
        all.filter(|(_, it)| it.bytes >= most).map(|it| it.0.into()).collect()
    }

    /// Whether the namespace of a profile takes nothing new.
    pub(super) fn is_full(&self, profile: u32) -> bool {
        self.share_by(profile).bytes >= limits::NAMESPACE_WEIGHT_MAX
    }

    /// Whether what was accepted in the namespace of a record has grown as far again, by its fire times, its
    /// steps or edits.
    pub(super) fn overflows(&self, slot: u32) -> bool {
        self.share_of(slot).bytes >= 2 * limits::NAMESPACE_WEIGHT_MAX
    }

    /// What the namespace of a record weighs.
    pub(super) fn share_of(&self, slot: u32) -> Weight {
        self.slab.at(slot).map(|record| self.share_by(record.profile)).unwrap_or_default()
    }

    /// Its queue says whose a task is: its id may be of no namespace.
    fn share_by(&self, profile: u32) -> Weight {
        if self.classes.shares.is_empty() || self.ignores_quotas {
            return Weight::default();
        }
        self.profiles
            .at(profile)
            .map(|it| self.classes.shares.of(&it.profile.queue))
            .unwrap_or_default()
    }

    /// Puts a record on the scales.
    pub(super) fn weigh(&mut self, slot: u32) {
        self.book(slot, Shares::add);
    }

    /// Gives a record a schedule.
    pub(super) fn add_schedule(&mut self, slot: u32, serial: u64, schedule: Series) {
        self.unweigh(slot);
        self.schedules.insert(slot, serial, schedule);
        self.weigh(slot);
    }

    /// Takes it off.
    pub(super) fn unweigh(&mut self, slot: u32) {
        self.book(slot, Shares::subtract);
    }

    fn book(&mut self, slot: u32, entry: impl FnOnce(&mut Shares, &str, Weight)) {
        // The profile of a record weighs before the record does.
        if !self.classes.shares.is_empty()
            && let Some((profile, weight)) = self.weight_of(slot)
            && let Some(held) = self.profiles.at(profile)
        {
            entry(&mut self.classes.shares, &held.profile.queue, weight);
        }
    }

    /// The profile of a record, and its weight.
    fn weight_of(&self, slot: u32) -> Option<(u32, Weight)> {
        let record = self.slab.at(slot)?;
        let kept = self.extras.get(&slot).map_or(0, |extras| extras.bytes());
        let (course, handed) = self.courses.at(slot).map_or((0, 0), |course| course.bytes());
        let rule = self.schedules.at(slot).and_then(|schedule| schedule.recurrence.as_ref());
        let is_frequent = rule.is_some_and(|recurrence| is_frequent(&recurrence.rule));
        let own = if is_frequent { limits::FREQUENT_WEIGHT } else { limits::RECORD_WEIGHT };
        let own = own
            + rule
                .map_or(0, |it| (limits::CRON_CHARS_MAX + size_of_val(&*it.details.except)) as u64);
        let bytes = own + record.body.bytes().len() as u64 + kept + course;
        Some((record.profile, Weight { bytes, handed }))
    }

    /// What the namespaces weigh, worked out in full.
    pub(super) fn weigh_anew(&self) -> Shares {
        let (mut shares, mut profiles, mut classes) =
            <(Shares, BTreeSet<_>, BTreeSet<_>)>::default();
        for (profile, weight) in (0..self.slab.end()).filter_map(|slot| self.weight_of(slot)) {
            let Some(held) = self.profiles.at(profile) else { continue };
            let queue = &held.profile.queue;
            shares.add(queue, weight);
            if profiles.insert(profile) {
                shares.add(queue, Weight::of_profile(held.bytes.len()));
                if classes.insert(held.class) {
                    shares.add(queue, Weight::CLASS);
                }
            }
        }
        shares
    }
}

/// Whether a rule may name more than one fire time in a minute: a sixth field is for seconds.
fn is_frequent(rule: &Rule) -> bool {
    match rule {
        Rule::Every { period_ms, .. } => *period_ms < 60_000,
        Rule::Cron { expr, .. } => {
            let mut seconds = expr.split(';').map(|one| match one.split_whitespace().count() {
                ..=5 => Some(0),
                _ => one.split_whitespace().next()?.parse::<u8>().ok(),
            });
            let first = seconds.next().flatten();
            first.is_none() || seconds.any(|second| second != first)
        }
    }
}
