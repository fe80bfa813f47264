//! Decides which ready run gets which free worker slot. It does not change the replicated state.
//!
//! Runs of all classes (a queue, a type and any worker requirements) are taken by priority and then
//! by age. A class without a free slot never blocks another. To prevent starvation, every 17th
//! start of a worker group goes to the oldest run that the group serves. A global count might never
//! reach some groups, and a count per worker would miss short-lived workers.

mod begin;
pub(super) mod dispatcher;
mod needs;
pub mod order;
mod renew;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use self::needs::Choosy;
use super::workers::crews::{CrewId, Offer};
use super::workers::sessions::Sessions;
use crate::id::{InstanceId, RecordRef, SessionId};
use crate::spec::{Needs, steps};
use crate::state::{KeyId, Line, State};
use crate::time::{Instant, Timestamp};
use order::{Next, Order};

/// One in this many starts of a group is chosen by age alone. It is prime because a queue with a
/// limit of 1 can alternate with others, and every 16th start would then find that queue full.
const BY_AGE_EVERY: u32 = 17;
/// The cache of classes is cleared once it holds this many stale entries.
const LINES_KEPT_MAX: usize = 20_000;

/// The assignment of a ready run to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pairing {
    pub target: RecordRef,
    pub attempt: u16,
    pub instance: InstanceId,
    pub slots: u32,
    /// The run's concurrency key and its sequence number in the ready queue.
    pub turn: Option<(KeyId, u64)>,
}

/// The free worker slots during a plan, from which each assignment is subtracted. It also caches,
/// from plan to plan, which worker groups serve each class.
#[derive(Debug, Default)]
pub struct Floor {
    crews: Vec<Crew>,
    /// The number of worker groups ever formed, as of the last refresh.
    formed: u64,
    lines: Vec<Served>,
    /// Indexes into `classes` by queue and type, for runs that do not exist yet.
    by_name: BTreeMap<Box<str>, BTreeMap<Box<str>, usize>>,
    /// The latest lookup by name. Neighbouring tasks of a batch usually share a class.
    last: usize,
    /// Indexes into `classes` by class id, each with the class's `born` to detect a reused id.
    by_class: Vec<(u64, usize)>,
    /// The position of each worker that has a free slot. Built only when a run has requirements.
    seats: BTreeMap<InstanceId, Seat>,
    /// For each class, a run that was chosen by age but did not fit the worker. It goes first from
    /// then on.
    owed: BTreeMap<usize, RecordRef>,
    /// The workers whose slots the last plan took. The next refresh recounts them.
    taken: Vec<(SessionId, CrewId)>,
    /// No worker in the pool can become unresponsive before this time. `None` forces a full
    /// refresh.
    sure_until: Option<Instant>,
}

/// The free slots of one worker group.
#[derive(Debug, Default)]
struct Crew {
    offer: Arc<Offer>,
    /// The group's workers that have a free slot, sorted by session id.
    members: Vec<Member>,
    free: u32,
    starts: u32,
    /// The round-robin position in `members`, which spreads runs evenly.
    turn: usize,
    /// Ready runs may still need these slots, so new runs do not get them.
    wanted: bool,
}

/// The free slots of one worker.
#[derive(Debug)]
struct Member {
    session: SessionId,
    instance: InstanceId,
    free: u32,
    /// The worker is listed in `SlotPool::taken`.
    taken: bool,
}

/// The worker groups that serve one class.
#[derive(Debug)]
struct Served {
    queue: Box<str>,
    kind: Box<str>,
    /// Group indexes in ascending order.
    crews: Vec<usize>,
    /// Set if the class has requirements that only some workers of these groups meet.
    choosy: Option<Choosy>,
}

/// The position of a worker in the pool.
#[derive(Clone, Copy, Debug)]
struct Seat {
    crew: usize,
    member: usize,
}

impl Floor {
    pub fn is_full(&self) -> bool {
        self.crews.iter().all(|crew| crew.free == 0)
    }

    /// Takes a slot that no ready run may need, for a run that does not exist yet (P2.2).
    pub fn take_unwanted(&mut self, queue: &str, kind: &str) -> Option<InstanceId> {
        let line = self.line(queue, kind);
        self.any_seat(line, true).map(|seat| self.take(seat, 1))
    }

    /// Marks the slots that the state's ready runs may need.
    pub fn mark_wanted(&mut self, at: Timestamp, state: &State) {
        for line in state.open_lines(at) {
            if let Some(served) = self.line_of(state, &line) {
                self.want_in(served);
            }
        }
    }

    pub fn want(&mut self, queue: &str, kind: &str) {
        let line = self.line(queue, kind);
        self.want_in(line);
    }

    pub fn want_all(&mut self) {
        for crew in &mut self.crews {
            crew.wanted = true;
        }
    }

    fn want_in(&mut self, line: usize) {
        for &crew in &self.lines[line].crews {
            self.crews[crew].wanted = true;
        }
    }

    /// The index of a ready queue's class. Names are compared only on the first lookup.
    fn line_of(&mut self, state: &State, line: &Line) -> Option<usize> {
        let number = line.class.0 as usize;
        if let Some(&(born, known)) = self.by_class.get(number)
            && born == line.born
        {
            return Some(known);
        }
        let (queue, kind, needs) = state.names_of(line.class)?;
        // Workers never get these runs. Their steps have classes of their own.
        if kind == steps::KIND || needs.broadcast {
            return None;
        }
        let mut served = self.line(queue, kind);
        if *needs != Needs::default() {
            let (crews, choosy) = (self.lines[served].crews.clone(), Some(Choosy::new(needs)));
            served = self.lines.len();
            self.lines.push(Served { queue: queue.into(), kind: kind.into(), crews, choosy });
        }
        if self.by_class.len() <= number {
            self.by_class.resize(number + 1, (0, 0));
        }
        self.by_class[number] = (line.born, served);
        Some(served)
    }

