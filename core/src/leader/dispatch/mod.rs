//! Which ready run goes to which free slot: decides, touches nothing.
//!
//! Runs of all classes (queue, type) are taken by priority, then by age, as far as a worker that
//! serves the class has a slot; a class without one never holds up another. Every seventeenth start of
//! a crew goes to whoever has stood longest of those that it serves, so that nobody waits for ever
//! behind what is more urgent. (Counted over all crews, one of those that start in turns might never
//! have its seventeenth; counted by worker, those that live for a few runs would not.)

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

/// Of so many starts of a crew one is by age alone. A prime: where a queue lets one run go at a time, and
/// its runs and others start in turns, every sixteenth start would be one of the others, and find that
/// queue full.
const BY_AGE_EVERY: u32 = 17;
/// Lines of classes that are gone, before all are forgotten.
const LINES_KEPT_MAX: usize = 20_000;

/// A ready run and the worker that gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pairing {
    /// The run.
    pub target: RecordRef,
    /// The number of the attempt.
    pub attempt: u16,
    /// The worker.
    pub instance: InstanceId,
    /// How many of its slots.
    pub slots: u32,
    /// The run's key, and its place in line.
    pub turn: Option<(KeyId, u64)>,
}

/// The free slots as a plan sees them: promised slots are gone from it as the plan goes on. Who serves
/// what, and who has room, stays known from plan to plan.
#[derive(Debug, Default)]
pub struct Floor {
    crews: Vec<Crew>,
    /// How many crews had been formed at the last plan.
    formed: u64,
    lines: Vec<Served>,
    /// The lines by queue and type, for runs that do not exist yet.
    by_name: BTreeMap<Box<str>, BTreeMap<Box<str>, usize>>,
    /// The line that was asked for last: neighbours in a batch are mostly of one class.
    last: usize,
    /// The lines by the number of their class, with what tells it from another one of that number.
    by_class: Vec<(u64, usize)>,
    /// Where each worker with a free slot is in this plan: worked out when a run has needs.
    seats: BTreeMap<InstanceId, Seat>,
    /// By line, a run whose turn by age came at a worker where it did not fit: it goes first from then on.
    owed: BTreeMap<usize, RecordRef>,
    /// Those of whom the last plan took slots.
    taken: Vec<(SessionId, CrewId)>,
    /// Before this moment nobody on the floor has fallen silent; `None`: all must be looked at.
    sure_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct Crew {
    offer: Arc<Offer>,
    /// Those with a free slot, by session.
    members: Vec<Member>,
    free: u32,
    /// Runs that it was given out of a line.
    starts: u32,
    /// Whose turn it is: slots are taken in turns, so that workers fill evenly.
    turn: usize,
    /// Ready runs may still want its slots.
    wanted: bool,
}

#[derive(Debug)]
struct Member {
    session: SessionId,
    instance: InstanceId,
    free: u32,
    /// It stands in `Floor::taken`.
    taken: bool,
}

/// Who serves a class.
#[derive(Debug)]
struct Served {
    queue: Box<str>,
    kind: Box<str>,
    /// Ascending.
    crews: Vec<usize>,
    /// Not all of their members will do.
    choosy: Option<Choosy>,
}

/// A worker on the floor.
#[derive(Clone, Copy, Debug)]
struct Seat {
    crew: usize,
    member: usize,
}

impl Floor {
    /// Whether no slot is free.
    pub fn is_full(&self) -> bool {
        self.crews.iter().all(|crew| crew.free == 0)
    }

    /// Takes a slot that no ready run may want: for a run that does not exist yet (P2.2).
    pub fn take_unwanted(&mut self, queue: &str, kind: &str) -> Option<InstanceId> {
        let line = self.line(queue, kind);
        self.any_seat(line, true).map(|seat| self.take(seat, 1))
    }

    /// Marks the slots that ready runs of state may want.
    pub fn mark_wanted(&mut self, at: Timestamp, state: &State) {
        for line in state.open_lines(at) {
            if let Some(served) = self.line_of(state, &line) {
                self.want_in(served);
            }
        }
    }

    /// Marks the slots that runs of a class may want.
    pub fn want(&mut self, queue: &str, kind: &str) {
        let line = self.line(queue, kind);
        self.want_in(line);
    }

    /// Marks every slot.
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

    /// The line of a class that has a number: no text is looked at but for the first time.
    fn line_of(&mut self, state: &State, line: &Line) -> Option<usize> {
        let number = line.class.0 as usize;
        if let Some(&(born, known)) = self.by_class.get(number)
            && born == line.born
        {
            return Some(known);
        }
        let (queue, kind, needs) = state.names_of(line.class)?;
        // No worker gets these; their steps stand in other lines.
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

    /// A free slot for a run without needs.
    fn any_seat(&self, line: usize, unwanted: bool) -> Option<Seat> {
        let free = self.lines[line].crews.iter().copied().filter(|&crew| {
            let crew = &self.crews[crew];
            crew.free > 0 && !(unwanted && crew.wanted)
        });
        // The crew whose workers have most room. The first of equals.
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

    /// Gives a run that stands in line its slots. Only such starts count: where nobody stands in line,
    /// nobody is passed over.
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

    /// Whoever has stood longest of those that a worker could run, if it is that one's turn. Upholds L12.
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

/// Pairs ready runs with free slots, at most `max`. The second value tells whether every run that
/// could be paired was: then no slot left on the floor is wanted.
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
