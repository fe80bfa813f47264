//! Pools: the ready classes with the same route and worker requirements, which the same workers can
//! therefore take.
//!
//! A pool is *awake* until a plan finds that it cannot start a run. It then waits for the event
//! that could change that, and costs later plans nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Bound, Index};

use slab::Slab;

use super::eligible::{EligibleWorkers, WorkerSource};
use super::ids::{Lane, PoolId, RouteId};
use super::order::Rank;
use super::ranking::replace;
use super::routes::Routes;
use super::slots::{SlotTable, Worker};
use super::waitlist::{Anchor, Awaited, Waitlist};
use crate::id::RecordRef;
use crate::leader::workers::sessions::Sessions;
use crate::spec::WorkerRequirements;
use crate::spec::workflows::steps;
use crate::state::ClassId;

/// Pools without ready runs that are kept. A pool often empties after each run, and ranking its
/// workers again is linear in their number.
const IDLE_POOLS_MAX: usize = 1_000;

/// All pools, and the lists in which plans find them. Only [`Pools::edit`] changes the lists.
#[derive(Debug, Default)]
pub(super) struct Pools {
    pools: Slab<Pool>,
    /// The awake pools whose runs need slots, by their first run.
    awake: BTreeSet<(Rank, PoolId)>,
    /// The same pools, by their anchors.
    awake_by_anchor: Waitlist,
    /// The awake pools that have an owed run.
    owing: BTreeSet<PoolId>,
    /// The awake pools of workflows and broadcasts.
    beginning: BTreeSet<PoolId>,
    /// The other pools, indexed by [`Awaited`].
    waiting: [Waitlist; 3],
    /// The pools without ready runs, oldest first.
    idle: BTreeSet<(u64, PoolId)>,
    /// Counts edits, to order `idle`.
    edits: u64,
}

#[derive(Debug)]
pub(super) struct Pool {
    pub(super) route: RouteId,
    role: Role,
    pub(super) workers: EligibleWorkers,
    /// Each lane, by its first run in priority order.
    pub(super) by_rank: BTreeSet<Rank>,
    /// Each lane without an owed run, by the sequence number of its oldest run.
    pub(super) by_age: BTreeSet<(u64, Lane)>,
    /// For some lanes, a run that goes first because it was chosen by age but did not fit.
    pub(super) owed: BTreeMap<Lane, RecordRef>,
    /// A property of all eligible workers that few others have, as of the pool's latest wait.
    anchor: Anchor,
    wait: Option<(Awaited, Anchor)>,
    listed: Listing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Any worker of the route can take the runs.
    Plain,
    /// The runs have worker requirements.
    Selective,
    /// The runs take no slot and need no worker. Their steps have classes of their own.
    Workflow,
    /// The runs take no slot, but begin only once a worker matches.
    Broadcast,
}

/// A pool's entries in the lists of [`Pools`] and of its route.
#[derive(Clone, Copy, Debug, Default)]
struct Listing {
    awake: Option<Rank>,
    awake_under: Option<Anchor>,
    age: Option<u64>,
    is_owing: bool,
    is_beginning: bool,
    needs_slots: bool,
    wait: Option<(Awaited, Anchor)>,
    idle_since: Option<u64>,
}

