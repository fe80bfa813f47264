//! Sets the concurrency, rate and per-key limits of a queue. Limits are compared with current
//! counts, so there are no permits to reserve or return.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::ops::Bound;

use crate::state::command::limits::{LimitsPatch, Patch};
use crate::state::index::queues::ClassId;
use crate::state::rows::limits::{QueueLimits, UNLIMITED};
use crate::state::{Applied, Refusal, State, keys};
use crate::{limits, namespace};

impl State {
    /// Sets or clears a queue's limits. Open attempts continue even if they exceed a new limit.
    pub(in crate::state) fn set_limits(
        &mut self,
        queue: &str,
        new: &LimitsPatch,
    ) -> Result<Applied, Refusal> {
        let LimitsPatch { concurrency, rate, per_key, key_rate, burst, ordered } = *new;
        let is_invalid = concurrency == Patch::Set(0)
            || per_key == Patch::Set(0)
            || [rate, key_rate].iter().any(|it| matches!(it, Patch::Set(rate) if !rate.is_valid()))
            || matches!(burst, Patch::Set(burst) if !(1..=limits::BURST_MAX).contains(&burst));
        if queue.is_empty() || queue.len() > 4 * limits::NAME_CHARS_MAX || is_invalid {
            return Err(Refusal::Malformed);
        }
        let before = self.cluster.limits.get(queue).copied();
        let mut wanted = before.unwrap_or_default();
        wanted.concurrency = concurrency.apply_to(wanted.concurrency);
        wanted.rate = rate.apply_to(wanted.rate);
        wanted.key_rate = key_rate.apply_to(wanted.key_rate);
        wanted.burst = burst.apply_to(Some(wanted.burst)).unwrap_or(1);
        wanted.ordered = ordered.unwrap_or(wanted.ordered);
        if rate != Patch::Keep || burst != Patch::Keep {
            wanted.adjust_next_start(self.meta.at);
        }
        wanted.per_key = match per_key {
            Patch::Keep => wanted.per_key,
            Patch::Clear => UNLIMITED,
            Patch::Set(max) => max,
        };
        let more = before.is_none() && !wanted.is_empty();
        if more && !has_room(&self.cluster.limits, queue, limits::QUEUES_LIMITED_MAX) {
            return Err(Refusal::Full);
        }
        self.put_limits(queue, wanted);
        let before = before.unwrap_or_default();
        if before.key_rate.is_some()
            && (before.key_rate, before.burst) != (wanted.key_rate, wanted.burst)
        {
            keys::review_key_rates(self, 0);
        }
        let reorders = before.ordered != wanted.ordered;
        if (reorders || before.per_key < wanted.per_key)
            && let Some(queue) = self.classes.queues.find(queue)
        {
            keys::touch_keys(self, queue, reorders);
        }
        Ok(Applied::Done)
    }

    /// Counts an attempt against its queue's rate limit. Retries count like first attempts.
    pub(in crate::state) fn count_start(&mut self, class: ClassId) {
        if self.cluster.limits.is_empty() {
            return;
        }
        let rated = self.classes.queue_of(class).filter(|it| it.gate.limits.rate.is_some());
        if let Some((name, mut limits)) = rated.map(|it| (it.name.clone(), it.gate.limits)) {
            limits.count_start(self.meta.at);
            self.put_limits(&name, limits);
        }
    }

    pub(in crate::state) fn put_limits(&mut self, queue: &str, limits: QueueLimits) {
        if limits.is_empty() {
            self.cluster.limits.remove(queue);
        } else {
            self.cluster.limits.insert(queue.into(), limits);
        }
        self.classes.queues.set_gate(queue, self.gate_of(queue));
    }
}

/// Whether another queue fits in `set`, which holds at most `max`. Each namespace also has its own
/// limit, so that it cannot use all entries (P12.10).
pub(super) fn has_room<T>(set: &BTreeMap<Box<str>, T>, queue: &str, max: usize) -> bool {
    let prefix = namespace::qualify(namespace::of(queue), "");
    let from = set.range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
    let own = from.take_while(|(name, _)| !prefix.is_empty() && name.starts_with(&prefix));
    set.len() < max && own.count() < limits::QUEUES_PER_NAMESPACE_MAX
}
