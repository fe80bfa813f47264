//! Groups the workers that handle the same types and queues. Dispatch then matches each class
//! against a few groups, however many workers there are.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::frame::Hello;
use crate::namespace;

/// The index of a worker group. It is reused once the group is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerGroupId(pub usize);

/// The task types and queues that a worker serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Capabilities {
    /// Sorted for binary search, because a worker may list 1,000 types.
    kinds: Vec<Box<str>>,
    queues: Vec<Box<str>>,
    /// Patterns for whole namespaces. A worker with no names and no patterns serves all queues.
    namespaces: Vec<Box<str>>,
}

/// The groups of all connected workers.
#[derive(Debug, Default)]
pub struct WorkerGroups {
    members: Vec<u32>,
    /// The latest capabilities of each id. A new group has a new `Arc`, even with equal contents.
    offers: Vec<Arc<Capabilities>>,
    by_capabilities: BTreeMap<Arc<Capabilities>, usize>,
    /// The ids of empty groups.
    unused: BTreeSet<usize>,
}

impl Capabilities {
    pub fn of(hello: &Hello) -> Self {
        let (mut kinds, mut queues) = (hello.kinds.clone(), hello.queues.clone());
        kinds.sort_unstable();
        queues.sort_unstable();
        let namespaces =
            queues.extract_if(.., |word| namespace::wildcard_prefix(word).is_some()).collect();
        Self { kinds, queues, namespaces }
    }

    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        contains(&self.queues, queue) && contains(&self.kinds, kind)
            || self.serves_by_wildcard(queue, kind)
    }

    /// Whether the worker serves this type in every queue whose name starts with `prefix`.
    pub fn serves_by_wildcard(&self, prefix: &str, kind: &str) -> bool {
        let all = self.queues.is_empty() && self.namespaces.is_empty();
        let within = || self.namespaces.iter().any(|word| namespace::matches(word, prefix));
        contains(&self.kinds, kind) && (all || within())
    }

    /// Whether the worker serves queues that it does not name.
    pub const fn has_wildcard(&self) -> bool {
        self.queues.is_empty() || !self.namespaces.is_empty()
    }

    pub fn kinds(&self) -> impl Iterator<Item = &str> {
        self.kinds.iter().map(|kind| &**kind)
    }

    /// The queues that the worker lists by name.
    pub fn queues(&self) -> impl ExactSizeIterator<Item = &str> {
        self.queues.iter().map(|queue| &**queue)
    }
}

fn contains(sorted: &[Box<str>], name: &str) -> bool {
    sorted.binary_search_by(|own| (**own).cmp(name)).is_ok()
}

impl WorkerGroups {
    pub fn join(&mut self, offer: Capabilities) -> WorkerGroupId {
        if let Some(&group) = self.by_capabilities.get(&offer) {
            self.members[group] += 1;
            return WorkerGroupId(group);
        }
        let group = self.unused.pop_first().unwrap_or_else(|| {
            self.members.push(0);
            self.offers.push(Arc::default());
            self.members.len() - 1
        });
        self.members[group] = 1;
        self.offers[group] = Arc::new(offer);
        self.by_capabilities.insert(self.offers[group].clone(), group);
        WorkerGroupId(group)
    }

    pub fn leave(&mut self, group: WorkerGroupId) {
        self.members[group.0] -= 1;
        if self.members[group.0] == 0 {
            self.by_capabilities.remove(&self.offers[group.0]);
            self.unused.insert(group.0);
        }
    }

    pub fn capabilities(&self, group: WorkerGroupId) -> &Arc<Capabilities> {
        &self.offers[group.0]
    }
}
