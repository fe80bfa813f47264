//! The work that a leader has accepted but not planned, queued fairly by principal (P8.4).
//!
//! The leader takes work only while the cost in flight is under a budget. Any excess waits here,
//! where another principal can overtake it, instead of in the Raft log, where none can.

use alloc::collections::BTreeMap;

use crate::fair_queue::{FairQueue, Principal};

/// The full budget is one unit for this many bytes of the in-flight limit. By default that is
/// 4,096 small tasks, which sustains 400,000 tasks per second even if a commit takes 10 ms.
const BYTES_PER_BUDGET_UNIT: usize = 2_048;
const BUDGET_MIN: u64 = 256;
/// After a small request has met another principal's bulk load, the short budget applies to this many
/// times its own amount of work.
const SHORT_BUDGET_SPAN: u64 = 32;

/// The limits on the cost in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The usual limit, which favours throughput.
    pub full: u64,
    /// The limit while small requests compete with a bulk load. Each of them has to wait for all
    /// that is ahead of it in the log.
    pub short: u64,
    /// The queued cost above which a principal's large requests are a bulk load.
    pub bulk: u64,
    /// The cost of a slice of a batch, and of one principal's turn in the queue.
    pub quantum: u64,
    /// The highest cost of a small request, by default that of 8 small tasks. A batch must not
    /// count as small, or the connections of one bulk loader would slow each other down.
    pub small: u64,
}

impl Budget {
    pub fn new(inflight_bytes_max: usize) -> Self {
        let full = ((inflight_bytes_max / BYTES_PER_BUDGET_UNIT) as u64).max(BUDGET_MIN);
        let short = (full / 48).max(16);
        Self { full, short, bulk: full / 16, quantum: short / 2, small: (full / 512).max(16) }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) cost: u64,
    pub(super) bytes: usize,
}

#[derive(Debug)]
pub(super) struct Backlog<T> {
    budget: Budget,
    /// Each item with its size in bytes.
    queue: FairQueue<Principal, (usize, T)>,
    /// The totals of the principals that have queued items.
    queued: BTreeMap<Principal, Usage>,
    /// The last principal whose large requests were a bulk load, until they have drained.
    bulk: Option<Principal>,
    /// The cost still to be taken under the short budget.
    short_for: u64,
    /// The cost of the small requests that have met a bulk load since the last plan.
    small: u64,
    /// The cost taken for the current plan.
    taken: u64,
}

impl<T> Backlog<T> {
    pub(super) const fn new(budget: Budget) -> Self {
        Self {
            budget,
            queue: FairQueue::new(budget.quantum),
            queued: BTreeMap::new(),
            bulk: None,
            short_for: 0,
            small: 0,
            taken: 0,
        }
    }

    pub(super) const fn budget(&self) -> Budget {
        self.budget
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn bytes_of(&self, principal: &Principal) -> usize {
        self.queued.get(principal).map_or(0, |usage| usage.bytes)
    }

    /// Queues the parts of one request, of which there must be at least one. A request that is
    /// only a `preliminary` to another does not count as small.
    pub(super) fn push(
        &mut self,
        by: &Principal,
        preliminary: bool,
        parts: impl IntoIterator<Item = (Usage, T)>,
    ) {
        let queued = self.queued.entry(by.clone()).or_default();
        let before = queued.cost;
        for (Usage { cost, bytes }, item) in parts {
            queued.cost += cost;
            queued.bytes += bytes;
            self.queue.push(by.clone(), cost, (bytes, item));
        }
        let cost = queued.cost - before;
        if cost > self.budget.small {
            if queued.cost > self.budget.bulk {
                self.bulk = Some(by.clone());
            }
        } else if !preliminary
            && queued.cost <= self.budget.quantum
            && self.bulk.as_ref().is_some_and(|bulk| bulk != by)
        {
            self.small += cost;
            self.short_for = SHORT_BUDGET_SPAN * self.budget.short;
        }
    }

    /// Takes the next item for the current plan, if the budget allows it beside the cost
    /// `in_flight`. The last item can exceed the budget, so an item of any cost is taken in time.
    pub(super) fn pop(&mut self, in_flight: u64) -> Option<T> {
        // A small request does not wait for the short budget, which would cost it a second commit.
        let is_short = self.short_for > 0 && self.taken >= self.small;
        let limit = if is_short { self.budget.short } else { self.budget.full };
        if in_flight + self.taken >= limit {
            return None;
        }
        let (by, cost, (bytes, item)) = self.queue.pop()?;
        self.taken += cost;
        self.short_for = self.short_for.saturating_sub(cost);
        if let Some(queued) = self.queued.get_mut(&by) {
            queued.cost -= cost;
            queued.bytes -= bytes;
            if queued.cost == 0 {
                self.queued.remove(&by);
            }
        }
        Some(item)
    }

    /// Ends the current plan, and returns the cost that was taken for it.
    pub(super) fn end_plan(&mut self, in_flight: u64) -> u64 {
        let is_drained = in_flight + self.taken <= self.budget.bulk
            && self.bulk.as_ref().is_some_and(|bulk| !self.queued.contains_key(bulk));
        if is_drained {
            self.bulk = None;
        }
        self.small = 0;
        core::mem::take(&mut self.taken)
    }

    pub(super) fn into_items(mut self) -> impl Iterator<Item = T> {
        core::iter::from_fn(move || self.queue.pop().map(|(_, _, (_, item))| item))
    }
}
