//! Routes: which worker groups serve a type in a queue, and whether that queue is open.
//!
//! A queue that a worker names, or that has a pause or limit, has its own route for each type. The
//! other queues of a namespace look alike to dispatch, so they share one route for each type.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::{Index, IndexMut};

use slab::Slab;

use super::ids::{GroupId, PoolId, RouteId, remove_from};
use super::ranking::{Ranking, replace};
use super::slots::{FreeShare, SlotTable};
use crate::leader::workers::groups::Capabilities;
use crate::spec::WorkerRequirements;
use crate::state::QueueId;
use crate::time::Timestamp;

/// All routes, and the worker groups that serve them.
#[derive(Debug, Default)]
pub(super) struct Routes {
    routes: Slab<Route>,
    by_kind: BTreeMap<Box<str>, RoutesOfKind>,
    /// Each group's capabilities and routes, by group id.
    groups: Vec<(Arc<Capabilities>, BTreeSet<RouteId>)>,
    /// The groups that name each queue.
    groups_by_queue: BTreeMap<Box<str>, BTreeSet<GroupId>>,
    /// For each type, the groups that serve it in all queues or in whole namespaces.
    wildcard_groups: BTreeMap<Box<str>, BTreeSet<GroupId>>,
    /// The routes whose queue is open and that have a ready run which needs a slot.
    live: BTreeSet<RouteId>,
    by_queue: BTreeSet<(QueueId, RouteId)>,
    /// The closed routes, by the time at which they open.
    closed: BTreeSet<(Timestamp, RouteId)>,
}

#[derive(Debug, Default)]
struct RoutesOfKind {
    by_queue: BTreeMap<Box<str>, RouteId>,
    by_prefix: BTreeMap<Box<str>, RouteId>,
}

#[derive(Debug, Default)]
pub(super) struct Route {
    pub(super) kind: Box<str>,
    /// The queue's name. For a shared route, the prefix of its queues up to the last slash.
    name: Box<str>,
    pub(super) is_shared: bool,
    pub(super) groups: BTreeSet<GroupId>,
    /// The groups with a free slot. The last has the most per worker, and the lowest id on a tie.
    ranking: Ranking<(FreeShare, Reverse<GroupId>)>,
    pub(super) pools: BTreeMap<Arc<WorkerRequirements>, PoolId>,
    /// The pools that may have an eligible worker, by the sequence number of their oldest run.
    pub(super) by_age: BTreeSet<(u64, PoolId)>,
    /// The number of pools with a ready run that needs a slot.
    ready_pools: usize,
    /// The queue of the classes of a route that is not shared.
    queue: Option<QueueId>,
    /// Set while a pause or limit of the queue allows no start. See `State::closed_until`.
    closed_until: Option<Timestamp>,
}

impl Routes {
    /// The route of a queue and type. With `is_restricted`, it is never a shared one.
    pub(super) fn find_or_add(&mut self, queue: &str, kind: &str, is_restricted: bool) -> RouteId {
        let is_shared = !is_restricted && !self.is_named(queue);
        let name =
            if is_shared { &queue[..queue.rfind('/').map_or(0, |at| at + 1)] } else { queue };
        let known = self.by_kind.get_mut(kind).and_then(|it| it.names(is_shared).get(name));
        if let Some(route) = known {
            return *route;
        }
        let mut route =
            Route { kind: kind.into(), name: name.into(), is_shared, ..Route::default() };
        let named = self.groups_by_queue.get(queue);
        let groups = named.into_iter().chain(self.wildcard_groups.get(kind)).flatten().copied();
        route.groups = groups.filter(|group| route.matches(&self.groups[*group].0)).collect();
        let id = self.routes.insert(route);
        for group in &self.routes[id].groups {
            self.groups[*group].1.insert(id);
        }
        self.by_kind.entry(kind.into()).or_default().names(is_shared).insert(name.into(), id);
        id
    }

    /// Removes a route that has no pools.
    pub(super) fn remove(&mut self, id: RouteId) {
        let route = self.routes.remove(id);
        for group in route.groups {
            self.groups[group].1.remove(&id);
        }
        replace(&mut self.by_queue, route.queue.map(|queue| (queue, id)), None);
        replace(&mut self.closed, route.closed_until.map(|until| (until, id)), None);
        if let Some(routes) = self.by_kind.get_mut(&route.kind) {
            routes.names(route.is_shared).remove(&route.name);
            if routes.by_queue.is_empty() && routes.by_prefix.is_empty() {
                self.by_kind.remove(&route.kind);
            }
        }
    }

    /// Whether a connected worker lists this queue by name.
    pub(super) fn is_named(&self, queue: &str) -> bool {
        self.groups_by_queue.contains_key(queue)
    }

