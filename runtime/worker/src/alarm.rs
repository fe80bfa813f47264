//! Tracks the time at which a worker whose handlers are functions must kill its own process (P7.4).
//! A function that never reaches an `.await` cannot be stopped in any other way.

use std::collections::BTreeMap;

use dtask_core::id::Token;
use dtask_core::time::Instant;

type SetTimerFn = dyn FnMut(Option<Instant>) + Send + Sync;

/// Keeps a timer set to the earliest lease expiry of any handler that may still be running.
pub(super) struct LeaseAlarm {
    set: Box<SetTimerFn>,
    at: Option<Instant>,
    /// The state machine's latest deadline. It does not cover attempts that were already killed.
    guard: Option<Instant>,
    /// Attempts that were killed but still run, each with the last deadline that covered it.
    killed: BTreeMap<Token, Instant>,
}

impl LeaseAlarm {
    pub(super) fn new(set: Box<SetTimerFn>) -> Self {
        Self { set, at: None, guard: None, killed: BTreeMap::new() }
    }

    /// Moves the deadline. The timer is set before a function that it covers starts (S11).
    pub(super) fn guard(&mut self, until: Instant) {
        self.guard = Some(until);
        self.update_timer();
    }

    pub(super) fn killed(&mut self, token: Token) {
        self.killed.extend(self.guard.map(|until| (token, until)));
    }

    /// Updates the timer at the end of an event-loop iteration.
    pub(super) fn on_turn_end<T>(&mut self, running: &BTreeMap<Token, T>) {
        self.killed.retain(|token, _| running.contains_key(token));
        self.guard.take_if(|_| running.is_empty());
        self.update_timer();
    }

    fn update_timer(&mut self) {
        let at = self.killed.values().copied().chain(self.guard).min();
        if std::mem::replace(&mut self.at, at) != at {
            (self.set)(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_lease_renewals_do_not_cover_a_function_that_outlives_its_kill() {
        let (tell, told) = std::sync::mpsc::channel();
        let mut alarm =
            LeaseAlarm::new(Box::new(move |at| tell.send(at).expect("the test listens")));
        let [early, late] = [13, 16].map(Instant::from_micros);
        let mut running = BTreeMap::from([(Token(1), ()), (Token(2), ())]);
        alarm.guard(early);
        alarm.killed(Token(1));
        alarm.guard(late);
        for expected in [Some(early), Some(late), None] {
            alarm.on_turn_end(&running);
            assert_eq!(told.try_iter().collect::<Vec<_>>(), [expected]);
            running.pop_first();
        }
    }
}
