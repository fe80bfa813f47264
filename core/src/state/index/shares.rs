//! What each namespace weighs in memory, so that one team does not fill the cluster (P12.10). Derived, and
//! the same on all nodes: `apply` refuses by it. What is in no namespace is not weighed.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use crate::{limits, namespace};

/// Of one namespace, or of something in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Weight {
    /// All of it.
    pub(crate) bytes: u64,
    /// Of these, results that are handed on.
    pub(crate) handed: u64,
}

/// By namespace.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares(BTreeMap<Box<str>, Weight>);

impl Weight {
    /// Of a class: every plan looks at it.
    pub(crate) const CLASS: Self = Self { bytes: limits::CLASS_WEIGHT, handed: 0 };

    /// Of a profile with so many bytes, which is held as it came and as it was read.
    pub(crate) const fn of_profile(bytes: usize) -> Self {
        Self { bytes: limits::RECORD_WEIGHT + 2 * bytes as u64, handed: 0 }
    }
}

impl Shares {
    /// Whether no namespace has anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What the namespace of a queue weighs.
    pub(crate) fn of(&self, queue: &str) -> Weight {
        self.0.get(namespace::of(queue)).copied().unwrap_or_default()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, Weight)> {
        self.0.iter().map(|(name, weight)| (&**name, *weight))
    }

    /// Something has come to the namespace of a queue.
    pub(crate) fn add(&mut self, queue: &str, more: Weight) {
        let home = namespace::of(queue);
        if let Some(all) = self.0.get_mut(home) {
            all.bytes += more.bytes;
            all.handed += more.handed;
        } else if !home.is_empty() {
            self.0.insert(home.into(), more);
        }
    }

    /// It has left.
    pub(crate) fn subtract(&mut self, queue: &str, less: Weight) {
        let home = namespace::of(queue);
        let Some(all) = self.0.get_mut(home) else { return };
        all.bytes = all.bytes.saturating_sub(less.bytes);
        all.handed = all.handed.saturating_sub(less.handed);
        if all.bytes == 0 {
            self.0.remove(home);
        }
    }
}
