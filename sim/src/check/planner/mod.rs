//! A reference planner, which must make the same dispatch decisions as the leader (P2.2, P17.8,
//! L12, L13, L29, L30).
//!
//! The leader plans from indexes that it updates incrementally. This planner has none: in each plan
//! it scans every worker and every ready class. It runs inside the leader's turn, so it reports a
//! difference with a panic. `check/leader` derives what it is told: the free slots, and when the
//! leader pairs runs, withholds all slots or looks for a slot for a new run.

mod order;
mod parts;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::id::{InstanceId, RecordRef};
use dtask_core::leader::dispatch::Pairing;
use dtask_core::leader::dispatch::observer::{DispatchEvent, DispatchObserver};
use dtask_core::leader::workers::sessions::Sessions;
use dtask_core::limits::ENTRY_COMMANDS_MAX;
use dtask_core::spec::WorkerRequirements;
use dtask_core::spec::workflows::steps;
use dtask_core::state::{ClassId, ReadyQueue, State};
use dtask_core::time::Timestamp;

use order::{Candidate, DispatchOrder};
use parts::{Part, Prefixes};
use slots::{ClassWorkers, Seat, Slots};

pub use parts::read_destination;

const BY_AGE_EVERY: u32 = 17;
/// With more due timers than this, all slots are withheld.
const WAKING_MAX: usize = 100;
/// How far a queue may run ahead of its rate.
const AHEAD_MICROS: i64 = 100_000;

/// For some classes, the class's generation and a run that was chosen by age but did not fit.
type Owed = BTreeMap<(ClassId, Part), (Option<u64>, RecordRef)>;

/// Repeats the dispatch decisions of one leadership.
#[derive(Debug, Default)]
pub struct ReferencePlanner {
    at: Timestamp,
    slots: Slots,
    owed: Owed,
    prefixes: Prefixes,
}

impl DispatchObserver for ReferencePlanner {
    fn observe(&mut self, event: DispatchEvent<'_>) {
        match event {
            DispatchEvent::Began { now, at, state, sessions } => {
                self.at = at;
                self.slots.refresh(now, sessions);
                self.prefixes.learn(sessions);
                self.owed.retain(|(class, part), (generation, run)| {
                    state.class_generation(*class) == *generation
                        && state.ready_class_of(*run) == Some(*class)
                        && self.prefixes.part_of(state, *run) == *part
                });
                self.withhold_for_waking(state);
                for (_, queue, kind, needs) in startable(state, at) {
                    if takes_slots(kind, needs) {
                        self.slots.want(queue, kind);
                    }
                }
            }
            DispatchEvent::Paired { state, sessions, pairings, beginning, next_start } => {
                pairings.iter().for_each(|it| parts::s145_worker_allows_url(it, state, sessions));
                let expected = self.pair(state, sessions);
                assert_eq!(pairings, expected, "the reference planner starts other runs");
                if expected.len() < ENTRY_COMMANDS_MAX {
                    self.slots.release_wanted();
                }
                let expected = self.beginning(state, sessions);
                let found = BTreeSet::from_iter(beginning.iter().copied());
                assert_eq!(found, expected, "the reference planner begins other classes");
                let expected = self.next_start(state);
                assert_eq!(next_start, expected, "the reference planner wakes at another time");
            }
            // The reference derives this from the ready runs that no pairing has considered.
            DispatchEvent::WithheldForReady { .. } => {}
            DispatchEvent::WithheldAll => self.slots.withhold_all(),
            DispatchEvent::Reserved { queue, kind, instance } => {
                let may_start = !self.prefixes.splits(kind);
                let expected = may_start.then(|| self.slots.take_unwanted(queue, kind)).flatten();
                assert_eq!(instance, expected, "the reference planner reserves another worker");
            }
        }
    }
}

impl ReferencePlanner {
    /// The large run for which the latest pairing kept the free slots of a worker.
    pub fn kept_for(&self, worker: InstanceId) -> Option<RecordRef> {
        self.slots.kept.get(&worker).copied()
    }

    fn withhold_for_waking(&mut self, state: &State) {
        for (seen, class) in state.waking(self.at).enumerate() {
            if seen == WAKING_MAX {
                return self.slots.withhold_all();
            }
            if let Some((queue, kind)) = class {
                self.slots.withhold(queue, kind);
            }
        }
    }

