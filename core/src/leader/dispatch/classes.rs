//! Files each class with ready runs in its pool, and follows the state's changes to classes and to
//! the pauses and limits of queues.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::ids::{PoolId, RouteId};
use super::order::Rank;
use super::pools::{Pool, Pools};
use super::routes::Routes;
use super::slots::SlotTable;
use crate::state::{ClassId, QueueId, State};
use crate::time::Timestamp;

/// The most classes of the backlog that one plan files: a few milliseconds (P1.3).
pub(super) const SLICE_CLASSES: usize = 2_000;

/// The position of each ready class in the pools.
#[derive(Debug, Default)]
pub(super) struct ClassIndex {
    /// Indexed by class id.
    entries: Vec<Option<Entry>>,
    /// `None` before the first refresh.
    seen: Option<Seen>,
    /// The classes that were ready at the election, and those that must leave a shared route.
    backlog: Vec<ClassId>,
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
    /// The sequence number of the class's oldest run.
    age: u64,
}

/// The inputs and the other indexes of one refresh.
struct Update<'a> {
    at: Timestamp,
    state: &'a State,
    slots: &'a SlotTable,
    routes: &'a mut Routes,
    pools: &'a mut Pools,
}

impl ClassIndex {
    pub(super) fn refresh(
        &mut self,
        at: Timestamp,
        state: &State,
        slots: &SlotTable,
        routes: &mut Routes,
        pools: &mut Pools,
    ) {
        let (classes, queues) = (state.class_changes(), state.queue_changes());
        let current = Seen { classes: classes.clock(), queues: queues.clock(), at };
        let seen = self.seen.replace(current).unwrap_or_else(|| {
            self.backlog.extend(state.ready_class_ids());
            Seen { queues: 0, ..current }
        });
        let mut update = Update { at, state, slots, routes, pools };
        for class in classes.since(seen.classes) {
            self.file(ClassId(class as u32), false, &mut update);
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
        for class in self.backlog.split_off(self.backlog.len().saturating_sub(SLICE_CLASSES)) {
            self.file(class, true, &mut update);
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
        let is_shared = |class: &ClassId| {
            let entry = self.entries.get(class.0 as usize).copied().flatten();
            entry.is_some_and(|entry| routes[pools[entry.pool].route].is_shared)
        };
        self.backlog.extend(state.classes_in(queue).filter(is_shared));
    }

    /// The sequence number under which a class is listed in its pool's `by_age`.
    pub(super) fn age_of(&self, class: ClassId) -> Option<u64> {
        Some(self.entries.get(class.0 as usize)?.as_ref()?.age)
    }

    /// Updates a class's entry from the state. With `reroute`, its pool is looked up again.
    fn file(&mut self, class: ClassId, reroute: bool, update: &mut Update<'_>) {
        let (state, position) = (update.state, class.0 as usize);
        if self.entries.len() <= position {
            self.entries.resize(position + 1, None);
        }
        let before = self.entries[position];
        let same = before.filter(|it| Some(it.generation) == state.class_generation(class));
        let after = update.entry(class, same.filter(|_| !reroute).map(|it| it.pool));
        self.entries[position] = after;
        let owed = same.and_then(|it| update.pools[it.pool].owed.get(&class).copied());
        let owed = owed.filter(|run| state.ready_class_of(*run) == Some(class));
        let remove = |pool: &mut Pool, entry: Entry| {
            pool.by_rank.remove(&entry.rank);
            pool.by_age.remove(&(entry.age, class));
            pool.owed.remove(&class);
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
                Some(run) => _ = pool.owed.insert(class, run),
                None => _ = pool.by_age.insert((after.age, class)),
            }
        });
    }
}

impl Update<'_> {
    /// The entry of a class in `pool`, or else in the pool that it belongs to. `None` if the class
    /// has no ready run.
    fn entry(&mut self, class: ClassId, pool: Option<PoolId>) -> Option<Entry> {
        let runs = self.state.ready_cursor(class);
        let (first, oldest) = (self.state.first_of(&runs)?, self.state.oldest_of(&runs)?);
        Some(Entry {
            generation: self.state.class_generation(class)?,
            pool: pool.or_else(|| self.pool_of(class))?,
            rank: Rank::of(&first, class),
            age: oldest.sequence,
        })
    }

    fn pool_of(&mut self, class: ClassId) -> Option<PoolId> {
        let (name, kind, needs) = self.state.names_of(class)?;
        let queue = self.state.queue_of_class(class)?;
        let route = self.routes.find_or_add(name, kind, self.state.is_restricted(queue));
        if !self.routes[route].is_shared {
            self.set_queue(route, queue);
        }
        Some(self.pools.find_or_add(route, needs, self.slots, self.routes))
    }

    fn set_queue(&mut self, route: RouteId, queue: QueueId) {
        let closed_until = self.state.closed_until(queue, self.at);
        self.routes.set_queue(route, queue, closed_until);
        if closed_until.is_none() {
            self.pools.wake_in(route, self.routes);
        }
    }
}
