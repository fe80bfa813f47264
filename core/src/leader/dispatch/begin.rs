//! Starts workflows and broadcasts, which take no slot themselves (P18.2). For a broadcast, the
//! leader also chooses the workers (P18.7).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::LazyCell;

use super::{Pairing, Planner};
use crate::leader::draft::Drafts;
use crate::leader::memory::{Growth, MemoryBudget};
use crate::leader::origin::Origin;
use crate::leader::workers::Workers;
use crate::limits;
use crate::spec::WorkerRequirements;
use crate::state::{ClassId, Command, ReadyRun, State};
use crate::time::{Instant, Timestamp};

/// What the planner has decided in this plan.
#[derive(Clone, Copy)]
pub(super) struct Starts<'a> {
    pub(super) planner: &'a Planner,
    /// The classes that may begin.
    pub(super) classes: &'a [ClassId],
    pub(super) opens: &'a [Pairing],
    pub(super) memory: MemoryBudget,
}

/// Begins the oldest ready runs of the classes, up to about 1,000 steps per entry (P1.5).
pub(super) fn plan(
    now: Instant,
    at: Timestamp,
    state: &State,
    starts: Starts<'_>,
    workers: &Workers,
    drafts: &mut Drafts,
) {
    let Starts { planner, classes, opens, memory } = starts;
    // While due alarms are pending, workflows that have already begun go first.
    if classes.is_empty() || state.is_plain() || state.has_overdue_alarms() {
        return;
    }
    let sessions = workers.sessions();
    let reconnected = LazyCell::new(|| workers.registry().have_workers_reconnected(now, sessions));
    // `Begin` commands precede `opens` in the entry, so they must not take a concurrency key from
    // an older run.
    let keyed_opens: BTreeSet<_> = opens.iter().filter_map(|open| open.key_position).collect();
    let free = |run: &ReadyRun| {
        let is_first = |key| keyed_opens.range((key, 0)..(key, run.sequence)).next().is_none();
        !state.is_key_full(run.key) && run.key.is_none_or(is_first)
    };
    let (mut worker_sets, mut runs) = (Vec::<Vec<Box<str>>>::new(), Vec::new());
    for &class in classes {
        let Some((queue, kind, needs)) = state.names_of(class) else { continue };
        let names = |needs: &WorkerRequirements| -> Vec<Box<str>> {
            let able = sessions.serving(queue, kind).filter(|it| it.meets(needs));
            let names = BTreeSet::from_iter(able.map(|session| &session.hello.name));
            names.into_iter().take(limits::STEPS_MAX).cloned().collect()
        };
        let all = if needs.broadcast && *reconnected { names(needs) } else { Vec::new() };
        if needs.broadcast && all.is_empty() {
            continue;
        }
        let shared = worker_sets.len();
        worker_sets.push(all);
        for run in state.ready(class).filter(free).take(limits::ENTRY_COMMANDS_MAX) {
            // A broadcast of a request goes only to the workers that may send it.
            let destination = planner.destinations.destination_of(state, run.target);
            match destination.map(|it| names(&needs.with_destination(&it))) {
                None => runs.push((run, shared)),
                Some(own) if own.is_empty() => {}
                Some(own) => {
                    runs.push((run, worker_sets.len()));
                    worker_sets.push(own);
                }
            }
        }
    }
    runs.sort_unstable_by_key(|(run, _)| run.sequence);
    let (mut begun, mut bytes) = (0, 0);
    for (ReadyRun { target, .. }, set) in runs {
        if !memory.admits(Growth::TasksOf(target), bytes, state) {
            continue;
        }
        let workers: Vec<&str> = worker_sets[set].iter().map(|name| &**name).collect();
        let steps = workers.len() + state.steps_len(target);
        begun += 1 + steps;
        // A step is a task and a dependency. Each step of a broadcast copies the whole payload.
        bytes += 2 * steps as u64 * limits::RECORD_COST
            + (state.payload(target).len() * workers.len().max(1)) as u64;
        drafts.push(at, &Command::Begin { target, workers }, Origin::Begin);
        if begun >= limits::STEPS_MAX {
            return;
        }
    }
}
