//! Turns dispatch decisions into commands, and reserves each slot that a command is given until
//! that command is applied or lost (P2.3).

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::observer::{DispatchEvent, DispatchObserver};
use super::{Pairing, Planner, begin};
use crate::id::{InstanceId, RecordRef};
use crate::leader::draft::Drafts;
use crate::leader::memory::MemoryBudget;
use crate::leader::origin::Origin;
use crate::leader::workers::Workers;
use crate::leader::workers::sessions::Sessions;
use crate::limits;
use crate::spec::destination::DestinationReader;
use crate::spec::{Profile, WorkerRequirements};
use crate::state::{ClassId, Command, Open, ReadyRun, State};
use crate::time::{Instant, Timestamp};

/// The most `Open` commands in one plan: one full entry, which keeps a turn short (P1.3).
const OPENS_MAX: usize = limits::ENTRY_COMMANDS_MAX;
/// Up to this many due timers are examined one by one. With more, all free slots are kept for them.
const WAKING_MAX: usize = 100;

/// Assigns free worker slots: first to ready runs, then to runs that the plan creates (P2.2).
#[derive(Debug, Default)]
pub(in crate::leader) struct Dispatcher {
    planner: Planner,
    next_start: Option<Timestamp>,
    /// The starts of the latest plan.
    paired: Vec<Pairing>,
    pub(super) observer: Option<Box<dyn DispatchObserver>>,
}

/// The ready `http` runs of a class that the same workers may send.
pub(in crate::leader) struct Part {
    /// The requirements of the first run, which the same workers meet as those of the others.
    pub(in crate::leader) needs: WorkerRequirements,
    pub(in crate::leader) len: usize,
    /// The oldest runs whose keys allow a start.
    pub(in crate::leader) oldest: Vec<ReadyRun>,
}

impl Dispatcher {
    pub(in crate::leader) fn new(read: DestinationReader) -> Self {
        Self { planner: Planner::new(read), ..Self::default() }
    }

