//! Sends open attempts to their workers within a byte budget for each turn (P1.5).
//!
//! An attempt can be megabytes, and a turn can open 1,000 of them. Attempts beyond the budget, or
//! for a congested worker, wait here as fencing tokens, not as payloads in the host's buffers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Workers;
use crate::id::{InstanceId, RecordRef, SessionId, Token};
use crate::state::State;
use crate::time::Instant;

/// The open attempts that have not been sent to their workers yet.
#[derive(Debug, Default)]
pub(super) struct PendingDeliveries {
    bytes: usize,
    unsent: BTreeSet<Token>,
    /// Attempts that wait because their worker's connection is congested.
    withheld: BTreeSet<(InstanceId, Token)>,
}

impl PendingDeliveries {
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Stops withholding an attempt, and returns whether it was withheld.
    pub(super) fn forget(&mut self, instance: InstanceId, token: Token) -> bool {
        self.withheld.remove(&(instance, token))
    }

    fn withheld_from(&self, instance: InstanceId) -> impl Iterator<Item = Token> {
        self.withheld.range((instance, Token(0))..=(instance, Token(u64::MAX))).map(|it| it.1)
    }
}

impl Workers {
    pub(super) fn send_attempt(
        &mut self,
        now: Instant,
        state: &State,
        token: Token,
        target: RecordRef,
    ) {
        let Some(lease) = self.leases.lease_mut(token) else { return };
        lease.sent = now;
        let instance = lease.instance;
        let Some(id) = self.sessions.id_of(instance) else { return };
        let Some(session) = self.sessions.session(id).filter(|it| it.active) else { return };
        // Upholds S43.
        if session.congested {
            self.deliveries.withheld.insert((instance, token));
            return;
        }
        self.deliveries.forget(instance, token);
        if !self.has_send_budget() {
            self.deliveries.unsent.insert(token);
        } else if let Some(assignment) = state.assignment(target, token) {
            self.deliveries.bytes += assignment.size_bytes();
            self.sessions.send_open(id, assignment);
        }
    }

    pub(crate) fn set_congested(&mut self, id: SessionId, behind: bool) {
        self.sessions.set_congested(id, behind);
        if let Some(session) = self.sessions.session(id).filter(|_| !behind) {
            let instance = session.hello.instance;
            for token in self.deliveries.withheld_from(instance).collect::<Vec<_>>() {
                self.deliveries.forget(instance, token);
                self.deliveries.unsent.insert(token);
            }
        }
    }

    /// Sends postponed attempts on their own budget, so that they do not delay new small ones.
    pub(super) fn send_unsent(&mut self, now: Instant, state: &State) {
        self.deliveries.bytes = 0;
        while self.has_send_budget()
            && let Some(token) = self.deliveries.unsent.pop_first()
        {
            self.send_late(now, state, token);
        }
        self.deliveries.bytes = 0;
    }

    /// Sends an attempt immediately because its lease will not be extended again. A worker can only
    /// report on an attempt that it has received.
    pub(super) fn send_now(&mut self, now: Instant, state: &State, token: Token) {
        let Some(instance) = self.leases.lease(token).map(|lease| lease.instance) else { return };
        if self.deliveries.unsent.remove(&token) | self.deliveries.forget(instance, token) {
            let id = self.sessions.id_of(instance);
            let behind = id.is_some_and(|id| self.sessions.set_congested(id, false));
            let spent = core::mem::take(&mut self.deliveries.bytes);
            self.send_late(now, state, token);
            self.deliveries.bytes += spent;
            id.inspect(|id| _ = self.sessions.set_congested(*id, behind));
        }
    }

    fn send_late(&mut self, now: Instant, state: &State, token: Token) {
        let Some(lease) = self.leases.lease(token).filter(|it| !it.is_over(now)) else { return };
        let (instance, target) = (lease.instance, lease.target);
        // Upholds S11: the worker may have had a renewal meanwhile, and counts the lease from then.
        self.leases.extend(now, token, instance);
        self.send_attempt(now, state, token, target);
        self.resend_control_frames(token, true, state);
    }

    pub(super) fn has_unsent_for(&self, instance: InstanceId) -> bool {
        let mut leases =
            self.deliveries.unsent.iter().filter_map(|token| self.leases.lease(*token));
        leases.any(|lease| lease.instance == instance)
            || self.deliveries.withheld_from(instance).next().is_some()
    }

    const fn has_send_budget(&self) -> bool {
        self.deliveries.bytes <= self.delivery_bytes_max
    }
}
