//! The watchdog of each worker (P7.4): a separate process that kills the handlers when the worker
//! is frozen beyond its lease or dead. It acts after a random delay.

use dtask_core::id::Token;
use dtask_core::time::Instant;

use super::World;
use super::config::log_uniform;
use super::event::{ProcessRef, SimEvent};
use super::handlers::KILLED;
use super::trace::Probe;
use crate::check::effects::RunKey;

/// The longest delay of a watchdog on a busy machine, in microseconds. It is within the margin that
/// P7.4 leaves between the deadline and the end of the lease (15 s / 1.05 - 13 s × 1.05 = 0.63 s).
const LATE_MAX: u64 = 500_000;
/// The longest time until a watchdog notices that its worker's pipe has closed, in microseconds.
const NOTICE_MAX: u64 = 100_000;

impl World {
    /// Moves the watchdog's deadline, as the worker requests.
    pub(super) fn set_watchdog(&mut self, who: usize, until: Instant) {
        let at = self.at;
        let host = &mut self.workers[who];
        host.watchdog_deadline = Some(until);
        let left = until.since(host.clock.mono(at));
        let due = at + host.clock.true_span(left) + log_uniform(&mut host.rng, 100, LATE_MAX);
        self.agenda
            .push(due, SimEvent::Watchdog(ProcessRef { who, incarnation: host.incarnation }));
    }

    /// Kills the handlers, unless the deadline has been moved meanwhile.
    pub(super) fn on_watchdog_deadline(&mut self, who: usize) {
        let host = &self.workers[who];
        if host.watchdog_deadline.is_none_or(|until| host.clock.mono(self.at) < until) {
            return;
        }
        let tokens: Vec<Token> = host.handlers.keys().copied().collect();
        if tokens.is_empty() {
            return;
        }
        if host.paused_until > self.at {
            self.probes.hit(Probe::WatchdogFired);
        }
        self.note(101 + who as u32, "watchdog kills", [tokens.len() as u64, 0, 0]);
        for token in tokens {
            self.handler_due(who, token, KILLED);
        }
    }

    /// Hands the handlers of a dead worker to its watchdog.
    pub(super) fn orphan_handlers(&mut self, who: usize) {
        let host = &mut self.workers[who];
        let left: Vec<(RunKey, Token)> = std::mem::take(&mut host.handlers)
            .into_iter()
            .map(|(token, run)| (run.key, token))
            .collect();
        let speaks = host.rng.chance(self.config.worker.failure_report_percent, 100);
        if left.is_empty() && !speaks {
            return;
        }
        if !left.is_empty() {
            self.probes.hit(Probe::Orphaned);
        }
        let at = self.at + log_uniform(&mut host.rng, 100, NOTICE_MAX);
        self.agenda.push(
            at,
            SimEvent::Orphans(ProcessRef { who, incarnation: host.incarnation }, left, speaks),
        );
    }

    /// Kills the handlers of a dead worker. With `speaks`, the watchdog survived and reports the
    /// death to the leader.
    pub(super) fn kill_orphans(&mut self, who: usize, left: &[(RunKey, Token)], speaks: bool) {
        self.note(101 + who as u32, "watchdog kills", [left.len() as u64, 1, 0]);
        for (key, token) in left {
            self.outside.ended(key, *token);
        }
        if speaks {
            self.start_failure_report(who);
        }
    }
}
