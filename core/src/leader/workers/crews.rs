//! Crews: workers that offer the same types in the same queues. Whatever serves a class is a few crews,
//! however many workers there are, and that is worked out once a class.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::frame::Hello;
use crate::namespace;

/// A crew's number. It is given to another crew once nobody is left in this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrewId(pub usize);

/// What a crew takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offer {
    /// Ascending: each line asks each crew, and a worker may name a thousand.
    kinds: Vec<Box<str>>,
    /// None: all.
    queues: Vec<Box<str>>,
}

/// The crews of all connected workers.
#[derive(Debug, Default)]
pub struct Crews {
    /// How many are in a crew, by its number.
    members: Vec<u32>,
    /// Runs that it was given out of a line. Whoever takes the number over counts on from there: workers
    /// that come and go after a few runs make turns together.
    starts: Vec<u32>,
    by_offer: BTreeMap<Offer, usize>,
    /// Crews that ever were: while it stays, every number means what it meant.
    formed: u64,
}

impl Offer {
    /// What a worker says that it takes.
    pub fn of(hello: &Hello) -> Self {
        let mut kinds = hello.kinds.clone();
        kinds.sort_unstable();
        Self { kinds, queues: hello.queues.clone() }
    }

    /// Whether it takes this type, in this queue.
    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        namespace::covers(&self.queues, queue)
            && self.kinds.binary_search_by(|own| (**own).cmp(kind)).is_ok()
    }
}

impl Crews {
    /// A worker has come.
    pub fn join(&mut self, offer: Offer) -> CrewId {
        if let Some(&crew) = self.by_offer.get(&offer) {
            self.members[crew] += 1;
            return CrewId(crew);
        }
        let empty = self.members.iter().position(|members| *members == 0);
        let crew = empty.unwrap_or_else(|| {
            self.members.push(0);
            self.starts.push(0);
            self.members.len() - 1
        });
        self.members[crew] = 1;
        self.by_offer.insert(offer, crew);
        self.formed += 1;
        CrewId(crew)
    }

    /// A worker has gone.
    pub fn leave(&mut self, crew: CrewId) {
        self.members[crew.0] -= 1;
        if self.members[crew.0] == 0 {
            self.by_offer.retain(|_, other| *other != crew.0);
        }
    }

    /// One of the crew was given a run out of a line.
    pub fn started(&mut self, crew: CrewId) {
        self.starts[crew.0] = self.starts[crew.0].wrapping_add(1);
    }

    /// How many runs the crew was given out of a line.
    pub fn starts(&self, crew: CrewId) -> u32 {
        self.starts[crew.0]
    }

    /// Changes when a number has come to mean something else.
    pub const fn formed(&self) -> u64 {
        self.formed
    }

    /// What each crew takes.
    pub fn offers(&self) -> impl Iterator<Item = (CrewId, &Offer)> {
        self.by_offer.iter().map(|(offer, crew)| (CrewId(*crew), offer))
    }
}
