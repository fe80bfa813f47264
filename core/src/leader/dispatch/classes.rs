//! Files each lane with ready runs in its pool and in the ring of queues, and follows the state's
//! changes to classes and to the pauses and limits of queues.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::destinations::Destinations;
use super::ids::{Lane, PoolId, RouteId};
use super::order::Rank;
use super::pools::{Pool, Pools};
use super::routes::Routes;
use super::slots::SlotTable;
use super::turns::{Ring, Seat, Turn};
use crate::state::{ClassId, QueueId, State};
use crate::time::Timestamp;

/// The most classes of the backlog that one plan files: a few milliseconds (P1.3).
pub(super) const SLICE_CLASSES: usize = 2_000;

/// The position of each ready class in the pools.
#[derive(Debug, Default)]
pub(super) struct ClassIndex {
    /// The whole classes, indexed by class id.
    entries: Vec<Option<Entry>>,
    /// The parts of the classes that are split.
    part_entries: BTreeMap<Lane, Entry>,
    pub(super) ring: Ring,
    /// `None` before the first refresh.
    seen: Option<Seen>,
    /// The classes that were ready at the election, and those that must leave a shared route.
    backlog: Vec<Lane>,
    /// The queues with a pause, a concurrency limit or a rate limit.
    restricted: BTreeSet<QueueId>,
}

/// The clocks of the state's change lists, and the time, at the last refresh.
#[derive(Clone, Copy, Debug)]
struct Seen {
    classes: u64,
    queues: u64,
    at: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Distinguishes the class from earlier ones with the same id.
    generation: u64,
    pool: PoolId,
    rank: Rank,
    /// The sequence number of the lane's oldest run.
    age: u64,
    turn: Turn,
}

impl Entry {
    const fn seat(&self) -> Seat {
        let Rank { priority, position, lane } = self.rank;
        Seat { priority: priority.0, turn: self.turn, position, lane, pool: self.pool }
    }
}

/// The inputs and the other indexes of one refresh.
pub(super) struct Update<'a> {
    pub(super) at: Timestamp,
    pub(super) state: &'a State,
    pub(super) destinations: &'a Destinations,
    pub(super) slots: &'a SlotTable,
    pub(super) routes: &'a mut Routes,
    pub(super) pools: &'a mut Pools,
}

