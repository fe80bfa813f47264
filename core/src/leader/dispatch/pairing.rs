//! Pairs ready runs with free slots for one plan.
//!
//! The plan walks the awake pools, and the classes of each, in priority order. It opens a class
//! only when that class is next, and stops when no slot is free.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound::{Excluded, Unbounded};
use core::time::Duration;

use super::classes::ClassIndex;
use super::eligible::WorkerSource;
use super::ids::{GroupId, PoolId, WorkerId};
use super::order::{Candidate, DispatchOrder, Rank};
use super::pools::{Pool, Pools};
use super::routes::Routes;
use super::slots::SlotTable;
use super::waitlist::Awaited;
use super::{Pairing, Planner};
use crate::id::{InstanceId, RecordRef};
use crate::leader::workers::sessions::Sessions;
use crate::state::{ClassId, State};
use crate::time::Timestamp;

/// One in this many starts of a group is chosen by age alone. It is prime because a queue with a
/// limit of 1 can alternate with others, and every 16th start would then find that queue full.
const BY_AGE_EVERY: u32 = 17;
/// How long one worker is kept clear for a large run before the next one is tried. The time doubles
/// for each worker, so that eventually it outlasts any running attempt.
const CLEARING_SECONDS: u64 = 60;

/// The working state of one plan.
struct Plan<'a> {
    at: Timestamp,
    sessions: &'a Sessions,
    classes: &'a ClassIndex,
    slots: &'a mut SlotTable,
    routes: &'a mut Routes,
    pools: &'a mut Pools,
    order: DispatchOrder<'a>,
    /// The next class to merge into `order`, of each pool that the plan has reached.
    unmerged: BinaryHeap<Reverse<(Rank, PoolId)>>,
    /// The last awake pool that was added to `unmerged`, with its first class.
    last_reached: Option<(Rank, PoolId)>,
    pairings: Vec<Pairing>,
    next_clearing: &'a mut Option<Timestamp>,
    kept: &'a mut Vec<(InstanceId, RecordRef)>,
}

impl Planner {
    /// Pairs ready runs with free slots, until no more fit or there are `max` pairings.
    pub fn pair(
        &mut self,
        at: Timestamp,
        state: &State,
        sessions: &Sessions,
        max: usize,
    ) -> Vec<Pairing> {
        self.next_clearing = None;
        self.kept.clear();
        if self.is_full() || self.is_building() || state.pause_of("").is_some() {
            return Vec::new();
        }
        let mut plan = Plan {
            at,
            sessions,
            classes: &self.classes,
            slots: &mut self.slots,
            routes: &mut self.routes,
            pools: &mut self.pools,
            order: DispatchOrder::new(state, at),
            unmerged: BinaryHeap::new(),
            last_reached: None,
            pairings: Vec::new(),
            next_clearing: &mut self.next_clearing,
            kept: &mut self.kept,
        };
        plan.start_owed();
        plan.reach_next_pool();
        while plan.pairings.len() < max
            && !plan.slots.is_full()
            && let Some(first) = plan.first()
        {
            let Some(worker) = plan.choose_worker(&first) else { continue };
            let next = plan.by_age(worker).unwrap_or(first);
            plan.start(worker, &next);
            plan.order.advance(&first, &next);
        }
        plan.pairings
    }
}

