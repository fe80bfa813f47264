//! Sends open attempts to their workers within a byte budget for each turn (P1.5).
//!
//! An attempt can be megabytes, and a turn can open 1,000 of them. Attempts beyond the budget, or
//! for a congested worker, wait here as fencing tokens instead of as payloads in the host's
//! buffers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Workers;
use crate::id::{InstanceId, RecordRef, SessionId, Token};
use crate::state::State;
use crate::time::Instant;

/// The open attempts that have not been sent to their workers yet.
#[derive(Debug, Default)]
pub(super) struct Handout {
    bytes: usize,
    unsent: BTreeSet<Token>,
    /// Attempts that wait because their worker's connection is congested.
    withheld: BTreeSet<(InstanceId, Token)>,
}

impl Handout {
    pub(super) fn is_behind(&self) -> bool {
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
        let Some(id) = self.sessions.of(instance) else { return };
        let Some(session) = self.sessions.session(id).filter(|it| it.active) else { return };
        // Upholds S43.
        if session.behind {
            self.handout.withheld.insert((instance, token));
            return;
        }
        self.handout.forget(instance, token);
        if !self.has_time_to_send() {
            self.handout.unsent.insert(token);
        } else if let Some(assignment) = state.assignment(target, token) {
            self.handout.bytes += assignment.weight();
            self.sessions.send_open(id, assignment);
        }
    }

    pub(crate) fn pace(&mut self, id: SessionId, behind: bool) {
        self.sessions.set_behind(id, behind);
        if let Some(session) = self.sessions.session(id).filter(|_| !behind) {
            let instance = session.hello.instance;
            for token in self.handout.withheld_from(instance).collect::<Vec<_>>() {
                self.handout.forget(instance, token);
                self.handout.unsent.insert(token);
            }
        }
    }

    /// Sends postponed attempts. They have their own budget, so that they do not delay new small
    /// ones.
    pub(super) fn send_unsent(&mut self, now: Instant, state: &State) {
        self.handout.bytes = 0;
        while self.has_time_to_send()
            && let Some(token) = self.handout.unsent.pop_first()
        {
            self.send_late(now, state, token);
        }
        self.handout.bytes = 0;
    }

    /// Sends an attempt immediately because its lease will not be extended again. A worker can only
    /// report on an attempt that it has received.
    pub(super) fn hurry(&mut self, now: Instant, state: &State, token: Token) {
        let Some(instance) = self.leases.lease(token).map(|lease| lease.instance) else { return };
        if self.handout.unsent.remove(&token) | self.handout.forget(instance, token) {
            let id = self.sessions.of(instance);
            let behind = id.is_some_and(|id| self.sessions.set_behind(id, false));
            let spent = core::mem::take(&mut self.handout.bytes);
            self.send_late(now, state, token);
            self.handout.bytes += spent;
            id.inspect(|id| _ = self.sessions.set_behind(*id, behind));
        }
    }

    fn send_late(&mut self, now: Instant, state: &State, token: Token) {
        let Some(lease) = self.leases.lease(token).filter(|it| !it.is_over(now)) else { return };
        let (instance, target) = (lease.instance, lease.target);
        // Upholds S11: the worker may have had a renewal meanwhile, and counts the lease from then.
        self.leases.extend(now, token, instance);
        self.send_attempt(now, state, token, target);
        self.resend_signs(token, true, state);
    }

    pub(super) fn owes(&self, instance: InstanceId) -> bool {
        let mut leases = self.handout.unsent.iter().filter_map(|token| self.leases.lease(*token));
        leases.any(|lease| lease.instance == instance)
            || self.handout.withheld_from(instance).next().is_some()
    }

    const fn has_time_to_send(&self) -> bool {
        self.handout.bytes <= self.handout_bytes_max
    }
}
