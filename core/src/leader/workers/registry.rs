//! Registers worker instances in the replicated state, and retires those that are gone.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::sessions::Sessions;
use crate::id::InstanceId;
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::limits;
use crate::state::{Command, State};
use crate::time::{Instant, Timestamp};

/// An instance without a session and without attempts is forgotten after this: long enough for
/// any reconnection, short enough that restarts of workers do not fill the registry.
const RETIRE_AFTER: Duration = Duration::from_secs(300);

/// How long the workers of an earlier leader take to find this one, if that was frozen or cut off.
const GATHERING: Duration = Duration::from_secs(15);

/// Instances on their way into and out of replicated state.
#[derive(Debug, Default)]
pub(in crate::leader) struct Registry {
    /// To be registered by the next plan.
    arriving: Vec<InstanceId>,
    /// Since when an instance has no session.
    idle: BTreeMap<InstanceId, Instant>,
    /// When to look at `idle` next; perhaps early.
    look: Option<Instant>,
    /// There is no room for another instance: none is kept for a reconnection.
    full: bool,
    /// Until when workers may still be on their way to this leader.
    gathers: Option<Instant>,
}

impl Registry {
    /// Instances that state holds and that have no session here.
    pub(super) fn wake(&mut self, now: Instant, state: &State, sessions: &Sessions) {
        self.gathers = Some(now + GATHERING);
        for (instance, ..) in state.instances() {
            if sessions.of(instance).is_none() {
                self.left(now, instance);
            }
        }
    }

    /// Whether the workers are here that an earlier leader had: a broadcast would leave them out.
    pub(in crate::leader) fn has_gathered(&self, now: Instant, sessions: &Sessions) -> bool {
        let here = |instance: &InstanceId| sessions.of(*instance).is_some();
        self.gathers.is_none_or(|until| until <= now)
            || self.idle.keys().all(here) && sessions.iter().all(|(_, it)| it.active)
    }

    /// An instance found no room. Those of a token that was taken back must not keep it for minutes.
    pub(super) fn make_room(&mut self, now: Instant) {
        self.full = true;
        // A crowd that is refused does not have all looked at in each turn.
        let soon = now + limits::TICK;
        self.look = Some(self.look.map_or(soon, |look| look.min(soon)));
    }

    /// When to look for instances to retire.
    pub(in crate::leader) const fn next(&self) -> Option<Instant> {
        self.look
    }

    /// Takes the instances that nothing refers to any more.
    fn retiring(&mut self, now: Instant, sessions: &Sessions) -> Vec<InstanceId> {
        if self.look.is_none_or(|look| look > now) {
            return Vec::new();
        }
        let (mut retiring, full) = (Vec::new(), core::mem::take(&mut self.full));
        self.idle.retain(|instance, since| {
            if sessions.of(*instance).is_some() {
                return false;
            }
            let load = sessions.load(*instance);
            let due = (full || *since + RETIRE_AFTER <= now) && load.is_idle();
            if due {
                retiring.push(*instance);
            }
            !due
        });
        self.look = (!self.idle.is_empty()).then_some(now + RETIRE_AFTER);
        retiring
    }

    pub(super) fn left(&mut self, now: Instant, instance: InstanceId) {
        self.idle.insert(instance, now);
        self.look.get_or_insert(now + RETIRE_AFTER);
    }

    pub(super) fn enqueue(&mut self, instance: InstanceId) {
        self.arriving.push(instance);
    }

    pub(super) fn plan(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        sessions: &Sessions,
        drafts: &mut Drafts,
    ) {
        for instance in core::mem::take(&mut self.arriving) {
            let Some(session) = sessions.of(instance) else { continue };
            let Some(session) = sessions.session(session) else { continue };
            let (name, lease) = (session.hello.name.clone(), session.hello.lease);
            let lease_ms = u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
            let command = Command::RegisterInstance { instance, name: &name, lease_ms };
            drafts.push(at, &command, Origin::Register { instance });
        }
        for instance in self.retiring(now, sessions) {
            if state.instance(instance).is_some() {
                drafts.push(at, &Command::RetireInstance { instance }, Origin::Retire { instance });
            }
        }
    }
}
