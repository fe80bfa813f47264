//! Attempts on their way to their workers. One may weigh megabytes, a thousand may open in a turn, and
//! a Hello asks for all that a worker lacks: what a turn has no time for goes in the next ones (P1.5).
//! What a worker is too far behind for waits here as a number, and not with its host as a megabyte.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Workers;
use crate::id::{InstanceId, RecordRef, SessionId, Token};
use crate::state::State;
use crate::time::Instant;

/// What is still to be sent.
#[derive(Debug, Default)]
pub(super) struct Handout {
    /// What was put together in this turn.
    bytes: usize,
    unsent: BTreeSet<Token>,
    /// Of workers that are behind.
    withheld: BTreeSet<(InstanceId, Token)>,
}

impl Handout {
    /// Whether another turn has to follow at once.
    pub(super) fn is_behind(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// An attempt is withheld no longer; tells whether it was.
    pub(super) fn forget(&mut self, instance: InstanceId, token: Token) -> bool {
        self.withheld.remove(&(instance, token))
    }

    fn withheld_from(&self, instance: InstanceId) -> impl Iterator<Item = Token> {
        self.withheld.range((instance, Token(0))..=(instance, Token(u64::MAX))).map(|it| it.1)
    }
}

impl Workers {
    /// Sends an open attempt to its worker, if it has a session.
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

    /// A worker has fallen behind with what is said to it, or has caught up.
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

    /// Those that were left have a share of their own, so that they keep no small one waiting.
    pub(super) fn send_unsent(&mut self, now: Instant, state: &State) {
        self.handout.bytes = 0;
        while self.has_time_to_send()
            && let Some(token) = self.handout.unsent.pop_first()
        {
            self.send_late(now, state, token);
        }
        self.handout.bytes = 0;
    }

    /// An attempt whose lease is about to be extended no more goes at once: its worker can report
    /// only of one that it has got.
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
        // Upholds S11: the worker may have been answered meanwhile, and counts from then.
        self.leases.extend(now, token, instance);
        self.send_attempt(now, state, token, target);
        self.resend_signs(token, true, state);
    }

    /// Whether an attempt of this worker is still to be sent.
    pub(super) fn owes(&self, instance: InstanceId) -> bool {
        let mut leases = self.handout.unsent.iter().filter_map(|token| self.leases.lease(*token));
        leases.any(|lease| lease.instance == instance)
            || self.handout.withheld_from(instance).next().is_some()
    }

    const fn has_time_to_send(&self) -> bool {
        self.handout.bytes <= self.handout_bytes_max
    }
}
