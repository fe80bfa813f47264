//! Attempts on their way to their workers. One may weigh megabytes, a thousand may open in a turn, and
//! a Hello asks for all that a worker lacks: what a turn has no time for goes in the next ones (P1.5).

use alloc::collections::BTreeSet;

use crate::id::{InstanceId, RecordRef, Token};
use crate::leader::Leader;
use crate::state::State;
use crate::time::Instant;

/// What is still to be sent.
#[derive(Debug, Default)]
pub(in crate::leader) struct Handout {
    /// What was put together in this turn.
    bytes: usize,
    unsent: BTreeSet<Token>,
}

impl Handout {
    /// Whether another turn has to follow at once.
    pub(in crate::leader) fn is_behind(&self) -> bool {
        !self.unsent.is_empty()
    }
}

impl Leader {
    /// Sends an open attempt to its worker, if it has a session.
    pub(in crate::leader) fn send_attempt(
        &mut self,
        now: Instant,
        state: &State,
        token: Token,
        target: RecordRef,
    ) {
        let has_time = self.has_time_to_send();
        let Some(lease) = self.leases.lease_mut(token) else { return };
        lease.sent = now;
        let Some(session) = self.sessions.of(lease.instance) else { return };
        if !self.sessions.session(session).is_some_and(|session| session.active) {
            return;
        }
        if !has_time {
            self.handout.unsent.insert(token);
        } else if let Some(assignment) = state.assignment(target, token) {
            self.handout.bytes += assignment.weight();
            self.sessions.send_open(session, assignment);
        }
    }

    /// Those that were left have a share of their own, so that they keep no small one waiting.
    pub(in crate::leader) fn send_unsent(&mut self, now: Instant, state: &State) {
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
    pub(in crate::leader) fn hurry(&mut self, now: Instant, state: &State, token: Token) {
        if self.handout.unsent.remove(&token) {
            let spent = core::mem::take(&mut self.handout.bytes);
            self.send_late(now, state, token);
            self.handout.bytes += spent;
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
    }

    const fn has_time_to_send(&self) -> bool {
        self.handout.bytes <= self.terms.handout_bytes_max
    }
}
