//! The pools that cannot start a run, each filed under the event that could change that.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::ids::{LabelHash, PoolId, RouteId, remove_from};

/// The event for which a pool waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// A worker connects. None meets the pool's requirements now.
    Worker,
    /// A worker without a free slot gets one.
    Slot,
    /// The pool's queue opens: it is resumed, or its limits allow a start again.
    Queue,
}

/// A property of every worker that can end a pool's wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    /// The worker has this label, which the pool requires.
    Label(LabelHash),
    /// The worker serves this route.
    Route(RouteId),
}

/// The pools that wait for one kind of event.
#[derive(Debug, Default)]
pub(super) struct Waitlist {
    by_label: BTreeMap<LabelHash, BTreeSet<PoolId>>,
    by_route: BTreeMap<RouteId, BTreeSet<PoolId>>,
}

impl Waitlist {
    pub(super) fn insert(&mut self, anchor: Anchor, pool: PoolId) {
        match anchor {
            Anchor::Label(label) => self.by_label.entry(label).or_default().insert(pool),
            Anchor::Route(route) => self.by_route.entry(route).or_default().insert(pool),
        };
    }

    pub(super) fn remove(&mut self, anchor: Anchor, pool: PoolId) {
        match anchor {
            Anchor::Label(label) => remove_from(&mut self.by_label, &label, pool),
            Anchor::Route(route) => remove_from(&mut self.by_route, &route, pool),
        }
    }

    pub(super) fn count_under(&self, label: LabelHash) -> usize {
        self.by_label.get(&label).map_or(0, BTreeSet::len)
    }

    pub(super) fn under(&self, route: RouteId) -> Vec<PoolId> {
        self.by_route.get(&route).into_iter().flatten().copied().collect()
    }

    /// The pools that are filed under one of these labels or routes.
    pub(super) fn matching(&self, labels: &[LabelHash], routes: &BTreeSet<RouteId>) -> Vec<PoolId> {
        let mut pools = Vec::new();
        pools.extend(labels.iter().filter_map(|label| self.by_label.get(label)).flatten());
        // Either side can have thousands of routes, so the smaller one is walked.
        if routes.len() < self.by_route.len() {
            pools.extend(routes.iter().filter_map(|route| self.by_route.get(route)).flatten());
        } else {
            let served = self.by_route.iter().filter(|(route, _)| routes.contains(route));
            pools.extend(served.flat_map(|(_, pools)| pools));
        }
        pools
    }
}
