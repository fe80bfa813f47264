//! The numbers by which the planner's tables refer to each other and to labels.

use alloc::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::state::ClassId;

/// A position in the table of pools. It is reused once the pool is evicted.
pub(super) type PoolId = usize;
/// A position in the table of routes. It is reused once the route has no pools.
pub(super) type RouteId = usize;
/// A position in the table of workers. It is reused once the worker's session has ended.
pub(super) type WorkerId = usize;
/// The number in a `WorkerGroupId`.
pub(super) type GroupId = usize;

/// Ready runs that the same workers can take: a class, or the part of an `http` class whose URLs
/// have the same prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub(super) class: ClassId,
    /// `None` for a whole class.
    pub(super) part: Option<PartId>,
}

/// The number of a URL prefix. It is never reused.
pub(super) type PartId = u32;

impl Lane {
    pub(super) const fn whole(class: ClassId) -> Self {
        Self { class, part: None }
    }
}

/// The hash of a label. It only narrows a search, so a collision costs one needless comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LabelHash(u64);

impl LabelHash {
    pub(super) fn of(label: &str) -> Self {
        Self(xxh3_64(label.as_bytes()))
    }
}

/// Removes `item` from the set at `key`, and the set from the map if it is then empty.
pub(super) fn remove_from<K: Ord>(map: &mut BTreeMap<K, BTreeSet<usize>>, key: &K, item: usize) {
    if map.get_mut(key).is_some_and(|set| set.remove(&item) && set.is_empty()) {
        map.remove(key);
    }
}
