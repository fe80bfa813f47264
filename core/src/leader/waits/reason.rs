//! Finds out why the queued runs of a line do not start.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::LINES_MAX;
use super::holders::Holders;
use crate::id::InstanceId;
use crate::leader::Leader;
use crate::leader::workers::sessions::WorkerSession;
use crate::spec::WorkerRequirements;
use crate::spec::workflows::steps;
use crate::state::view::WaitCode;
use crate::state::{ClassId, LineDetail, LineReason, ReadyRun, State};
use crate::time::{Instant, Now, Timestamp};

/// The classes that are compared with each line, to find runs that go first by their priority.
const RIVALS_MAX: usize = 8;

/// The leader's view of queues and workers at one time, including the starts in flight.
pub(in crate::leader) struct Survey<'a> {
    leader: &'a Leader,
    state: &'a State,
    now: Instant,
    at: Timestamp,
    /// The runs whose start is in flight, by class and by queue.
    starting: BTreeMap<ClassId, usize>,
    starting_in: BTreeMap<&'a str, usize>,
}

/// The workers that can run the runs of a line.
#[derive(Default)]
pub(in crate::leader) struct LineWorkers<'a> {
    /// Some worker that responds serves the line's queue and type, and allows its URL.
    is_served: bool,
    responding: Vec<&'a WorkerSession>,
    /// The names of those that do not respond. If none responds, also of the lost ones.
    pub(in crate::leader) silent: BTreeSet<&'a str>,
    /// The task for which one of them keeps slots that the line could use.
    pub(in crate::leader) reserved_for: Option<&'a str>,
    /// How many more runs they can start.
    pub(in crate::leader) room: usize,
    used: u32,
    slots: u32,
}

/// A line's reason without details, and what is needed to find them.
pub(super) struct Found<'a> {
    pub(super) reason: LineReason,
    class: ClassId,
    queue: &'a str,
    workers: LineWorkers<'a>,
}

/// A class whose first run could start if it had a slot and its queue had room.
pub(super) struct Rival<'a> {
    queue: &'a str,
    kind: &'a str,
    needs: &'a WorkerRequirements,
    priority: u8,
}

impl<'a> Survey<'a> {
    pub(in crate::leader) fn new(leader: &'a Leader, now: Now, state: &'a State) -> Self {
        let (mut starting, mut starting_in) = (BTreeMap::new(), BTreeMap::new());
        for class in leader.dispatcher.starting(state).filter_map(|run| state.ready_class_of(run)) {
            *starting.entry(class).or_default() += 1;
            if let Some((queue, ..)) = state.names_of(class) {
                *starting_in.entry(queue).or_default() += 1;
            }
        }
        Self { leader, state, now: now.mono, at: leader.clock.read(now), starting, starting_in }
    }

    /// The pause or limit that keeps a queue from starting `runs` runs besides those in flight.
    pub(in crate::leader) fn restriction(&self, queue: &str, runs: usize) -> Option<LineReason> {
        let starting = self.starting_in.get(queue).copied().unwrap_or(0);
        let reason = self.state.restriction(queue, starting + runs, self.at)?;
        // The starts in flight use up the rest of a concurrency limit.
        Some(LineReason { used: reason.used.max(reason.limit), ..reason })
    }

