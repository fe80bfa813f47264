//! Finds out why the queued runs of a line do not start, and which tasks are in their way.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cell::LazyCell;
use core::cmp::Reverse;

use crate::id::InstanceId;
use crate::leader::Leader;
use crate::leader::workers::sessions::WorkerSession;
use crate::spec::steps;
use crate::state::view::WaitCode;
use crate::state::{ClassId, LineReason, ReadyClass, SlotHolder, State};
use crate::time::Now;

/// The classes that are searched for a run for which workers keep slots free.
const CLASSES_MAX: usize = 100;
/// The open attempts, oldest first, among which the holders of a line are counted.
pub(super) const ATTEMPTS_MAX: usize = 10_000;

impl Leader {
    /// Why the ready runs of a class do not start, without the holders. `None` if it has none, if
    /// they are about to start, or if the reason is uncertain. Call it after a plan, which reserves
    /// the slots that it can use.
    pub fn line_reason(&self, now: Now, class: ClassId, state: &State) -> Option<LineReason> {
        let (queue, kind, needs) = state.names_of(class)?;
        let runs = Some(state.ready_count(class)).filter(|runs| *runs > 0)?;
        let at = self.clock.read(now);
        if let Some(reason) = state.restriction(queue, 1, at) {
            return Some(reason);
        } else if state.oldest_ready(class).is_none() {
            return Some(LineReason::new(WaitCode::KeyLimit));
        }
        let (code, _) = self.wait_reason(queue, kind, needs);
        if code != WaitCode::NoFreeSlot {
            return Some(LineReason::new(code));
        } else if kind == steps::KIND || needs.broadcast {
            // These runs take no slot.
            return None;
        }
        let sessions = self.workers.sessions();
        let large: LazyCell<Vec<ReadyClass<'_>>, _> = LazyCell::new(|| {
            let classes = state.ready_classes().take(CLASSES_MAX);
            classes.filter(|it| it.class != class && it.needs.extra_slots > 0).collect()
        });
        // A worker keeps its free slots for a run that needs more of them.
        let may_be_kept = |worker: &WorkerSession| {
            large
                .iter()
                .any(|it| sessions.serves(worker, it.queue, it.kind) && worker.meets(it.needs))
        };
        let mut reason = LineReason::new(code);
        for worker in sessions.serving(queue, kind).filter(|it| it.meets(needs)) {
            let free = sessions.free_slots(now.mono, worker);
            if free >= needs.slots() {
                // The plan has used up the rest of the queue's capacity, unless the slots are kept.
                let restriction = state.restriction(queue, runs, at);
                if !may_be_kept(worker) {
                    return restriction;
                } else if restriction.is_some() {
                    return None;
                }
            }
            reason.used = reason.used.saturating_add(worker.hello.slots - free);
            reason.limit = reason.limit.saturating_add(worker.hello.slots);
        }
        Some(reason)
    }

    /// The tasks that hold most of the slots, or of the queue's limit, that a class waits for.
    pub fn slot_holders(&self, class: ClassId, code: WaitCode, state: &State) -> Vec<SlotHolder> {
        let names = state.names_of(class).filter(|_| has_holders(code));
        let Some((queue, kind, needs)) = names else { return Vec::new() };
        let workers = self.workers.sessions().serving(queue, kind).filter(|it| it.meets(needs));
        let workers: BTreeSet<InstanceId> = workers.map(|it| it.hello.instance).collect();
        let mut slots: BTreeMap<&str, u32> = BTreeMap::new();
        for open in state.open_attempts().take(ATTEMPTS_MAX) {
            let held = if code == WaitCode::QueueLimit {
                let is_in_queue = state.class_of(open.target).is_some_and(|it| it.0 == queue);
                (is_in_queue && open.instance != InstanceId::SCHEDULER).then_some(1)
            } else {
                workers.contains(&open.instance).then_some(open.more_slots.saturating_add(1))
            };
            if let Some(held) = held
                && let Some(task) = state.id_of(open.target)
            {
                let total = slots.entry(task).or_default();
                *total = total.saturating_add(held);
            }
        }
        let mut slots = Vec::from_iter(slots);
        slots.sort_by_key(|(_, slots)| Reverse(*slots));
        let largest = slots.into_iter().take(LineReason::HOLDERS_MAX);
        largest.map(|(task, slots)| SlotHolder { task: task.into(), slots }).collect()
    }
}

/// Whether a reason is caused by the open attempts of other tasks.
pub(super) fn has_holders(code: WaitCode) -> bool {
    [WaitCode::NoFreeSlot, WaitCode::QueueLimit].contains(&code)
}
