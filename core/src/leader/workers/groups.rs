//! Groups the workers that handle the same types and queues. Dispatch then matches each class
//! against a few groups, however many workers there are.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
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
    /// How many ready runs each group has started. A group that reuses an id continues the count,
    /// so that short-lived workers also reach a start by age.
    starts: Vec<u32>,
    by_capabilities: BTreeMap<Arc<Capabilities>, usize>,
    /// Each id's latest capabilities, and the value of `formed` when that group was formed.
    offers: Vec<(Arc<Capabilities>, u64)>,
    /// The number of groups ever formed. While it is unchanged, every id keeps its meaning.
    formed: u64,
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
        let has =
            |names: &[Box<str>], name| names.binary_search_by(|own| (**own).cmp(name)).is_ok();
        let all = self.queues.is_empty() && self.namespaces.is_empty();
        let within = || self.namespaces.iter().any(|word| namespace::matches(word, queue));
        has(&self.kinds, kind) && (all || has(&self.queues, queue) || within())
    }
}

impl WorkerGroups {
    pub fn join(&mut self, offer: Capabilities) -> WorkerGroupId {
        if let Some(&group) = self.by_capabilities.get(&offer) {
            self.members[group] += 1;
            return WorkerGroupId(group);
        }
        let empty = self.members.iter().position(|members| *members == 0);
        let group = empty.unwrap_or_else(|| {
            self.members.push(0);
            self.starts.push(0);
            self.offers.push(Default::default());
            self.members.len() - 1
        });
        self.members[group] = 1;
        self.formed += 1;
        let offer = Arc::new(offer);
        self.offers[group] = (offer.clone(), self.formed);
        self.by_capabilities.insert(offer, group);
        WorkerGroupId(group)
    }

    pub fn leave(&mut self, group: WorkerGroupId) {
        self.members[group.0] -= 1;
        if self.members[group.0] == 0 {
            self.by_capabilities.remove(&self.offers[group.0].0);
        }
    }

    pub fn started(&mut self, group: WorkerGroupId) {
        self.starts[group.0] = self.starts[group.0].wrapping_add(1);
    }

    pub fn starts(&self, group: WorkerGroupId) -> u32 {
        self.starts[group.0]
    }

    pub const fn formed(&self) -> u64 {
        self.formed
    }

    pub fn capabilities(&self, group: WorkerGroupId) -> &Capabilities {
        &self.offers[group.0].0
    }

    /// The groups that were formed since [`Self::formed`] returned `after`.
    pub fn offers(&self, after: u64) -> impl Iterator<Item = (WorkerGroupId, &Arc<Capabilities>)> {
        let new = self.offers.iter().enumerate().filter(move |(_, (_, formed))| *formed > after);
        new.map(|(group, (offer, _))| (WorkerGroupId(group), offer))
    }
}