    fn pair(&mut self, state: &State, sessions: &Sessions) -> Vec<Pairing> {
        let mut pairings = Vec::new();
        self.slots.kept.clear();
        if self.slots.is_full() {
            return pairings;
        }
        let (mut classes, mut listed) = (Vec::new(), Vec::new());
        for (ready, queue, kind, needs) in
            startable(state, self.at).filter(|it| takes_slots(it.2, it.3))
        {
            for (part, runs) in self.prefixes.parts(state, ready.class, kind) {
                if let Some(class) =
                    self.slots.workers_of(ready, part, (queue, kind, needs), sessions)
                {
                    classes.push(class);
                    listed.push(runs);
                }
            }
        }
        let lines = classes.iter().zip(listed).map(|(it, runs)| (it.ready, it.part.clone(), runs));
        let mut order = DispatchOrder::of(state, &self.prefixes, lines);
        let mut owed = Vec::from_iter(self.owed.iter().map(|(key, (_, run))| (key, run)));
        owed.sort_unstable_by_key(|(key, run)| (key.0, **run));
        for (key, run) in owed {
            let oldest = order.oldest(|line| classes[line].key() == *key);
            if let Some(next) = oldest.filter(|it| it.run.target == *run)
                && let Some(seat) = self.slots.choose(&classes[next.served], &next.run, self.at)
            {
                order.take(&next);
                pairings.push(self.slots.start(seat, &classes[next.served], &next.run));
            }
        }
        while pairings.len() < ENTRY_COMMANDS_MAX
            && let Some(first) = order.first()
        {
            let seat = self.slots.choose(&classes[first.served], &first.run, self.at);
            let Some(seat) = seat else { continue };
            let (slots, is_large) = (&mut self.slots, classes[first.served].is_large());
            let mut next = earlier_turn(slots, seat, &classes, &mut order, first).unwrap_or(first);
            loop {
                match by_age(slots, &mut self.owed, seat, &classes, &mut order, state) {
                    Some(oldest) => next = oldest,
                    None => slots.count_turn(seat, next.run.priority, classes[next.served].turn),
                }
                order.take(&next);
                pairings.push(slots.start(seat, &classes[next.served], &next.run));
                // All queues that come before a large run have their turns at once.
                let continues = is_large
                    && next.run.target != first.run.target
                    && pairings.len() < ENTRY_COMMANDS_MAX;
                let earlier =
                    continues.then(|| earlier_turn(slots, seat, &classes, &mut order, first));
                let Some(earlier) = earlier.flatten() else { break };
                next = earlier;
            }
            order.advance(&first, &next);
        }
        pairings
    }

    /// The classes of workflows, and of broadcasts for which a worker is connected.
    fn beginning(&self, state: &State, sessions: &Sessions) -> BTreeSet<ClassId> {
        let begins = |queue, kind: &str, needs: &WorkerRequirements| match needs.broadcast {
            true => {
                sessions.iter().any(|(_, it)| sessions.serves(it, queue, kind) && it.meets(needs))
            }
            false => kind == steps::KIND,
        };
        let classes = startable(state, self.at);
        classes.filter(|it| begins(it.1, it.2, it.3)).map(|(ready, ..)| ready.class).collect()
    }

    fn next_start(&self, state: &State) -> Option<Timestamp> {
        let opens = state.ready_class_ids().filter_map(|class| {
            let opens = state.closed_until(state.queue_of_class(class)?, self.at)?;
            state.startable(class, opens).map(|_| opens.plus_micros(AHEAD_MICROS))
        });
        opens.min()
    }
}

/// The oldest run that this worker can take, if its group's next start is chosen by age.
fn by_age(
    slots: &Slots,
    owed: &mut Owed,
    seat: Seat,
    classes: &[ClassWorkers<'_>],
    order: &mut DispatchOrder<'_>,
    state: &State,
) -> Option<Candidate> {
    if !slots.starts(seat).wrapping_add(1).is_multiple_of(BY_AGE_EVERY) {
        return None;
    }
    let oldest = order.oldest(|line| {
        let class = &classes[line];
        class.is_served_by_group_of(seat)
            && class.has_eligible_worker()
            && !owed.contains_key(&class.key())
    })?;
    let class = &classes[oldest.served];
    if slots.fits(seat, class) {
        return Some(oldest);
    }
    owed.insert(class.key(), (state.class_generation(class.ready.class), oldest.run.target));
    order.oldest(|line| slots.fits(seat, &classes[line]))
}

/// The run that this worker starts before `first`: at the same priority, the oldest of the first
/// queue between the one that the worker served last and that of `first`.
fn earlier_turn(
    slots: &Slots,
    seat: Seat,
    classes: &[ClassWorkers<'_>],
    order: &mut DispatchOrder<'_>,
    first: Candidate,
) -> Option<Candidate> {
    let last = slots.last_turn(seat, first.run.priority)?;
    let distance = |line: usize| classes[line].turn.after(last);
    let heads = order.firsts(|line| {
        distance(line) < distance(first.served) && slots.suits(seat, &classes[line])
    });
    let equal = heads.into_iter().filter(|it| it.run.priority == first.run.priority);
    equal.min_by_key(|it| (distance(it.served), it.run.sequence))
}

/// The classes with ready runs that may start at `at`, each with its queue, type and requirements.
fn startable(
    state: &State,
    at: Timestamp,
) -> impl Iterator<Item = (ReadyQueue, &str, &str, &WorkerRequirements)> {
    state.ready_class_ids().filter_map(move |class| {
        let (queue, kind, needs) = state.names_of(class)?;
        Some((state.startable(class, at)?, queue, kind, needs))
    })
}

fn takes_slots(kind: &str, needs: &WorkerRequirements) -> bool {
    kind != steps::KIND && !needs.broadcast
}