impl Pools {
    pub(super) fn find_or_add(
        &mut self,
        route: RouteId,
        needs: &WorkerRequirements,
        slots: &SlotTable,
        routes: &mut Routes,
    ) -> PoolId {
        if let Some(pool) = routes[route].pools.get(needs) {
            return *pool;
        }
        let role = if needs.broadcast {
            Role::Broadcast
        } else if *routes[route].kind == *steps::KIND {
            Role::Workflow
        } else if *needs == WorkerRequirements::default() {
            Role::Plain
        } else {
            Role::Selective
        };
        let needs = Arc::new(needs.clone());
        let workers = EligibleWorkers::new(needs.clone());
        let rarest = workers.required.iter().copied().min_by_key(|label| slots.count_with(*label));
        let id = self.pools.insert(Pool {
            route,
            role,
            workers,
            anchor: rarest.map_or(Anchor::Route(route), Anchor::Label),
            by_rank: BTreeSet::new(),
            by_age: BTreeSet::new(),
            owed: BTreeMap::new(),
            wait: None,
            listed: Listing::default(),
        });
        routes[route].pools.insert(needs, id);
        let lacks_label = self[id].workers.required.iter().any(|it| slots.count_with(*it) == 0);
        if role != Role::Workflow && (lacks_label || routes[route].groups.is_empty()) {
            self.park(id, Awaited::Worker, slots, routes);
        } else {
            self.edit(id, routes, |_| {});
        }
        id
    }

    /// Changes a pool, and updates every list that contains it.
    pub(super) fn edit(&mut self, id: PoolId, routes: &mut Routes, change: impl FnOnce(&mut Pool)) {
        self.edits += 1;
        let pool = &mut self.pools[id];
        change(pool);
        let after = pool.listing(self.edits);
        let before = core::mem::replace(&mut pool.listed, after);
        let (ranked, numbered) = (|rank| (rank, id), |number| (number, id));
        replace(&mut self.awake, before.awake.map(ranked), after.awake.map(ranked));
        replace(&mut self.idle, before.idle_since.map(numbered), after.idle_since.map(numbered));
        replace(&mut routes[pool.route].by_age, before.age.map(numbered), after.age.map(numbered));
        replace(&mut self.owing, before.is_owing.then_some(id), after.is_owing.then_some(id));
        let (began, begins) = (before.is_beginning.then_some(id), after.is_beginning.then_some(id));
        replace(&mut self.beginning, began, begins);
        if before.awake_under != after.awake_under {
            if let Some(anchor) = before.awake_under {
                self.awake_by_anchor.remove(anchor, id);
            }
            if let Some(anchor) = after.awake_under {
                self.awake_by_anchor.insert(anchor, id);
            }
        }
        if before.needs_slots != after.needs_slots {
            routes.count_ready_pool(pool.route, after.needs_slots);
        }
        if before.wait != after.wait {
            if let Some((awaited, anchor)) = before.wait {
                self.waiting[awaited as usize].remove(anchor, id);
            }
            if let Some((awaited, anchor)) = after.wait {
                self.waiting[awaited as usize].insert(anchor, id);
            }
        }
    }

    /// Makes a pool wait, under the anchor that the fewest workers have.
    pub(super) fn park(
        &mut self,
        id: PoolId,
        awaited: Awaited,
        slots: &SlotTable,
        routes: &mut Routes,
    ) {
        let (pool, list) = (&self.pools[id], &self.waiting[awaited as usize]);
        let labels = pool.workers.required.iter().copied().filter(|_| awaited != Awaited::Queue);
        // On a tie, a label that many pools share is the more likely one to appear.
        let label = labels
            .min_by_key(|label| (slots.count_with(*label), list.count_under(*label)))
            .filter(|label| slots.count_with(*label) == 0 || !routes[pool.route].groups.is_empty());
        let anchor = label.map_or(Anchor::Route(pool.route), Anchor::Label);
        self.edit(id, routes, |pool| {
            pool.anchor = label.map_or(pool.anchor, Anchor::Label);
            pool.wait = Some((awaited, anchor));
        });
    }

    /// Wakes the pools whose wait this worker may end.
    pub(super) fn wake_for(&mut self, awaited: Awaited, worker: &Worker, routes: &mut Routes) {
        let list = &self.waiting[awaited as usize];
        for id in list.matching(&worker.labels, routes.routes_of(worker.group)) {
            self.edit(id, routes, |pool| pool.wait = None);
        }
    }

