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

/// An instance with no session and no attempts is retired after this long. It allows for any
/// reconnection, but keeps worker restarts from filling the registry.
const RETIRE_AFTER: Duration = Duration::from_secs(300);

/// How long the workers of a frozen or partitioned leader may take to find this one.
const RECONNECT_WINDOW: Duration = Duration::from_secs(15);

/// The part of that time for which the new workers of a named application wait. A worker leaves a
/// silent leader after 2 s, and a restarted node must not delay new workers for much longer.
const PRECEDENCE: Duration = Duration::from_secs(3);

/// The worker instances that are waiting to be registered or retired.
#[derive(Debug, Default)]
pub(in crate::leader) struct InstanceRegistry {
    /// The instances that the next plan registers.
    arriving: Vec<InstanceId>,
    /// When each disconnected instance lost its session.
    idle: BTreeMap<InstanceId, Instant>,
    /// When to scan `idle` next. The time may be too early.
    next_scan: Option<Instant>,
    /// A registration was refused, so the next scan retires idle instances without waiting.
    full: bool,
    /// When this leader began to serve.
    woke_at: Option<Instant>,
}

impl InstanceRegistry {
    /// Starts the term, and marks each registered instance without a session as idle.
    pub(super) fn wake(&mut self, now: Instant, state: &State, sessions: &Sessions) {
        self.woke_at = Some(now);
        for (instance, ..) in state.instances() {
            if sessions.id_of(instance).is_none() {
                self.on_disconnect(now, instance);
            }
        }
    }

    /// Whether the previous leader's workers have reconnected, or had time to. A broadcast that
    /// began earlier would leave them out.
    pub(in crate::leader) fn have_workers_reconnected(
        &self,
        now: Instant,
        sessions: &Sessions,
    ) -> bool {
        let here = |instance: &InstanceId| sessions.id_of(*instance).is_some();
        self.woke_at.is_none_or(|at| at + RECONNECT_WINDOW <= now)
            || self.idle.keys().all(here) && sessions.iter().all(|(_, it)| it.active)
    }

    /// Whether a worker that the previous leader admitted may be about to reconnect.
    pub(super) fn awaits_former_workers(&self, now: Instant, sessions: &Sessions) -> bool {
        let Some(woke_at) = self.woke_at else { return true };
        let mut former = self.idle.iter().filter(|(_, since)| **since == woke_at);
        now < woke_at + PRECEDENCE && former.any(|(it, _)| sessions.id_of(*it).is_none())
    }

    /// Retires idle instances early because the registry is full. Otherwise the instances of a
    /// revoked access token would block it for minutes.
    pub(super) fn make_room(&mut self, now: Instant) {
        self.full = true;
        // Wait one tick, so that many refusals do not cause a full scan in every turn.
        let soon = now + limits::TICK;
        self.next_scan = Some(self.next_scan.map_or(soon, |look| look.min(soon)));
    }

    pub(in crate::leader) const fn next_deadline(&self) -> Option<Instant> {
        self.next_scan
    }

    fn take_retirable(&mut self, now: Instant, sessions: &Sessions) -> Vec<InstanceId> {
        if self.next_scan.is_none_or(|look| look > now) {
            return Vec::new();
        }
        let (mut retiring, full) = (Vec::new(), core::mem::take(&mut self.full));
        self.idle.retain(|instance, since| {
            if sessions.id_of(*instance).is_some() {
                return false;
            }
            let load = sessions.load(*instance);
            let due = (full || *since + RETIRE_AFTER <= now) && load.is_idle();
            if due {
                retiring.push(*instance);
            }
            !due
        });
        self.next_scan = (!self.idle.is_empty()).then_some(now + RETIRE_AFTER);
        retiring
    }

    pub(super) fn on_disconnect(&mut self, now: Instant, instance: InstanceId) {
        self.idle.insert(instance, now);
        self.next_scan.get_or_insert(now + RETIRE_AFTER);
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
            let Some(session) = sessions.id_of(instance) else { continue };
            let Some(session) = sessions.session(session) else { continue };
            let (name, lease) = (session.hello.name.clone(), session.hello.lease);
            let lease_ms = u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
            let command = Command::RegisterInstance { instance, name: &name, lease_ms };
            drafts.push(at, &command, Origin::Register { instance });
        }
        for instance in self.take_retirable(now, sessions) {
            if state.instance(instance).is_some() {
                drafts.push(at, &Command::RetireInstance { instance }, Origin::Retire { instance });
            }
        }
    }
}