    fn line(&mut self, queue: &str, kind: &str) -> usize {
        let is = |line: &Served| *line.queue == *queue && *line.kind == *kind;
        if self.lines.get(self.last).is_some_and(is) {
            return self.last;
        }
        let known = self.by_name.get(queue).and_then(|kinds| kinds.get(kind));
        self.last = match known {
            Some(known) => *known,
            None => {
                let crews = self.crews.iter().enumerate();
                let crews = crews.filter(|(_, crew)| crew.offer.serves(queue, kind));
                let crews = crews.map(|(number, _)| number).collect();
                let line = self.lines.len();
                self.lines.push(Served {
                    queue: queue.into(),
                    kind: kind.into(),
                    crews,
                    choosy: None,
                });
                self.by_name.entry(queue.into()).or_default().insert(kind.into(), line);
                line
            }
        };
        self.last
    }

    fn has_room(&self, line: usize) -> bool {
        self.lines[line].crews.iter().any(|&crew| self.crews[crew].free > 0)
    }

    /// A worker with a free slot for a run without requirements.
    fn any_seat(&self, line: usize, unwanted: bool) -> Option<Seat> {
        let free = self.lines[line].crews.iter().copied().filter(|&crew| {
            let crew = &self.crews[crew];
            crew.free > 0 && !(unwanted && crew.wanted)
        });
        // Prefer the group with the most free slots per worker, and the first on a tie.
        let number = free.reduce(|a, b| {
            let (one, other) = (&self.crews[a], &self.crews[b]);
            let more = u64::from(other.free) * one.members.len() as u64
                > u64::from(one.free) * other.members.len() as u64;
            if more { b } else { a }
        })?;
        let crew = &self.crews[number];
        let len = crew.members.len();
        let mut places = (0..len).map(|step| (crew.turn + step) % len);
        let member = places.find(|&place| crew.members[place].free > 0)?;
        Some(Seat { crew: number, member })
    }

    fn member(&self, seat: Seat) -> &Member {
        &self.crews[seat.crew].members[seat.member]
    }

    fn take(&mut self, seat: Seat, slots: u32) -> InstanceId {
        let crew = &mut self.crews[seat.crew];
        (crew.turn, crew.free) = (seat.member + 1, crew.free - slots);
        let member = &mut crew.members[seat.member];
        member.free -= slots;
        if !core::mem::replace(&mut member.taken, true) {
            self.taken.push((member.session, CrewId(seat.crew)));
        }
        member.instance
    }

    /// Assigns slots to a ready run. Only such starts count towards [`BY_AGE_EVERY`], because a run
    /// that never queued has overtaken no other.
    fn start(&mut self, seat: Seat, next: &Next) -> Pairing {
        let starts = &mut self.crews[seat.crew].starts;
        *starts = starts.wrapping_add(1);
        let slots = self.slots(next.served);
        Pairing {
            target: next.run.target,
            attempt: next.run.attempt,
            instance: self.take(seat, slots),
            slots,
            turn: next.run.key.map(|key| (key, next.run.sequence)),
        }
    }

    /// The oldest run that this worker can take, if its group's next start is chosen by age.
    /// Upholds L12.
    fn by_age(&mut self, seat: Seat, order: &mut Order<'_>) -> Option<Next> {
        if !self.crews[seat.crew].starts.wrapping_add(1).is_multiple_of(BY_AGE_EVERY) {
            return None;
        }
        let oldest = order.oldest(|line| {
            self.lines[line].crews.contains(&seat.crew)
                && self.has_anybody(line)
                && !self.owed.contains_key(&line)
        })?;
        if self.fits(seat, oldest.served) {
            return Some(oldest);
        }
        self.owed.insert(oldest.served, oldest.run.target);
        order.oldest(|line| self.lines[line].crews.contains(&seat.crew) && self.fits(seat, line))
    }
}

/// Pairs at most `max` ready runs with free slots. The flag tells whether every possible pairing
/// was made, in which case no ready run needs the remaining slots.
pub fn pair(
    at: Timestamp,
    state: &State,
    (floor, sessions): (&mut Floor, &Sessions),
    max: usize,
) -> (Vec<Pairing>, bool) {
    let mut pairings = Vec::new();
    if floor.is_full() {
        return (pairings, true);
    }
    let mut order = Order::of(state, at, |line| {
        let line = floor.line_of(state, line).filter(|line| floor.has_room(*line))?;
        floor.know_workers(line, sessions);
        Some(line)
    });
    floor.owed.retain(|_, run| state.is_ready(*run));
    for (line, run) in floor.owed.clone() {
        if let Some(next) = order.oldest(|other| other == line).filter(|it| it.run.target == run)
            && let Some(seat) = floor.seat(&next, at)
        {
            order.take(&next);
            pairings.push(floor.start(seat, &next));
        }
    }
    while let Some(first) = order.first() {
        if pairings.len() >= max {
            return (pairings, false);
        }
        let Some(seat) = floor.seat(&first, at) else { continue };
        let next = floor.by_age(seat, &mut order).unwrap_or(first);
        order.take(&next);
        order.go_on(&first, &next);
        pairings.push(floor.start(seat, &next));
    }
    (pairings, true)
}