    /// Wakes the pools that wait for this route's queue to open.
    pub(super) fn wake_in(&mut self, route: RouteId, routes: &mut Routes) {
        for id in self.waiting[Awaited::Queue as usize].under(route) {
            self.edit(id, routes, |pool| pool.wait = None);
        }
    }

    pub(super) fn evict_idle(&mut self, routes: &mut Routes) {
        while self.idle.len() > IDLE_POOLS_MAX
            && let Some((_, id)) = self.idle.pop_first()
        {
            let pool = self.pools.remove(id);
            if let Some((awaited, anchor)) = pool.wait {
                self.waiting[awaited as usize].remove(anchor, id);
            }
            routes[pool.route].pools.remove(&pool.workers.needs);
            if routes[pool.route].pools.is_empty() {
                routes.remove(pool.route);
            }
        }
    }

    /// The awake pool that follows `after` in priority order, or the first one.
    pub(super) fn next_awake(&self, after: Option<(Rank, PoolId)>) -> Option<(Rank, PoolId)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.awake.range((from, Bound::Unbounded)).next().copied()
    }

    #[cfg(test)]
    pub(super) fn awake(&self) -> impl Iterator<Item = PoolId> + '_ {
        self.awake.iter().map(|(_, pool)| *pool)
    }

    /// A superset of the awake pools for which this worker is eligible.
    pub(super) fn awake_for(&self, worker: &Worker, routes: &Routes) -> Vec<PoolId> {
        self.awake_by_anchor.matching(&worker.labels, routes.routes_of(worker.group))
    }

    pub(super) fn owing(&self) -> impl Iterator<Item = PoolId> + '_ {
        self.owing.iter().copied()
    }

    pub(super) fn workers_of(&mut self, id: PoolId) -> &mut EligibleWorkers {
        &mut self.pools[id].workers
    }

    /// The classes of the workflows and broadcasts that can begin. The pools of the others wait.
    pub(super) fn beginning(
        &mut self,
        slots: &SlotTable,
        routes: &mut Routes,
        sessions: &Sessions,
    ) -> Vec<ClassId> {
        let mut classes = Vec::new();
        for id in Vec::from_iter(self.beginning.iter().copied()) {
            let pool = &mut self.pools[id];
            let source = WorkerSource { route: &routes[pool.route], slots, sessions };
            if source.route.is_closed() {
                self.park(id, Awaited::Queue, slots, routes);
            } else if pool.role == Role::Broadcast && pool.workers.is_empty(source) {
                self.park(id, Awaited::Worker, slots, routes);
            } else {
                classes.extend(pool.by_rank.iter().map(|rank| rank.lane.class));
            }
        }
        classes
    }
}

impl Pool {
    /// Whether any worker of the route can take the pool's runs.
    pub(super) fn is_plain(&self) -> bool {
        self.role == Role::Plain
    }

    pub(super) const fn takes_slots(&self) -> bool {
        matches!(self.role, Role::Plain | Role::Selective)
    }

    fn listing(&self, edit: u64) -> Listing {
        let (first, is_awake) = (self.by_rank.first().copied(), self.wait.is_none());
        let takes_slots = self.takes_slots();
        let awake = first.filter(|_| is_awake && takes_slots);
        let is_unmatched = matches!(self.wait, Some((Awaited::Worker, _)));
        Listing {
            awake,
            awake_under: awake.map(|_| self.anchor),
            age: self.by_age.first().map(|it| it.0).filter(|_| takes_slots && !is_unmatched),
            is_owing: is_awake && !self.owed.is_empty(),
            is_beginning: is_awake && !takes_slots && first.is_some(),
            needs_slots: takes_slots && first.is_some(),
            wait: self.wait,
            idle_since: first.is_none().then(|| self.listed.idle_since.unwrap_or(edit)),
        }
    }
}

impl Index<PoolId> for Pools {
    type Output = Pool;

    fn index(&self, id: PoolId) -> &Pool {
        &self.pools[id]
    }
}
