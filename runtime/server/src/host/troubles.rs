//! What is wrong between this node and others, in lines for people: a wrong address, a wrong list, a
//! node that is not there.
//!
//! Whoever meets a trouble tells it each time, twice a second. It is logged once it has lasted for a
//! second (nodes of a cluster do not start in the same instant), again every ten minutes, and shown
//! by `dtask cluster status` as long as it is met.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long a trouble lasts before it is worth a line.
const SAY_AFTER: Duration = Duration::from_secs(1);
/// How often the line is repeated.
const SAY_EVERY: Duration = Duration::from_secs(600);
/// One that was not met for so long is over: the slowest tries are less than two seconds apart.
const OVER_AFTER: Duration = Duration::from_secs(4);
/// Different troubles at a time: some for each node of the largest cluster.
const TROUBLES_MAX: usize = 64;

/// The troubles of one node.
#[derive(Debug, Default)]
pub struct Troubles(Mutex<BTreeMap<String, Trouble>>);

#[derive(Debug)]
struct Trouble {
    since: Instant,
    met: Instant,
    said: Option<Instant>,
}

impl Troubles {
    /// A trouble is met, perhaps again.
    pub fn meet(&self, text: &str) {
        if self.is_due(Instant::now(), text, SAY_AFTER) {
            tracing::warn!("{text}");
        }
    }

    /// The same for one that may be told only once: it is logged at once.
    pub fn tell(&self, text: &str) {
        if self.is_due(Instant::now(), text, Duration::ZERO) {
            tracing::warn!("{text}");
        }
    }

    /// All is well there: whatever was wrong is over, and need not be waited out. `place` is what the
    /// lines about it begin with.
    pub fn heal(&self, place: &str) {
        self.lasting(Instant::now()).retain(|text, _| !text.starts_with(place));
    }

    /// Those that last.
    pub fn list(&self) -> Vec<String> {
        self.lasting(Instant::now()).keys().cloned().collect()
    }

    /// Takes a trouble in; tells whether it is to be said.
    fn is_due(&self, now: Instant, text: &str, after: Duration) -> bool {
        let mut troubles = self.lasting(now);
        if troubles.len() >= TROUBLES_MAX && !troubles.contains_key(text) {
            return false;
        }
        let trouble =
            troubles.entry(text.to_owned()).or_insert(Trouble { since: now, met: now, said: None });
        trouble.met = now;
        let due = trouble.said.map_or(trouble.since + after, |said| said + SAY_EVERY);
        if due <= now {
            trouble.said = Some(now);
        }
        due <= now
    }

    fn lasting(&self, now: Instant) -> MutexGuard<'_, BTreeMap<String, Trouble>> {
        let mut troubles = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        troubles.retain(|_, trouble| trouble.met + OVER_AFTER > now);
        troubles
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_lasts_as_long_as_it_is_met() {
        let (troubles, begin) = (Troubles::default(), Instant::now());
        let lasts = |seconds| !troubles.lasting(begin + Duration::from_secs(seconds)).is_empty();
        troubles.is_due(begin, "x", SAY_AFTER);
        troubles.is_due(begin + Duration::from_secs(3), "x", SAY_AFTER);
        assert!(lasts(6));
        assert!(!lasts(8));
    }

    #[test]
    fn what_has_healed_is_listed_no_more() {
        let troubles = Troubles::default();
        troubles.meet("node 2 at a:1: connection refused");
        troubles.meet("node 21 at b:1: connection refused");
        troubles.heal("node 2 at a:1: ");
        assert_eq!(troubles.list(), ["node 21 at b:1: connection refused"]);
    }

    #[test]
    fn it_is_said_after_a_second_and_then_rarely() {
        let (troubles, begin) = (Troubles::default(), Instant::now());
        let due =
            |tick: &u64| troubles.is_due(begin + Duration::from_millis(500 * tick), "x", SAY_AFTER);
        let said: Vec<u64> = (0..2_500).filter(due).collect();
        assert_eq!(said, [2, 1_202, 2_402]);
    }
}
