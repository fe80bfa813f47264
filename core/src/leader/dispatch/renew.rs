//! Updates the slot pool between plans. Only workers that changed are visited. Otherwise each turn
//! would be linear in the number of workers, and a mass reconnect quadratic.

use alloc::sync::Arc;
use core::time::Duration;

use super::{Crew, Floor, LINES_KEPT_MAX, Member};
use crate::id::SessionId;
use crate::leader::workers::crews::{CrewId, Offer};
use crate::leader::workers::sessions::Sessions;
use crate::time::Instant;

/// The longest time between full refreshes, even if no worker in the pool can become unresponsive.
const SURE_MAX: Duration = Duration::from_secs(60);

impl Floor {
    pub fn renew(&mut self, now: Instant, sessions: &mut Sessions) {
        let crews = sessions.crews();
        if self.formed != crews.formed() {
            for (crew, offer) in crews.offers(self.formed) {
                self.take_in(crew, offer);
            }
            self.formed = crews.formed();
        }
        self.seats.clear();
        for (number, crew) in self.crews.iter_mut().enumerate() {
            (crew.starts, crew.wanted) = (crews.starts(CrewId(number)), false);
        }
        if self.sure_until.is_none_or(|until| until <= now) {
            self.close();
            self.sure_until = Some(now + SURE_MAX);
            for (id, session) in sessions.iter() {
                self.look_at(now, (id, session.crew), sessions);
            }
        }
        while let Some(stirred) = self.taken.pop().or_else(|| sessions.next_stirred()) {
            self.look_at(now, stirred, sessions);
        }
    }

    /// Clears the pool once most cached classes are stale. `classes` is the number that still
    /// exist.
    pub fn tidy(&mut self, classes: usize) {
        // A class with requirements has 2 entries.
        if self.lines.len() > LINES_KEPT_MAX + 4 * classes {
            *self = Self::default();
        }
    }

    /// Adds a new worker group to each class that it serves. Rechecking all groups would be
    /// quadratic.
    fn take_in(&mut self, CrewId(crew): CrewId, offer: &Arc<Offer>) {
        if self.crews.len() <= crew {
            self.crews.resize_with(crew + 1, Crew::default);
        }
        self.crews[crew] = Crew { offer: offer.clone(), ..Crew::default() };
        for line in &mut self.lines {
            match (line.crews.binary_search(&crew), offer.serves(&line.queue, &line.kind)) {
                (Ok(place), false) => _ = line.crews.remove(place),
                (Err(place), true) => line.crews.insert(place, crew),
                (Ok(_), true) | (Err(_), false) => {}
            }
        }
    }

    /// Removes all free slots until the next refresh.
    pub fn close(&mut self) {
        self.seats.clear();
        self.sure_until = None;
        for crew in &mut self.crews {
            crew.members.clear();
            (crew.free, crew.wanted) = (0, false);
        }
    }

    fn look_at(&mut self, now: Instant, (id, crew): (SessionId, CrewId), sessions: &Sessions) {
        let session = sessions.session(id).filter(|session| session.crew == crew);
        let Some(crew) = self.crews.get_mut(crew.0) else { return };
        let free = session.map_or(0, |session| sessions.free(now, session));
        let member = session.filter(|_| free > 0).map(|session| {
            self.sure_until = self.sure_until.min(Some(session.silent_from()));
            Member { session: id, instance: session.hello.instance, free, taken: false }
        });
        let place = crew.members.binary_search_by_key(&id, |member| member.session);
        crew.free = crew.free + free - place.map_or(0, |place| crew.members[place].free);
        match (place, member) {
            (Ok(place), Some(member)) => crew.members[place] = member,
            (Ok(place), None) => _ = crew.members.remove(place),
            (Err(place), Some(member)) => crew.members.insert(place, member),
            (Err(_), None) => {}
        }
    }
}
