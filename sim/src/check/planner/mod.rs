//! A reference planner, which must make the same dispatch decisions as the leader (P2.2, P17.8,
//! L12, L13).
//!
//! The leader plans from indexes that it updates incrementally. This planner has none: in each plan
//! it scans every worker and every ready class. It runs inside the leader's turn, so it reports a
//! difference with a panic. `check/leader` derives what it is told: the free slots, and when the
//! leader pairs runs, withholds all slots or looks for a slot for a new run.

mod order;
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
use slots::{ClassWorkers, Seat, Slots};

const BY_AGE_EVERY: u32 = 17;
/// With more due timers than this, all slots are withheld.
const WAKING_MAX: usize = 100;
/// How far a queue may run ahead of its rate.
const AHEAD_MICROS: i64 = 100_000;

/// Repeats the dispatch decisions of one leadership.
#[derive(Debug, Default)]
pub struct ReferencePlanner {
    at: Timestamp,
    slots: Slots,
    /// For some classes, the class's generation and a run that was chosen by age but did not fit.
    owed: BTreeMap<ClassId, (Option<u64>, RecordRef)>,
}

impl DispatchObserver for ReferencePlanner {
    fn observe(&mut self, event: DispatchEvent<'_>) {
        match event {
            DispatchEvent::Began { now, at, state, sessions } => {
                self.at = at;
                self.slots.refresh(now, sessions);
                self.owed.retain(|class, (generation, run)| {
                    state.class_generation(*class) == *generation
                        && state.ready_class_of(*run) == Some(*class)
                });
                self.withhold_for_waking(state);
                for (_, queue, kind, needs) in startable(state, at) {
                    if takes_slots(kind, needs) {
                        self.slots.want(queue, kind);
                    }
                }
            }
            DispatchEvent::Paired { state, sessions, pairings, beginning, next_start } => {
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
                let expected = self.slots.take_unwanted(queue, kind);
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
        let classes: Vec<ClassWorkers<'_>> = startable(state, self.at)
            .filter(|(_, _, kind, needs)| takes_slots(kind, needs))
            .filter_map(|(ready, queue, kind, needs)| {
                self.slots.workers_of(ready, (queue, kind, needs), sessions)
            })
            .collect();
        let mut order = DispatchOrder::of(state, classes.iter().map(|class| class.ready));
        for (class, (_, run)) in &self.owed {
            let oldest = order.oldest(|line| classes[line].ready.class == *class);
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
            let next = self.by_age(seat, &classes, &mut order, state).unwrap_or(first);
            order.take(&next);
            order.advance(&first, &next);
            pairings.push(self.slots.start(seat, &classes[next.served], &next.run));
        }
        pairings
    }

    /// The oldest run that this worker can take, if its group's next start is chosen by age.
    fn by_age(
        &mut self,
        seat: Seat,
        classes: &[ClassWorkers<'_>],
        order: &mut DispatchOrder<'_>,
        state: &State,
    ) -> Option<Candidate> {
        if !self.slots.starts(seat).wrapping_add(1).is_multiple_of(BY_AGE_EVERY) {
            return None;
        }
        let oldest = order.oldest(|line| {
            let class = &classes[line];
            class.is_served_by_group_of(seat)
                && class.has_eligible_worker()
                && !self.owed.contains_key(&class.ready.class)
        })?;
        if self.slots.fits(seat, &classes[oldest.served]) {
            return Some(oldest);
        }
        let class = classes[oldest.served].ready.class;
        self.owed.insert(class, (state.class_generation(class), oldest.run.target));
        order.oldest(|line| self.slots.fits(seat, &classes[line]))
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
