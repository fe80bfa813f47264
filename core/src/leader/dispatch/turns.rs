//! The order in which a worker's queues take turns at equal priority (L29).
//!
//! The queues form a ring, in the order of the hashes of their names. A worker remembers for each
//! priority the queue that it served last, and continues after it. The hash gives the same order
//! on every node and in a forecast, and a stream of new queues cannot keep a worker from coming
//! round, as rising names would.

use alloc::collections::BTreeSet;
use core::ops::Bound::{Excluded, Included};

use xxhash_rust::xxh3::xxh3_64;

use super::ids::{Lane, PoolId};
use crate::state::{ClassId, PRIORITIES};

/// A queue's place in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn(u64);

/// The queue that was served last at each priority.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastTurns([Option<Turn>; PRIORITIES]);

/// A lane in the ring, under the priority and the sequence number of its first run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat {
    pub(super) priority: u8,
    pub(super) turn: Turn,
    pub(super) position: u64,
    pub(super) lane: Lane,
    pub(super) pool: PoolId,
}

/// The lanes whose runs need slots. Each is listed twice: among all, and within its pool.
#[derive(Debug, Default)]
pub(super) struct Ring {
    all: BTreeSet<(PoolId, Seat)>,
    by_pool: BTreeSet<(PoolId, Seat)>,
}

impl Turn {
    pub fn of(queue: &str) -> Self {
        Self(xxh3_64(queue.as_bytes()))
    }

    /// The distance along the ring from `last` to this queue. It is greatest for `last` itself.
    pub const fn after(self, last: Self) -> u64 {
        self.0.wrapping_sub(last.0).wrapping_sub(1)
    }
}

impl LastTurns {
    pub(super) fn at(&self, priority: u8) -> Option<Turn> {
        self.0[usize::from(priority).min(PRIORITIES - 1)]
    }

    pub(super) fn set(&mut self, priority: u8, turn: Turn) {
        self.0[usize::from(priority).min(PRIORITIES - 1)] = Some(turn);
    }
}

impl Ring {
    pub(super) fn insert(&mut self, seat: Seat) {
        self.all.insert((0, seat));
        self.by_pool.insert((seat.pool, seat));
    }

    pub(super) fn remove(&mut self, seat: Seat) {
        self.all.remove(&(0, seat));
        self.by_pool.remove(&(seat.pool, seat));
    }

    /// The highest priority of any lane. `None` if all lanes have one queue and one priority.
    pub(super) fn top_priority(&self) -> Option<u8> {
        let ((_, first), (_, last)) = (self.all.first()?, self.all.last()?);
        ((first.priority, first.turn) != (last.priority, last.turn)).then_some(last.priority)
    }

    /// One round of the lanes with this priority, in `pool` or in all, starting after `last`.
    pub(super) fn round(
        &self,
        pool: Option<PoolId>,
        priority: u8,
        last: Turn,
    ) -> impl Iterator<Item = Seat> + '_ {
        let (seats, scope) = pool.map_or((&self.all, 0), |pool| (&self.by_pool, pool));
        let lane = Lane::whole(ClassId(0));
        let at = |turn, position| (scope, Seat { priority, turn, position, lane, pool: 0 });
        let (start, split, end) =
            (at(Turn(0), 0), at(last, u64::MAX), at(Turn(u64::MAX), u64::MAX));
        let rest = seats.range((Excluded(split), Included(end)));
        rest.chain(seats.range(start..=split)).map(|(_, seat)| *seat)
    }
}
