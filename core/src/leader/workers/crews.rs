//! Crews: workers that offer the same types in the same queues. Whatever serves a class is a few crews,
//! however many workers there are, and that is worked out once a class.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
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
    /// The same, of those that it names singly.
    queues: Vec<Box<str>>,
    /// Those that stand for a namespace. With neither it serves all.
    stems: Vec<Box<str>>,
}

/// The crews of all connected workers.
#[derive(Debug, Default)]
pub struct Crews {
    /// How many are in a crew, by its number.
    members: Vec<u32>,
    /// Runs that it was given out of a line. Whoever takes the number over counts on from there: workers
    /// that come and go after a few runs make turns together.
    starts: Vec<u32>,
    by_offer: BTreeMap<Arc<Offer>, usize>,
    /// What the crew of each number takes, or took; and which of all that ever were it is, from 1.
    offers: Vec<(Arc<Offer>, u64)>,
    /// Crews that ever were: while it stays, every number means what it meant.
    formed: u64,
}

impl Offer {
    /// What a worker says that it takes.
    pub fn of(hello: &Hello) -> Self {
        let (mut kinds, mut queues) = (hello.kinds.clone(), hello.queues.clone());
        kinds.sort_unstable();
        queues.sort_unstable();
        let stems = queues.extract_if(.., |word| namespace::stem(word).is_some()).collect();
        Self { kinds, queues, stems }
    }

    /// Whether it takes this type, in this queue.
    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        let has =
            |names: &[Box<str>], name| names.binary_search_by(|own| (**own).cmp(name)).is_ok();
        let all = self.queues.is_empty() && self.stems.is_empty();
        let within = || self.stems.iter().any(|word| namespace::means(word, queue));
        has(&self.kinds, kind) && (all || has(&self.queues, queue) || within())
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

    /// A worker has gone.
    pub fn leave(&mut self, crew: CrewId) {
        self.members[crew.0] -= 1;
        if self.members[crew.0] == 0 {
            self.by_offer.remove(&self.offers[crew.0].0);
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

    /// What a crew takes.
    pub fn offer(&self, crew: CrewId) -> &Offer {
        &self.offers[crew.0].0
    }

    /// What those take that came after so many were [formed](Self::formed).
    pub fn offers(&self, after: u64) -> impl Iterator<Item = (CrewId, &Arc<Offer>)> {
        let new = self.offers.iter().enumerate().filter(move |(_, (_, formed))| *formed > after);
        new.map(|(crew, (offer, _))| (CrewId(crew), offer))
    }
}