    pub(in crate::leader) fn begin_plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        sessions: &mut Sessions,
    ) {
        self.planner.refresh(now, at, state, sessions);
        self.withhold_for_waking(at, state);
        self.report(DispatchEvent::Began { now, at, state, sessions });
        if self.planner.is_building() {
            self.report(DispatchEvent::WithheldAll);
        }
    }

    /// Starts ready runs on free slots, and begins workflows and broadcasts.
    pub(in crate::leader) fn plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        memory: MemoryBudget,
        workers: &mut Workers,
        drafts: &mut Drafts,
    ) {
        if self.planner.is_building() {
            self.next_start = Some(at);
            self.paired.clear();
            self.planner.kept.clear();
            return;
        }
        let sessions = workers.sessions();
        let pairings = self.planner.pair(at, state, sessions, OPENS_MAX);
        let beginning = self.planner.beginning(state, sessions);
        let starts =
            begin::Starts { planner: &self.planner, classes: &beginning, opens: &pairings, memory };
        begin::plan(now, at, state, starts, workers, drafts);
        self.next_start = state.next_start(at);
        self.report(DispatchEvent::Paired {
            state,
            sessions,
            pairings: &pairings,
            beginning: &beginning,
            next_start: self.next_start,
        });
        if pairings.len() >= OPENS_MAX {
            self.withhold_for_ready(at, state);
        }
        let sessions = workers.sessions_mut();
        for Pairing { target, attempt, instance, slots, .. } in pairings.iter().copied() {
            sessions.reserve(instance, slots);
            let command = Command::Open(Open { target, attempt, instance });
            drafts.push(at, &command, Origin::Open { instance, slots });
        }
        self.paired = pairings;
    }

    /// The runs that the latest plan has started, if `state` does not show that yet.
    pub(in crate::leader) fn starting(&self, state: &State) -> impl Iterator<Item = RecordRef> {
        self.paired.iter().map(|it| it.target).filter(|run| state.is_ready(*run))
    }

    /// A run's requirements, including the destination of an `http` run.
    pub(in crate::leader) fn needs_of(
        &self,
        state: &State,
        run: RecordRef,
    ) -> Option<WorkerRequirements> {
        let needs = &state.profile_of(run)?.conditions().needs;
        let destination = self.planner.destinations.destination_of(state, run);
        Some(destination.map_or_else(|| needs.clone(), |it| needs.with_destination(&it)))
    }

    /// The parts of a class as of the latest plan, each with at most `listed` runs. A class that is
    /// not split by destination has none.
    pub(in crate::leader) fn parts(
        &self,
        state: &State,
        class: ClassId,
        listed: usize,
    ) -> impl Iterator<Item = Part> {
        let destinations = &self.planner.destinations;
        destinations.parts_of(class).filter_map(move |(lane, len)| {
            let mut cursor = destinations.cursor(state, lane)?;
            let runs = core::iter::from_fn(|| {
                state.oldest_of(&cursor.heads).inspect(|run| cursor.advance(state, run))
            });
            let runs = runs.take(len).filter(|run| !state.is_key_full(run.key));
            let oldest = Vec::from_iter(runs.take(listed));
            Some(Part { needs: self.needs_of(state, oldest.first()?.target)?, len, oldest })
        })
    }

    /// The large run for which the latest plan kept the free slots of a worker (P17.8).
    pub(in crate::leader) fn kept_for(&self, worker: InstanceId) -> Option<RecordRef> {
        self.planner.kept.iter().find(|(instance, _)| *instance == worker).map(|(_, run)| *run)
    }

    /// Reserves a slot that no ready run can use, for a run that the next command creates. The
    /// command's origin must name the worker, so that the slot is released again.
    pub(in crate::leader) fn reserve(
        &mut self,
        profile: &Profile,
        sessions: &mut Sessions,
    ) -> Option<InstanceId> {
        let (queue, kind) = (&*profile.queue, &*profile.kind);
        let instance = self.planner.take_unwanted(queue, kind);
        self.report(DispatchEvent::Reserved { queue, kind, instance });
        instance.inspect(|instance| sessions.reserve(*instance, 1))
    }

    /// Keeps the slots that ready runs could use from the new runs of this plan.
    pub(in crate::leader) fn withhold_for_ready(&mut self, at: Timestamp, state: &State) {
        self.planner.withhold_for_ready(state);
        self.report(DispatchEvent::WithheldForReady { at, state });
    }

    /// Keeps all slots from the new runs of this plan.
    pub(in crate::leader) fn withhold_all(&mut self) {
        self.planner.withhold_all();
        self.report(DispatchEvent::WithheldAll);
    }

    /// When a rate limit next lets a ready run start, as of the latest plan. While the index is
    /// being built, it is the time of that plan, so that the next one follows immediately.
    pub(in crate::leader) const fn next_start(&self) -> Option<Timestamp> {
        self.next_start
    }

    /// When another worker is kept clear for a large run, which may free slots for other runs. A
    /// node needs no deadline for this, because it plans at every Raft tick.
    pub(in crate::leader) const fn next_clearing(&self) -> Option<Timestamp> {
        self.planner.next_clearing
    }

    /// Keeps slots for the runs whose timers are due. The turn's first entry makes these runs ready
    /// before it applies any command. Otherwise a new task could take the last free slot just
    /// before an urgent run wakes, and the urgent run would wait for the whole task.
    ///
    /// Only workers that can serve the waking runs are affected, so other submits still start
    /// within one commit. Each due timer is examined in every turn until it is applied.
    fn withhold_for_waking(&mut self, at: Timestamp, state: &State) {
        if state.next_wake().is_none_or(|due| due > at) || self.planner.is_full() {
            return;
        }
        for (seen, class) in state.waking(at).enumerate() {
            if seen == WAKING_MAX {
                return self.planner.withhold_all();
            }
            if let Some((queue, kind)) = class {
                self.planner.withhold(queue, kind);
            }
        }
    }

    fn report(&mut self, event: DispatchEvent<'_>) {
        if let Some(observer) = &mut self.observer {
            observer.observe(event);
        }
    }
}