    pub(in crate::leader) fn workers(
        &self,
        queue: &'a str,
        kind: &'a str,
        needs: &WorkerRequirements,
    ) -> LineWorkers<'a> {
        let (sessions, mut found) = (self.leader.workers.sessions(), LineWorkers::default());
        for worker in
            sessions.scan().filter(|it| it.accepts_work() && sessions.serves(it, queue, kind))
        {
            let is_silent = worker.unresponsive_at() <= self.now;
            found.is_served |= !is_silent && worker.allows(needs);
            if !worker.meets(needs) {
                continue;
            } else if is_silent {
                found.silent.insert(&worker.hello.name);
                continue;
            }
            let free = sessions.free_slots(self.now, worker);
            let room = (free / needs.slots()) as usize;
            match self.leader.dispatcher.kept_for(worker.hello.instance).filter(|_| room > 0) {
                Some(run) => found.reserved_for = self.state.id_of(run),
                None => found.room += room,
            }
            found.used = found.used.saturating_add(worker.hello.slots - free);
            found.slots = found.slots.saturating_add(worker.hello.slots);
            found.responding.push(worker);
        }
        if found.responding.is_empty() {
            let lost = sessions.lost(queue, kind).filter(|it| it.meets(needs));
            found.silent.extend(lost.map(|it| &*it.hello.name));
        }
        found
    }

    /// Why the ready runs of a class do not start. `None` if it has none, if they are about to
    /// start, or if the reason is uncertain. Call it after a plan, which takes the slots that it
    /// can use.
    pub(super) fn reason(&self, class: ClassId) -> Option<Found<'a>> {
        let (queue, kind, needs) = self.state.names_of(class)?;
        if self.state.ready_count(class) <= self.starting.get(&class).copied().unwrap_or(0) {
            return None;
        }
        let found = |reason, workers| Some(Found { reason, class, queue, workers });
        if let Some(reason) = self.restriction(queue, 1) {
            return found(reason, LineWorkers::default());
        } else if self.state.oldest_ready(class).is_none() {
            return found(LineReason::new(WaitCode::KeyLimit), LineWorkers::default());
        } else if kind == steps::KIND {
            return None;
        }
        // A reason applies to the whole line, so it considers a URL only if all runs share it.
        let mut parts = self.leader.dispatcher.parts(self.state, class, 1);
        let only = parts.next().filter(|_| parts.next().is_none());
        let workers = self.workers(queue, kind, only.as_ref().map_or(needs, |part| &part.needs));
        let reason = match (workers.responding.is_empty(), workers.is_served) {
            (true, false) => LineReason::new(WaitCode::NoWorkerForType),
            (true, true) => LineReason::new(WaitCode::NoWorkerForLabels),
            // A broadcast takes no slot.
            (false, _) if needs.broadcast || workers.room > 0 => return None,
            (false, _) => {
                let (used, limit) = (workers.used, workers.slots);
                LineReason { used, limit, ..LineReason::new(WaitCode::NoFreeSlot) }
            }
        };
        found(reason, workers)
    }

    /// The priority of a class's first run, if that has been queued since `since` and could start.
    fn first_priority(&self, class: ClassId, since: Timestamp) -> Option<u8> {
        let waits = |run: &ReadyRun| run.since <= since && !self.state.is_key_full(run.key);
        self.state.ready(class).next().filter(waits).map(|run| run.priority)
    }

    /// The classes with the highest priorities, highest first.
    pub(super) fn rivals(&self, since: Timestamp) -> Vec<Rival<'a>> {
        let rival = |class| {
            let (queue, kind, needs) = self.state.names_of(class)?;
            Some(Rival { queue, kind, needs, priority: self.first_priority(class, since)? })
        };
        let mut all: Vec<_> =
            self.state.ready_class_ids().take(LINES_MAX).filter_map(rival).collect();
        all.sort_by_key(|it| Reverse(it.priority));
        all.truncate(RIVALS_MAX);
        all.retain(|it| {
            !it.needs.broadcast && !self.workers(it.queue, it.kind, it.needs).responding.is_empty()
        });
        all
    }

    /// A reason with its holders and its [`LineDetail`].
    pub(super) fn detailed(
        &self,
        found: Found<'a>,
        rivals: &[Rival<'a>],
        holders: &mut Holders<'_>,
    ) -> LineReason {
        let Found { mut reason, class, queue, workers } = found;
        let (state, sessions) = (self.state, self.leader.workers.sessions());
        let is_slot = reason.code == WaitCode::NoFreeSlot;
        if is_slot {
            let own = BTreeSet::from_iter(workers.responding.iter().map(|it| it.hello.instance));
            reason.holders = holders.largest(|it| {
                own.contains(&it.instance).then_some(it.more_slots.saturating_add(1))
            });
        } else if reason.code == WaitCode::QueueLimit {
            reason.holders = holders.largest(|open| {
                let is_in_queue = state.class_of(open.target).is_some_and(|it| it.0 == queue);
                (is_in_queue && open.instance != InstanceId::SCHEDULER).then_some(1)
            });
        }
        let competes = |it: &&Rival<'_>| match is_slot {
            true => {
                let can_run = |worker: &&WorkerSession| {
                    sessions.serves(worker, it.queue, it.kind) && worker.meets(it.needs)
                };
                self.restriction(it.queue, 1).is_none() && workers.responding.iter().any(can_run)
            }
            false => it.queue == queue,
        };
        let lowest = state.lowest_priority(class).unwrap_or(0);
        let is_ordered =
            is_slot || [WaitCode::QueueLimit, WaitCode::RateLimit].contains(&reason.code);
        let rival =
            rivals.iter().take_while(|it| is_ordered && it.priority > lowest).find(competes);
        let own = self.first_priority(class, holders.since).filter(|it| is_ordered && *it > lowest);
        let silent = workers.silent.iter().take(LineReason::HOLDERS_MAX);
        let detail = LineDetail {
            silent: silent.map(|name| Box::from(*name)).collect(),
            reserved_for: workers.reserved_for.map(Box::from),
            priority: own.max(rival.map(|it| it.priority)).unwrap_or(0),
        };
        LineReason { detail: Some(detail), ..reason }
    }
}
