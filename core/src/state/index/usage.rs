//! The memory that each namespace uses, so that one team cannot fill the cluster (P12.10).
//!
//! Usage is derived, but identical on all nodes, because `apply` refuses commands based on it.
//! Tasks outside any namespace are not counted.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use crate::{limits, namespace};

/// The bytes charged to a namespace, in total or for one item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) bytes: u64,
    /// The part of `bytes` that holds the results of upstream tasks and steps.
    pub(crate) result_bytes: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NamespaceUsage(BTreeMap<Box<str>, Cost>);

impl Cost {
    /// The cost of a match class, including its share of the leader's dispatch indexes.
    pub(crate) const CLASS: Self = Self { bytes: limits::CLASS_COST, result_bytes: 0 };

    /// The cost of a profile with this encoded size. It is held both encoded and decoded.
    pub(crate) const fn of_profile(bytes: usize) -> Self {
        Self { bytes: limits::RECORD_COST + 2 * bytes as u64, result_bytes: 0 }
    }
}

impl NamespaceUsage {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The usage of the namespace that contains this queue.
    pub(crate) fn of(&self, queue: &str) -> Cost {
        self.0.get(namespace::of(queue)).copied().unwrap_or_default()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, Cost)> {
        self.0.iter().map(|(name, weight)| (&**name, *weight))
    }

    pub(crate) fn add(&mut self, queue: &str, more: Cost) {
        let home = namespace::of(queue);
        if let Some(all) = self.0.get_mut(home) {
            all.bytes += more.bytes;
            all.result_bytes += more.result_bytes;
        } else if !home.is_empty() {
            self.0.insert(home.into(), more);
        }
    }

    pub(crate) fn subtract(&mut self, queue: &str, less: Cost) {
        let home = namespace::of(queue);
        let Some(all) = self.0.get_mut(home) else { return };
        all.bytes = all.bytes.saturating_sub(less.bytes);
        all.result_bytes = all.result_bytes.saturating_sub(less.result_bytes);
        if all.bytes == 0 {
            self.0.remove(home);
        }
    }
}
