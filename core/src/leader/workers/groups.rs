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
    /// The application that defines the types, or empty.
    app: Box<str>,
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
        Self { kinds, queues, namespaces, app: hello.app.clone() }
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

    /// Whether `other` serves this type on a queue that this worker names or has a pattern for.
    fn names_queue_of(&self, other: &Self, kind: &str) -> bool {
        let mut prefixes = self.namespaces.iter().filter_map(|it| namespace::wildcard_prefix(it));
        self.queues().any(|queue| other.serves(queue, kind))
            || prefixes.any(|prefix| other.serves_by_wildcard(prefix, kind))
    }

    /// A type that both workers serve on some queue.
    fn shared_kind(&self, other: &Self) -> Option<&str> {
        // The queues are the same for all types, so the first common type decides.
        let kind = self.kinds().find(|kind| contains(&other.kinds, kind))?;
        let serves_all = self.queues.is_empty() && self.namespaces.is_empty();
        (serves_all || self.names_queue_of(other, kind) || other.names_queue_of(self, kind))
            .then_some(kind)
    }

    /// Whether the worker serves queues that it does not name.
    pub const fn has_wildcard(&self) -> bool {
        self.queues.is_empty() || !self.namespaces.is_empty()
    }

    /// Whether the worker serves exactly one queue.
    pub const fn has_one_queue(&self) -> bool {
        self.queues.len() == 1 && self.namespaces.is_empty()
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
    /// The groups of other applications that share a type and a queue with `offer`, each with that
    /// type.
    pub fn rivals<'a>(
        &'a self,
        offer: &'a Capabilities,
    ) -> impl Iterator<Item = (WorkerGroupId, &'a str)> {
        let is_other = |it: &str| !offer.app.is_empty() && !it.is_empty() && *it != *offer.app;
        let others = self.by_capabilities.iter().filter(move |(other, _)| is_other(&other.app));
        others.filter_map(|(other, id)| Some((WorkerGroupId(*id), offer.shared_kind(other)?)))
    }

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
