//! When a process must end whose handlers are functions (P7.4): one that does not come to an await
//! can be stopped in no other way. How it is ended is the business of whoever gives the alarm.

use std::collections::BTreeMap;

use dtask_core::id::Token;
use dtask_core::time::Instant;

type Set = dyn FnMut(Option<Instant>) + Send + Sync;

/// Stands at the end of the first lease of anything that may still run.
pub(super) struct Alarm {
    set: Box<Set>,
    at: Option<Instant>,
    /// The machine's word, which leaves out whom it has killed.
    guard: Option<Instant>,
    /// Those, until they have ended, each with the last word that covered it.
    killed: BTreeMap<Token, Instant>,
}

impl Alarm {
    pub(super) fn new(set: Box<Set>) -> Self {
        Self { set, at: None, guard: None, killed: BTreeMap::new() }
    }

    /// Upholds S11: it stands before the function that it covers begins.
    pub(super) fn guard(&mut self, until: Instant) {
        self.guard = Some(until);
        self.adjust();
    }

    pub(super) fn killed(&mut self, token: Token) {
        self.killed.extend(self.guard.map(|until| (token, until)));
    }

    /// A turn has ended, and these attempts have not.
    pub(super) fn turned<T>(&mut self, running: &BTreeMap<Token, T>) {
        self.killed.retain(|token, _| running.contains_key(token));
        self.guard.take_if(|_| running.is_empty());
        self.adjust();
    }

    fn adjust(&mut self) {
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
    fn renewals_of_others_do_not_cover_a_function_that_outlives_its_kill() {
        let (tell, told) = std::sync::mpsc::channel();
        let mut alarm = Alarm::new(Box::new(move |at| tell.send(at).expect("it is heard")));
        let [early, late] = [13, 16].map(Instant::from_micros);
        let mut running = BTreeMap::from([(Token(1), ()), (Token(2), ())]);
        alarm.guard(early);
        alarm.killed(Token(1));
        alarm.guard(late);
        for stands in [Some(early), Some(late), None] {
            alarm.turned(&running);
            assert_eq!(told.try_iter().collect::<Vec<_>>(), [stands]);
            running.pop_first();
        }
    }
}
