//! Turns dispatch decisions into commands, and reserves each slot that a command is given until
//! that command is applied or lost (P2.3).

use super::begin::WorkflowStarter;
use super::{Pairing, SlotPool, pair};
use crate::id::InstanceId;
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::leader::workers::Workers;
use crate::leader::workers::sessions::Sessions;
use crate::limits;
use crate::spec::Profile;
use crate::state::{Command, Open, State};
use crate::time::{Instant, Timestamp};

/// The most `Open` commands in one plan: one full entry, which keeps a turn short (P1.3).
const OPENS_MAX: usize = limits::ENTRY_COMMANDS_MAX;
/// Up to this many due timers are examined one by one. With more, all free slots are kept for them.
const WAKING_MAX: usize = 100;

/// Assigns free worker slots: first to ready runs, then to runs that the plan creates (P2.2).
#[derive(Debug, Default)]
pub(in crate::leader) struct Dispatcher {
    pool: SlotPool,
    starter: WorkflowStarter,
    next_start: Option<Timestamp>,
}

impl Dispatcher {
    pub(in crate::leader) fn begin_plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        sessions: &mut Sessions,
    ) {
        self.pool.evict_stale(state.classes_len());
        self.pool.refresh(now, sessions);
        Self::mark_waking(at, state, &mut self.pool);
    }

    /// Starts ready runs on free slots, and begins workflows and broadcasts.
    pub(in crate::leader) fn plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        workers: &mut Workers,
        drafts: &mut Drafts,
    ) {
        let (pairings, complete) = pair(at, state, (&mut self.pool, workers.sessions()), OPENS_MAX);
        self.starter.plan(now, at, state, &pairings, workers, drafts);
        self.next_start = state.next_start(at);
        let sessions = workers.sessions_mut();
        for Pairing { target, attempt, instance, slots, .. } in pairings {
            sessions.started(instance);
            sessions.reserve(instance, slots);
            let command = Command::Open(Open { target, attempt, instance });
            drafts.push(at, &command, Origin::Open { instance, slots });
        }
        if !complete {
            self.withhold_for_ready(at, state);
        }
    }

    /// Reserves a slot that no ready run can use, for a run that the next command creates. The
    /// command's origin must name the worker, so that the slot is released again.
    pub(in crate::leader) fn reserve(
        &mut self,
        profile: &Profile,
        sessions: &mut Sessions,
    ) -> Option<InstanceId> {
        let instance = self.pool.take_unwanted(&profile.queue, &profile.kind)?;
        sessions.reserve(instance, 1);
        Some(instance)
    }

    /// Keeps the slots that ready runs could use from the new runs of this plan.
    pub(in crate::leader) fn withhold_for_ready(&mut self, at: Timestamp, state: &State) {
        self.pool.mark_wanted(at, state);
    }

    /// Keeps all slots from the new runs of this plan.
    pub(in crate::leader) fn withhold_all(&mut self) {
        self.pool.clear();
    }

    /// When a rate limit next lets a ready run start, as of the latest plan.
    pub(in crate::leader) const fn next_start(&self) -> Option<Timestamp> {
        self.next_start
    }

    /// Keeps slots for the runs whose timers are due. The turn's first entry makes these runs ready
    /// before it applies any command. Otherwise a new task could take the last free slot just
    /// before an urgent run wakes, and the urgent run would wait for the whole task.
    ///
    /// Only workers that can serve the waking runs are affected, so other submits still start
    /// within one commit. Each due timer is examined in every turn until it is applied.
    fn mark_waking(at: Timestamp, state: &State, pool: &mut SlotPool) {
        if state.next_wake().is_none_or(|due| due > at) || pool.is_full() {
            return;
        }
        for (seen, class) in state.waking(at).enumerate() {
            if seen == WAKING_MAX {
                return pool.want_all();
            }
            if let Some((queue, kind)) = class {
                pool.want(queue, kind);
            }
        }
    }
}