impl Plan<'_> {
    /// Starts the runs that an earlier plan chose by age but could not place.
    fn start_owed(&mut self) {
        let mut owed = Vec::new();
        for pool in Vec::from_iter(self.pools.owing()) {
            if self.check_or_park(pool) {
                owed.extend(self.pools[pool].owed.iter().map(|(class, run)| (*class, *run, pool)));
            }
        }
        owed.sort_unstable_by_key(|(class, ..)| *class);
        for (class, run, pool) in owed {
            if let Some(next) = self.oldest_of(class, pool).filter(|it| it.run.target == run)
                && let Some(worker) = self.choose_worker(&next)
            {
                self.start(worker, &next);
            }
        }
    }

    /// Removes the next run in priority order.
    fn first(&mut self) -> Option<Candidate> {
        loop {
            while let Some(&Reverse((rank, pool))) = self.unmerged.peek()
                && self.order.peek().is_none_or(|best| rank < best)
            {
                self.unmerged.pop();
                if self.last_reached == Some((rank, pool)) {
                    self.reach_next_pool();
                }
                // A limited queue has pools of its own, so its limit ends the whole pool.
                if self.check_or_park(pool)
                    && let Some(line) = self.order.open(rank.class, pool)
                {
                    self.order.merge(line);
                    let next = self.pools[pool].by_rank.range((Excluded(rank), Unbounded)).next();
                    self.unmerged.extend(next.map(|rank| Reverse((*rank, pool))));
                }
            }
            self.order.peek()?;
            if let Some(first) = self.order.pop() {
                return Some(first);
            }
        }
    }

    fn reach_next_pool(&mut self) {
        self.last_reached = self.pools.next_awake(self.last_reached);
        self.unmerged.extend(self.last_reached.map(Reverse));
    }

    /// Whether a pool's queue is open and one of its workers has a free slot. If not, it is parked.
    fn check_or_park(&mut self, pool: PoolId) -> bool {
        let awaited = if self.routes[self.pools[pool].route].is_closed() {
            Awaited::Queue
        } else if self.best_worker(pool, 1).is_some() {
            return true;
        } else if self.is_unmatched(pool) {
            Awaited::Worker
        } else {
            Awaited::Slot
        };
        self.pools.park(pool, awaited, self.slots, self.routes);
        false
    }

    fn is_unmatched(&mut self, pool: PoolId) -> bool {
        let route = &self.routes[self.pools[pool].route];
        if self.pools[pool].is_plain() {
            return route.groups.is_empty();
        }
        let source = WorkerSource { route, slots: self.slots, sessions: self.sessions };
        self.pools.workers_of(pool).is_empty(source)
    }

    /// The worker that gets a pool's next run, among those with at least `free` slots.
    fn best_worker(&mut self, pool: PoolId, free: u32) -> Option<WorkerId> {
        let route = self.pools[pool].route;
        if self.pools[pool].is_plain() {
            let group = self.routes.roomiest_group(route, self.slots, |_, _| false)?;
            return self.slots.next_in_turn(group);
        }
        let source =
            WorkerSource { route: &self.routes[route], slots: self.slots, sessions: self.sessions };
        self.pools.workers_of(pool).best(free, source)
    }

    /// A worker with enough free slots for `next`. If there is none, one worker is kept clear,
    /// because small runs would otherwise take every slot that frees up (P17.8).
    fn choose_worker(&mut self, next: &Candidate) -> Option<WorkerId> {
        let needed = self.pools[next.pool].workers.needs.slots();
        let best = self.best_worker(next.pool, needed);
        if best.is_some() || needed == 1 {
            return best;
        }
        let turn = (1 + self.at.since(next.run.since).as_secs() / CLEARING_SECONDS).ilog2();
        let ends = next.run.since + Duration::from_secs(CLEARING_SECONDS * ((2 << turn) - 1));
        *self.next_clearing = Some(self.next_clearing.map_or(ends, |other| other.min(ends)));
        let route = &self.routes[self.pools[next.pool].route];
        let source = WorkerSource { route, slots: self.slots, sessions: self.sessions };
        let cleared = self.pools.workers_of(next.pool).in_turn(turn as usize, source)?;
        let free = self.slots.worker(cleared).free;
        if free > 0 {
            self.kept.push((self.slots.take(cleared, free), next.run.target));
        }
        None
    }

    /// Assigns slots to a ready run. Only such starts count towards [`BY_AGE_EVERY`], because a run
    /// that never queued has overtaken no other.
    fn start(&mut self, worker: WorkerId, next: &Candidate) {
        self.order.take(next);
        self.slots.count_start(self.slots.worker(worker).group);
        let slots = self.pools[next.pool].workers.needs.slots();
        self.pairings.push(Pairing {
            target: next.run.target,
            attempt: next.run.attempt,
            instance: self.slots.take(worker, slots),
            slots,
            key_position: next.run.key.map(|key| (key, next.run.sequence)),
        });
    }

    /// The oldest run that this worker can take, if its group's next start is chosen by age. If the
    /// group's oldest run needs another worker or more slots, that run becomes owed. Upholds L12.
    fn by_age(&mut self, worker: WorkerId) -> Option<Candidate> {
        let group = self.slots.worker(worker).group;
        if !self.slots.starts(group).wrapping_add(1).is_multiple_of(BY_AGE_EVERY) {
            return None;
        }
        let oldest = self.oldest_for_group(group)?;
        if self.fits(worker, &self.pools[oldest.pool]) {
            return Some(oldest);
        }
        let listed = (self.classes.age_of(oldest.class)?, oldest.class);
        self.pools.edit(oldest.pool, self.routes, |pool| {
            pool.by_age.remove(&listed);
            pool.owed.insert(oldest.class, oldest.run.target);
        });
        let fitting = self.pools.awake().filter(|pool| self.fits(worker, &self.pools[*pool]));
        let mut best = None;
        for pool in Vec::from_iter(fitting) {
            self.find_older(pool, &mut best);
            for class in Vec::from_iter(self.pools[pool].owed.keys().copied()) {
                keep_older(&mut best, self.oldest_of(class, pool));
            }
        }
        best
    }

    /// The oldest run that the group serves and that has an eligible worker, in a class without an
    /// owed run.
    fn oldest_for_group(&mut self, group: GroupId) -> Option<Candidate> {
        let mut best: Option<Candidate> = None;
        for route in Vec::from_iter(self.routes.live_routes_of(group)) {
            let mut from = Unbounded;
            while let Some(&(age, pool)) = self.routes[route].by_age.range((from, Unbounded)).next()
                && best.is_none_or(|best| age < best.run.sequence)
            {
                from = Excluded((age, pool));
                if self.is_unmatched(pool) {
                    self.pools.park(pool, Awaited::Worker, self.slots, self.routes);
                } else {
                    self.find_older(pool, &mut best);
                }
            }
        }
        best
    }

    /// Replaces `best` with the pool's oldest run if that is older. Owed classes are skipped.
    fn find_older(&mut self, pool: PoolId, best: &mut Option<Candidate>) {
        // The listed age is a lower bound, because this plan may have taken the class's first runs.
        for &(age, class) in &self.pools[pool].by_age {
            if best.is_some_and(|best| best.run.sequence <= age) {
                return;
            }
            let Some(line) = self.order.open(class, pool) else { return };
            keep_older(best, self.order.oldest(line));
        }
    }

    fn oldest_of(&mut self, class: ClassId, pool: PoolId) -> Option<Candidate> {
        let line = self.order.open(class, pool)?;
        self.order.oldest(line)
    }

    /// Whether this worker is eligible for the pool and has enough free slots.
    fn fits(&self, worker: WorkerId, pool: &Pool) -> bool {
        let (route, needs) = (&self.routes[pool.route], &*pool.workers.needs);
        let source = WorkerSource { route, slots: self.slots, sessions: self.sessions };
        source.eligible(worker, needs).is_some_and(|(worker, _)| worker.free >= needs.slots())
    }
}

fn keep_older(best: &mut Option<Candidate>, other: Option<Candidate>) {
    *best = best.iter().copied().chain(other).min_by_key(|it| it.run.sequence);
}
