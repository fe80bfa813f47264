//! Pairs ready runs with free slots for one plan.
//!
//! The plan walks the awake pools, and the classes of each, in priority order. It opens a class
//! only when that class is next, and stops when no slot is free. The next run selects a worker, but
//! that worker starts a run of another queue instead if it is that queue's turn.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound::{Excluded, Unbounded};
use core::time::Duration;

use super::classes::ClassIndex;
use super::eligible::WorkerSource;
use super::ids::{GroupId, Lane, PoolId, WorkerId};
use super::order::{Candidate, DispatchOrder, Rank};
use super::pools::{Pool, Pools};
use super::routes::Routes;
use super::slots::SlotTable;
use super::turns::Turn;
use super::waitlist::Awaited;
use super::{Pairing, Planner};
use crate::id::{InstanceId, RecordRef};
use crate::leader::workers::sessions::Sessions;
use crate::state::State;
use crate::time::Timestamp;

/// One in this many starts of a group is chosen by age alone. It is prime because a queue with a
/// limit of 1 can alternate with others, and every 16th start would then find that queue full.
const BY_AGE_EVERY: u32 = 17;
/// How long one worker is kept clear for a large run before the next one is tried. The time doubles
/// for each worker, so that eventually it outlasts any running attempt.
const CLEARING_SECONDS: u64 = 60;
/// How many lanes a search for a worker's next queue tries among all. It then searches each of the
/// worker's pools instead, which skips the lanes of paused queues and of other workers.
const RING_STEPS_MAX: usize = 32;

/// A search for the run whose queue comes first after the one that a worker served last.
struct TurnSearch {
    worker: WorkerId,
    last: Turn,
    /// The highest priority under which a lane is listed.
    top_priority: u8,
    best: Candidate,
    /// The distance of its queue from `last`, and its sequence number.
    best_key: (u64, u64),
}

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
            order: DispatchOrder::new(state, &self.destinations, at),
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
            let mut next = plan.by_age(worker).unwrap_or_else(|| plan.by_turn(worker, first));
            plan.start(worker, &next);
            // A large run may no longer fit. The other queues before it have their turns at once,
            // so that the worker is cleared for it once more, and not once for each of them.
            while plan.pools[first.pool].workers.needs.slots() > 1
                && next.run.target != first.run.target
                && plan.pairings.len() < max
                && let Some(earlier) = plan.earlier_turn(worker, first)
            {
                next = plan.by_age(worker).unwrap_or_else(|| plan.end_turn(worker, earlier));
                plan.start(worker, &next);
            }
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
                owed.extend(self.pools[pool].owed.iter().map(|(lane, run)| (*lane, *run, pool)));
            }
        }
        owed.sort_unstable_by_key(|(lane, run, _)| (lane.class, *run));
        for (lane, run, pool) in owed {
            if let Some(next) = self.oldest_of(lane, pool).filter(|it| it.run.target == run)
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
                    && let Some(line) = self.order.open(rank.lane, pool)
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

    /// Among the runs with the priority of `first` that this worker can take, the oldest of the
    /// queue whose turn it is. That queue's turn then ends. Upholds L29.
    fn by_turn(&mut self, worker: WorkerId, first: Candidate) -> Candidate {
        let next = self.earlier_turn(worker, first).unwrap_or(first);
        self.end_turn(worker, next)
    }

    fn end_turn(&mut self, worker: WorkerId, next: Candidate) -> Candidate {
        if let Some(turn) = self.classes.turn_of(next.lane) {
            self.slots.count_turn(worker, next.run.priority, turn);
        }
        next
    }

    /// The next run among the queues whose turns come before that of `first`.
    fn earlier_turn(&mut self, worker: WorkerId, first: Candidate) -> Option<Candidate> {
        let last = self.slots.last_turn(worker, first.run.priority)?;
        let top_priority = self.classes.ring.top_priority()?;
        // No run of its own queue is older than `first` and can start.
        let best_key = (self.classes.turn_of(first.lane)?.after(last), 0);
        let mut search = TurnSearch { worker, last, top_priority, best: first, best_key };
        if !self.search_ring(&mut search, None, RING_STEPS_MAX) {
            for pool in self.fitting_pools(worker) {
                self.search_ring(&mut search, Some(pool), usize::MAX);
            }
        }
        (search.best_key != best_key).then_some(search.best)
    }

    /// Searches the lanes of one pool, or of all. Returns `false` if that needs more `steps`.
    fn search_ring(
        &mut self,
        search: &mut TurnSearch,
        pool: Option<PoolId>,
        mut steps: usize,
    ) -> bool {
        let (classes, priority) = (self.classes, search.best.run.priority);
        // A lane is listed under its first run, which this plan may have taken.
        for listed in priority..=search.top_priority {
            for seat in classes.ring.round(pool, listed, search.last) {
                let distance = seat.turn.after(search.last);
                if (distance, if listed == priority { seat.position } else { 0 }) >= search.best_key
                {
                    break;
                }
                let Some(left) = steps.checked_sub(1) else { return false };
                steps = left;
                if self.suits(search.worker, seat.pool)
                    && let Some(line) = self.order.open(seat.lane, seat.pool)
                    && let Some(head) = self.order.head(line)
                    && head.run.priority == priority
                    && (distance, head.run.sequence) < search.best_key
                {
                    (search.best, search.best_key) = (head, (distance, head.run.sequence));
                }
            }
        }
        true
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
        let listed = (self.classes.age_of(oldest.lane)?, oldest.lane);
        self.pools.edit(oldest.pool, self.routes, |pool| {
            pool.by_age.remove(&listed);
            pool.owed.insert(oldest.lane, oldest.run.target);
        });
        let mut best = None;
        for pool in self.fitting_pools(worker) {
            self.find_older(pool, &mut best);
            for lane in Vec::from_iter(self.pools[pool].owed.keys().copied()) {
                keep_older(&mut best, self.oldest_of(lane, pool));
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
        for &(age, lane) in &self.pools[pool].by_age {
            if best.is_some_and(|best| best.run.sequence <= age) {
                return;
            }
            let Some(line) = self.order.open(lane, pool) else { return };
            keep_older(best, self.order.oldest(line));
        }
    }

    fn oldest_of(&mut self, lane: Lane, pool: PoolId) -> Option<Candidate> {
        let line = self.order.open(lane, pool)?;
        self.order.oldest(line)
    }

    /// The awake pools that [fit](Self::fits) a worker.
    fn fitting_pools(&self, worker: WorkerId) -> Vec<PoolId> {
        let mut pools = self.pools.awake_for(self.slots.worker(worker), self.routes);
        pools.retain(|pool| self.fits(worker, &self.pools[*pool]));
        pools
    }

    /// Whether a pool [fits](Self::fits) this worker, and prefers no other with enough free slots.
    fn suits(&mut self, worker: WorkerId, pool: PoolId) -> bool {
        let route = &self.routes[self.pools[pool].route];
        let source = WorkerSource { route, slots: self.slots, sessions: self.sessions };
        self.fits(worker, &self.pools[pool])
            && self.pools.workers_of(pool).is_preferred(worker, source)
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
