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
pub struct CrewId(pub usize);

/// The task types and queues that a worker serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offer {
    /// Sorted for binary search, because a worker may list 1,000 types.
    kinds: Vec<Box<str>>,
    queues: Vec<Box<str>>,
    /// Patterns for whole namespaces. A worker with no names and no patterns serves all queues.
    stems: Vec<Box<str>>,
}

/// The groups of all connected workers.
#[derive(Debug, Default)]
pub struct Crews {
    members: Vec<u32>,
    /// How many ready runs each group has started. A group that reuses an id continues the count,
    /// so that short-lived workers also reach a start by age.
    starts: Vec<u32>,
    by_offer: BTreeMap<Arc<Offer>, usize>,
    /// Each id's latest capabilities, and the value of `formed` when that group was formed.
    offers: Vec<(Arc<Offer>, u64)>,
    /// The number of groups ever formed. While it is unchanged, every id keeps its meaning.
    formed: u64,
}

impl Offer {
    pub fn of(hello: &Hello) -> Self {
        let (mut kinds, mut queues) = (hello.kinds.clone(), hello.queues.clone());
        kinds.sort_unstable();
        queues.sort_unstable();
        let stems = queues.extract_if(.., |word| namespace::stem(word).is_some()).collect();
        Self { kinds, queues, stems }
    }

    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        let has =
            |names: &[Box<str>], name| names.binary_search_by(|own| (**own).cmp(name)).is_ok();
        let all = self.queues.is_empty() && self.stems.is_empty();
        let within = || self.stems.iter().any(|word| namespace::means(word, queue));
        has(&self.kinds, kind) && (all || has(&self.queues, queue) || within())
    }
}

impl Crews {
    /// Adds a worker to the group with these capabilities, and forms the group if necessary.
    pub fn join(&mut self, offer: Offer) -> CrewId {
        if let Some(&crew) = self.by_offer.get(&offer) {
            self.members[crew] += 1;
            return CrewId(crew);
        }
        let empty = self.members.iter().position(|members| *members == 0);
        let crew = empty.unwrap_or_else(|| {
            self.members.push(0);
            self.starts.push(0);
            self.offers.push(Default::default());
            self.members.len() - 1
        });
        self.members[crew] = 1;
        self.formed += 1;
        let offer = Arc::new(offer);
        self.offers[crew] = (offer.clone(), self.formed);
        self.by_offer.insert(offer, crew);
        CrewId(crew)
    }

    pub fn leave(&mut self, crew: CrewId) {
        self.members[crew.0] -= 1;
        if self.members[crew.0] == 0 {
            self.by_offer.remove(&self.offers[crew.0].0);
        }
    }

    pub fn started(&mut self, crew: CrewId) {
        self.starts[crew.0] = self.starts[crew.0].wrapping_add(1);
    }

    pub fn starts(&self, crew: CrewId) -> u32 {
        self.starts[crew.0]
    }

    pub const fn formed(&self) -> u64 {
        self.formed
    }

    pub fn offer(&self, crew: CrewId) -> &Offer {
        &self.offers[crew.0].0
    }

    /// The groups that were formed since [`Self::formed`] returned `after`.
    pub fn offers(&self, after: u64) -> impl Iterator<Item = (CrewId, &Arc<Offer>)> {
        let new = self.offers.iter().enumerate().filter(move |(_, (_, formed))| *formed > after);
        new.map(|(crew, (offer, _))| (CrewId(crew), offer))
    }
}
