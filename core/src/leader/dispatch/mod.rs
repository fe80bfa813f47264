//! Decides which ready run gets which free worker slot. It does not change the replicated state.
//!
//! Runs of all classes (a queue, a type and any worker requirements) are taken by priority. At equal
//! priority a worker's queues take turns, and each starts its oldest run. A class without a free
//! slot never blocks another. To prevent starvation, every 17th start of a worker group goes to the
//! oldest run that the group serves. A global count might never reach some groups, and a count per
//! worker would miss short-lived workers.
//!
//! The [`Planner`] keeps indexes from plan to plan, so that a plan does not visit the classes that
//! cannot start or the workers that it does not use. `docs/internals/dispatch.md` describes them.

mod begin;
mod classes;
mod destinations;
pub(super) mod dispatcher;
mod eligible;
mod ids;
pub mod observer;
mod order;
mod pairing;
mod pools;
mod ranking;
mod routes;
mod slots;
#[cfg(test)]
mod tests;
mod turns;
mod waitlist;

use alloc::vec::Vec;

use super::workers::sessions::Sessions;
use crate::id::{InstanceId, RecordRef};
use crate::spec::destination::{DestinationReader, HTTP_KIND};
use crate::state::{ClassId, KeyId, State};
use crate::time::{Instant, Timestamp};
use classes::{ClassIndex, Update};
use destinations::Destinations;
use ids::{GroupId, RouteId};
use pools::Pools;
use routes::Routes;
use slots::{SlotEvent, SlotTable};
use waitlist::Awaited;

pub use turns::Turn;

/// The assignment of a ready run to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pairing {
    pub target: RecordRef,
    pub attempt: u16,
    pub instance: InstanceId,
    pub slots: u32,
    /// The run's concurrency key and its sequence number in the ready queue.
    pub key_position: Option<(KeyId, u64)>,
}

/// The indexes of ready classes and free slots. Each plan begins with [`Planner::refresh`].
#[derive(Debug, Default)]
pub struct Planner {
    slots: SlotTable,
    routes: Routes,
    pools: Pools,
    classes: ClassIndex,
    destinations: Destinations,
    withheld: Withheld,
    /// When the latest pairing would keep another worker clear for a large run (P17.8).
    next_clearing: Option<Timestamp>,
    /// The workers whose free slots the latest pairing kept, each with the large run.
    kept: Vec<(InstanceId, RecordRef)>,
}

/// The slots that runs which do not exist yet may not take in this plan (P2.2).
#[derive(Debug, Default)]
struct Withheld {
    all: bool,
    /// The slots of every group that serves a ready run in an open queue.
    for_ready: bool,
    /// The slots of every group that serves one of these routes.
    routes: Vec<RouteId>,
}

impl Planner {
    /// A planner that reads the destinations of `http` runs with `read`.
    pub fn new(read: DestinationReader) -> Self {
        Self { destinations: Destinations::new(read), ..Self::default() }
    }

    /// Updates the indexes with the workers, classes and queues that changed since the last plan.
    pub fn refresh(&mut self, now: Instant, at: Timestamp, state: &State, sessions: &mut Sessions) {
        let Self { slots, routes, pools, classes, destinations, .. } = self;
        for event in slots.refresh(now, sessions) {
            match event {
                SlotEvent::GroupEnded(group) => routes.remove_group(group),
                SlotEvent::GroupFormed(group, offer) => {
                    let new = offer.queues().filter(|queue| !routes.is_named(queue));
                    for queue in new.filter_map(|queue| state.queue_id(queue)) {
                        classes.separate(queue, state, routes, pools);
                    }
                    routes.add_group(group, offer);
                }
                SlotEvent::Arrived(worker) => {
                    let session = sessions.session(slots.worker(worker).session);
                    if let Some(urls) = session.and_then(|it| it.hello.urls.as_deref()) {
                        destinations.learn(urls);
                    }
                    pools.wake_for(Awaited::Worker, slots.worker(worker), routes);
                }
                SlotEvent::Freed(worker) => {
                    pools.wake_for(Awaited::Slot, slots.worker(worker), routes);
                }
            }
        }
        let parts = destinations.refresh(state, sessions);
        classes.refresh(parts, Update { at, state, destinations, slots, routes, pools });
        pools.evict_idle(routes);
        self.withheld = Withheld { all: self.is_building(), ..Withheld::default() };
    }

    /// Whether classes are left to be indexed. Until then nothing starts, to preserve the order.
    pub fn is_building(&self) -> bool {
        self.classes.has_backlog() || self.destinations.has_backlog()
    }

    pub const fn is_full(&self) -> bool {
        self.slots.is_full()
    }

    /// Takes a slot that is not withheld, for a run that does not exist yet (P2.2).
    pub fn take_unwanted(&mut self, queue: &str, kind: &str) -> Option<InstanceId> {
        // The worker of an `http` run depends on its payload, so the run is queued first.
        let needs_payload = self.destinations.is_active() && kind == HTTP_KIND;
        if self.withheld.all || self.is_full() || needs_payload {
            return None;
        }
        let route = self.route(queue, kind);
        let Self { slots, routes, withheld, .. } = self;
        if withheld.routes.contains(&route) || withheld.for_ready && routes.is_live(route) {
            return None;
        }
        let is_wanted = |routes: &Routes, group: GroupId| {
            withheld.routes.iter().any(|route| routes[*route].is_served_by(group))
                || withheld.for_ready && routes.live_routes_of(group).next().is_some()
        };
        let group = routes.roomiest_group(route, slots, is_wanted)?;
        Some(slots.take(slots.next_in_turn(group)?, 1))
    }

    /// Withholds the slots that the state's ready runs may need.
    pub fn withhold_for_ready(&mut self, state: &State) {
        self.withheld.for_ready = state.pause_of("").is_none();
    }

    /// Withholds the slots of the workers that serve this queue and type.
    pub fn withhold(&mut self, queue: &str, kind: &str) {
        let route = self.route(queue, kind);
        if !self.withheld.routes.contains(&route) {
            self.withheld.routes.push(route);
        }
    }

    pub const fn withhold_all(&mut self) {
        self.withheld.all = true;
    }

    /// The classes of workflows, and of broadcasts with a matching worker, whose queues are open.
    pub fn beginning(&mut self, state: &State, sessions: &Sessions) -> Vec<ClassId> {
        if state.pause_of("").is_some() {
            return Vec::new();
        }
        self.pools.beginning(&self.slots, &mut self.routes, sessions)
    }

    /// The route of a run that is not ready yet. An idle pool keeps the route until it is evicted.
    fn route(&mut self, queue: &str, kind: &str) -> RouteId {
        let route = self.routes.find_or_add(queue, kind, false);
        if self.routes[route].pools.is_empty() {
            self.pools.find_or_add(route, &Default::default(), &self.slots, &mut self.routes);
        }
        route
    }
}
