//! Updates the slot pool between plans. Only workers that changed are visited. Otherwise each turn
//! would be linear in the number of workers, and a mass reconnect quadratic.

use alloc::sync::Arc;
use core::time::Duration;

use super::{GroupSlots, STALE_CLASSES_MAX, SlotPool, WorkerSlots};
use crate::id::SessionId;
use crate::leader::workers::groups::{Capabilities, WorkerGroupId};
use crate::leader::workers::sessions::Sessions;
use crate::time::Instant;

/// The longest time between full refreshes, even if no worker in the pool can become unresponsive.
const FULL_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

impl SlotPool {
    pub fn refresh(&mut self, now: Instant, sessions: &mut Sessions) {
        let groups = sessions.groups();
        if self.formed != groups.formed() {
            for (group, capabilities) in groups.offers(self.formed) {
                self.add_group(group, capabilities);
            }
            self.formed = groups.formed();
        }
        self.positions.clear();
        for (number, group) in self.groups.iter_mut().enumerate() {
            (group.starts, group.wanted) = (groups.starts(WorkerGroupId(number)), false);
        }
        if self.valid_until.is_none_or(|until| until <= now) {
            self.clear();
            self.valid_until = Some(now + FULL_REFRESH_INTERVAL);
            for (id, session) in sessions.iter() {
                self.refresh_worker(now, (id, session.group), sessions);
            }
        }
        while let Some(changed) = self.taken.pop().or_else(|| sessions.next_changed()) {
            self.refresh_worker(now, changed, sessions);
        }
    }

    /// Clears the pool once most cached classes are stale. `classes` counts those that still exist.
    pub fn evict_stale(&mut self, classes: usize) {
        // A class with requirements has 2 entries.
        if self.classes.len() > STALE_CLASSES_MAX + 4 * classes {
            *self = Self::default();
        }
    }

    /// Adds a new worker group to the classes that it serves. A full recheck would be quadratic.
    fn add_group(&mut self, WorkerGroupId(group): WorkerGroupId, capabilities: &Arc<Capabilities>) {
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, GroupSlots::default);
        }
        self.groups[group] =
            GroupSlots { capabilities: capabilities.clone(), ..GroupSlots::default() };
        for line in &mut self.classes {
            match (line.groups.binary_search(&group), capabilities.serves(&line.queue, &line.kind))
            {
                (Ok(place), false) => _ = line.groups.remove(place),
                (Err(place), true) => line.groups.insert(place, group),
                (Ok(_), true) | (Err(_), false) => {}
            }
        }
    }

    /// Removes all free slots until the next refresh.
    pub fn clear(&mut self) {
        self.positions.clear();
        self.valid_until = None;
        for group in &mut self.groups {
            group.members.clear();
            (group.free, group.wanted) = (0, false);
        }
    }

    fn refresh_worker(
        &mut self,
        now: Instant,
        (id, group): (SessionId, WorkerGroupId),
        sessions: &Sessions,
    ) {
        let session = sessions.session(id).filter(|session| session.group == group);
        let Some(group) = self.groups.get_mut(group.0) else { return };
        let free = session.map_or(0, |session| sessions.free_slots(now, session));
        let member = session.filter(|_| free > 0).map(|session| {
            self.valid_until = self.valid_until.min(Some(session.unresponsive_at()));
            WorkerSlots { session: id, instance: session.hello.instance, free, taken: false }
        });
        let place = group.members.binary_search_by_key(&id, |member| member.session);
        group.free = group.free + free - place.map_or(0, |place| group.members[place].free);
        match (place, member) {
            (Ok(place), Some(member)) => group.members[place] = member,
            (Ok(place), None) => _ = group.members.remove(place),
            (Err(place), Some(member)) => group.members.insert(place, member),
            (Err(_), None) => {}
        }
    }
}