impl ClassIndex {
    /// Follows the state. `parts` are the lanes that [`Destinations`] has changed.
    pub(super) fn refresh(&mut self, parts: BTreeSet<Lane>, mut update: Update<'_>) {
        let Update { at, state, .. } = update;
        let (classes, queues) = (state.class_changes(), state.queue_changes());
        let current = Seen { classes: classes.clock(), queues: queues.clock(), at };
        let seen = self.seen.replace(current).unwrap_or_else(|| {
            self.backlog.extend(state.ready_class_ids().map(Lane::whole));
            Seen { queues: 0, ..current }
        });
        let whole = classes.since(seen.classes).map(|class| Lane::whole(ClassId(class as u32)));
        for lane in whole.chain(parts) {
            self.file(lane, false, &mut update);
        }
        let mut changed: Vec<_> = queues.since(seen.queues).map(|it| QueueId(it as u32)).collect();
        changed.extend(update.routes.reopened(at));
        if at < seen.at {
            // The clock was set back, so a rate limit may have closed its queue again.
            changed.extend(&self.restricted);
        }
        for queue in changed {
            if !state.is_restricted(queue) {
                self.restricted.remove(&queue);
            } else if self.restricted.insert(queue) {
                self.separate(queue, state, update.routes, update.pools);
            }
            for route in Vec::from_iter(update.routes.routes_in(queue)) {
                update.set_queue(route, queue);
            }
        }
        for lane in self.backlog.split_off(self.backlog.len().saturating_sub(SLICE_CLASSES)) {
            self.file(lane, true, &mut update);
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Has the classes of a queue leave their shared routes, because the queue now differs from the
    /// others: a worker names it, or it has a pause or limit.
    pub(super) fn separate(
        &mut self,
        queue: QueueId,
        state: &State,
        routes: &Routes,
        pools: &Pools,
    ) {
        for class in state.classes_in(queue) {
            let parts = self.part_entries.range(Lane::whole(class)..).map(|(_, entry)| *entry);
            let parts = parts.take_while(|entry| entry.rank.lane.class == class);
            let entries = self.entry(Lane::whole(class)).into_iter().chain(parts);
            let shared = entries.filter(|entry| routes[pools[entry.pool].route].is_shared);
            self.backlog.extend(shared.map(|entry| entry.rank.lane));
        }
    }

    /// The sequence number under which a lane is listed in its pool's `by_age`.
    pub(super) fn age_of(&self, lane: Lane) -> Option<u64> {
        Some(self.entry(lane)?.age)
    }

    /// The place of a lane's queue in the ring.
    pub(super) fn turn_of(&self, lane: Lane) -> Option<Turn> {
        Some(self.entry(lane)?.turn)
    }

    fn entry(&self, lane: Lane) -> Option<Entry> {
        match lane.part {
            None => *self.entries.get(lane.class.0 as usize)?,
            Some(_) => self.part_entries.get(&lane).copied(),
        }
    }

    fn set_entry(&mut self, lane: Lane, entry: Option<Entry>) {
        let position = lane.class.0 as usize;
        match (lane.part, entry) {
            (Some(_), Some(entry)) => _ = self.part_entries.insert(lane, entry),
            (Some(_), None) => _ = self.part_entries.remove(&lane),
            (None, _) => {
                self.entries.resize(self.entries.len().max(position + 1), None);
                self.entries[position] = entry;
            }
        }
    }

    /// Updates a lane's entry from the state. With `reroute`, its pool is looked up again.
    fn file(&mut self, lane: Lane, reroute: bool, update: &mut Update<'_>) {
        let (state, before) = (update.state, self.entry(lane));
        let same = before.filter(|it| Some(it.generation) == state.class_generation(lane.class));
        let after = update.entry(lane, same.filter(|_| !reroute));
        self.set_entry(lane, after);
        if let Some(before) = before {
            self.ring.remove(before.seat());
        }
        if let Some(after) = after.filter(|it| update.pools[it.pool].takes_slots()) {
            self.ring.insert(after.seat());
        }
        let owed = same.and_then(|it| update.pools[it.pool].owed.get(&lane).copied());
        let owed = owed.filter(|run| {
            state.ready_class_of(*run) == Some(lane.class)
                && update.destinations.contains(state, lane, *run)
        });
        let remove = |pool: &mut Pool, entry: Entry| {
            pool.by_rank.remove(&entry.rank);
            pool.by_age.remove(&(entry.age, lane));
            pool.owed.remove(&lane);
        };
        let stays = before.filter(|before| after.is_some_and(|after| after.pool == before.pool));
        if let Some(before) = before.filter(|_| stays.is_none()) {
            update.pools.edit(before.pool, update.routes, |pool| remove(pool, before));
        }
        let Some(after) = after else { return };
        update.pools.edit(after.pool, update.routes, |pool| {
            if let Some(before) = stays {
                remove(pool, before);
            }
            pool.by_rank.insert(after.rank);
            match owed {
                Some(run) => _ = pool.owed.insert(lane, run),
                None => _ = pool.by_age.insert((after.age, lane)),
            }
        });
    }
}

impl Update<'_> {
    /// The entry of a lane in the pool of `known`, or else in the pool that it belongs to. `None`
    /// if the lane has no ready run.
    fn entry(&mut self, lane: Lane, known: Option<Entry>) -> Option<Entry> {
        let runs = self.destinations.cursor(self.state, lane)?.heads;
        let (first, oldest) = (self.state.first_of(&runs)?, self.state.oldest_of(&runs)?);
        let (pool, turn) = known.map(|it| (it.pool, it.turn)).or_else(|| self.place_of(lane))?;
        Some(Entry {
            generation: self.state.class_generation(lane.class)?,
            pool,
            rank: Rank::of(&first, lane),
            age: oldest.sequence,
            turn,
        })
    }

    fn place_of(&mut self, lane: Lane) -> Option<(PoolId, Turn)> {
        let (name, kind, needs) = self.state.names_of(lane.class)?;
        let queue = self.state.queue_of_class(lane.class)?;
        let route = self.routes.find_or_add(name, kind, self.state.is_restricted(queue));
        if !self.routes[route].is_shared {
            self.set_queue(route, queue);
        }
        let narrower = self.destinations.needs_of(lane, needs);
        let needs = narrower.as_ref().unwrap_or(needs);
        Some((self.pools.find_or_add(route, needs, self.slots, self.routes), Turn::of(name)))
    }

    fn set_queue(&mut self, route: RouteId, queue: QueueId) {
        let closed_until = self.state.closed_until(queue, self.at);
        self.routes.set_queue(route, queue, closed_until);
        if closed_until.is_none() {
            self.pools.wake_in(route, self.routes);
        }
    }
}