    pub(super) fn add_group(&mut self, group: GroupId, offer: Arc<Capabilities>) {
        for queue in offer.queues() {
            self.groups_by_queue.entry(queue.into()).or_default().insert(group);
        }
        let mut served = BTreeSet::new();
        for kind in offer.kinds() {
            if offer.has_wildcard() {
                self.wildcard_groups.entry(kind.into()).or_default().insert(group);
            }
            let Some(RoutesOfKind { by_queue, by_prefix }) = self.by_kind.get(kind) else {
                continue;
            };
            if offer.has_wildcard() || by_queue.len() < offer.queues().len() {
                let all = by_queue.values().chain(by_prefix.values());
                served.extend(all.filter(|route| self.routes[**route].matches(&offer)));
            } else {
                served.extend(offer.queues().filter_map(|queue| by_queue.get(queue)));
            }
        }
        for route in &served {
            let route: RouteId = *route;
            self.routes[route].groups.insert(group);
        }
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, Default::default);
        }
        self.groups[group] = (offer, served);
    }

    pub(super) fn remove_group(&mut self, group: GroupId) {
        let (offer, served) = core::mem::take(&mut self.groups[group]);
        for route in served {
            self.routes[route].groups.remove(&group);
        }
        for queue in offer.queues() {
            remove_from(&mut self.groups_by_queue, &queue.into(), group);
        }
        for kind in offer.kinds() {
            remove_from(&mut self.wildcard_groups, &kind.into(), group);
        }
    }

    pub(super) fn routes_of(&self, group: GroupId) -> &BTreeSet<RouteId> {
        &self.groups[group].1
    }

    pub(super) fn is_live(&self, route: RouteId) -> bool {
        self.live.contains(&route)
    }

    /// The group's routes whose queue is open and that have a ready run which needs a slot.
    pub(super) fn live_routes_of(&self, group: GroupId) -> impl Iterator<Item = RouteId> + '_ {
        // `intersection` walks the smaller set if the other is much larger.
        self.routes_of(group).intersection(&self.live).copied()
    }

    /// Among the route's groups that are not `excluded`, the one with most free slots per worker.
    pub(super) fn roomiest_group(
        &mut self,
        route: RouteId,
        slots: &SlotTable,
        excluded: impl Fn(&Self, GroupId) -> bool,
    ) -> Option<GroupId> {
        let Route { groups, ranking, .. } = &mut self.routes[route];
        if groups.len() <= 1 {
            let only = groups.first().copied();
            return only.filter(|it| slots.free_share(*it).is_some() && !excluded(self, *it));
        }
        ranking.update(slots.group_changes(), groups.iter().copied(), |group| {
            Some((slots.free_share(group).filter(|_| groups.contains(&group))?, Reverse(group)))
        });
        let ranked = self.routes[route].ranking.order().iter().rev();
        ranked.map(|(_, group)| *group).find(|group| !excluded(self, *group))
    }

    /// Records that a pool of the route has got its first ready run, or lost its last.
    pub(super) fn count_ready_pool(&mut self, id: RouteId, is_ready: bool) {
        let count = &mut self.routes[id].ready_pools;
        *count = if is_ready { *count + 1 } else { *count - 1 };
        self.update_live(id);
    }

    /// Sets the queue of a route that is not shared, and until when that queue is closed.
    pub(super) fn set_queue(&mut self, id: RouteId, queue: QueueId, until: Option<Timestamp>) {
        let route = &mut self.routes[id];
        let before = route.queue.replace(queue);
        replace(&mut self.by_queue, before.map(|queue| (queue, id)), Some((queue, id)));
        let before = core::mem::replace(&mut route.closed_until, until);
        if before != until {
            replace(&mut self.closed, before.map(|at| (at, id)), until.map(|at| (at, id)));
            self.update_live(id);
        }
    }

    pub(super) fn routes_in(&self, queue: QueueId) -> impl Iterator<Item = RouteId> + '_ {
        self.by_queue.range((queue, 0)..=(queue, RouteId::MAX)).map(|(_, route)| *route)
    }

    /// The queues that were closed by their rate limit until `at` or earlier.
    pub(super) fn reopened(&self, at: Timestamp) -> impl Iterator<Item = QueueId> + '_ {
        let due = self.closed.iter().take_while(move |(until, _)| *until <= at);
        due.filter_map(|(_, route)| self.routes[*route].queue)
    }

    fn update_live(&mut self, id: RouteId) {
        let route = &self.routes[id];
        if route.ready_pools > 0 && !route.is_closed() {
            self.live.insert(id);
        } else {
            self.live.remove(&id);
        }
    }
}

impl Route {
    pub(super) fn is_served_by(&self, group: GroupId) -> bool {
        self.groups.contains(&group)
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.closed_until.is_some()
    }

    fn matches(&self, offer: &Capabilities) -> bool {
        if self.is_shared {
            offer.serves_by_wildcard(&self.name, &self.kind)
        } else {
            offer.serves(&self.name, &self.kind)
        }
    }
}

impl RoutesOfKind {
    const fn names(&mut self, is_shared: bool) -> &mut BTreeMap<Box<str>, RouteId> {
        if is_shared { &mut self.by_prefix } else { &mut self.by_queue }
    }
}

impl Index<RouteId> for Routes {
    type Output = Route;

    fn index(&self, id: RouteId) -> &Route {
        &self.routes[id]
    }
}

impl IndexMut<RouteId> for Routes {
    fn index_mut(&mut self, id: RouteId) -> &mut Route {
        &mut self.routes[id]
    }
}
