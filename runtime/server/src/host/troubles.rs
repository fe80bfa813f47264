//! Tracks and logs problems between this node and its peers, such as a wrong address, a wrong peer
//! list or an unreachable node.
//!
//! The code that detects a problem reports it on every attempt, about twice a second. It is logged
//! once it has lasted for 1 second, because nodes do not start at the same instant, and again every
//! 10 minutes. `dtask cluster status` shows it while it lasts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long a problem must last before it is logged.
const SAY_AFTER: Duration = Duration::from_secs(1);
const SAY_EVERY: Duration = Duration::from_secs(600);
/// A problem that is not reported for this long has ended. The slowest retries are less than 2
/// seconds apart.
const OVER_AFTER: Duration = Duration::from_secs(4);
/// The most problems that are tracked, which allows several for each node of the largest cluster.
const TROUBLES_MAX: usize = 64;

/// The current problems of one node, by message.
#[derive(Debug, Default)]
pub struct Troubles(Mutex<BTreeMap<String, Trouble>>);

#[derive(Debug)]
struct Trouble {
    since: Instant,
    met: Instant,
    said: Option<Instant>,
}

impl Troubles {
    /// Reports a problem. It is logged if it persists.
    pub fn meet(&self, text: &str) {
        if self.is_due(Instant::now(), text, SAY_AFTER) {
            tracing::warn!("{text}");
        }
    }

    /// Reports a problem that may be detected only once, and logs it immediately.
    pub fn tell(&self, text: &str) {
        if self.is_due(Instant::now(), text, Duration::ZERO) {
            tracing::warn!("{text}");
        }
    }

    /// Clears the problems whose messages start with `prefix`, without waiting for them to expire.
    pub fn heal(&self, place: &str) {
        self.lasting(Instant::now()).retain(|text, _| !text.starts_with(place));
    }

    /// Returns the messages of the current problems.
    pub fn list(&self) -> Vec<String> {
        self.lasting(Instant::now()).keys().cloned().collect()
    }

    /// Records a problem, and returns whether to log it now.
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
    fn trouble_expires_when_no_longer_reported() {
        let (troubles, begin) = (Troubles::default(), Instant::now());
        let lasts = |seconds| !troubles.lasting(begin + Duration::from_secs(seconds)).is_empty();
        troubles.is_due(begin, "x", SAY_AFTER);
        troubles.is_due(begin + Duration::from_secs(3), "x", SAY_AFTER);
        assert!(lasts(6));
        assert!(!lasts(8));
    }

    #[test]
    fn cleared_trouble_is_not_listed() {
        let troubles = Troubles::default();
        troubles.meet("node 2 at a:1: connection refused");
        troubles.meet("node 21 at b:1: connection refused");
        troubles.heal("node 2 at a:1: ");
        assert_eq!(troubles.list(), ["node 21 at b:1: connection refused"]);
    }

    #[test]
    fn trouble_is_logged_after_a_second_and_then_every_ten_minutes() {
        let (troubles, begin) = (Troubles::default(), Instant::now());
        let due =
            |tick: &u64| troubles.is_due(begin + Duration::from_millis(500 * tick), "x", SAY_AFTER);
        let said: Vec<u64> = (0..2_500).filter(due).collect();
        assert_eq!(said, [2, 1_202, 2_402]);
    }
}
