//! Tracks and logs a node's ongoing problems, such as a wrong peer address, an unreachable node or
//! an expiring certificate.
//!
//! The code that detects a problem reports it on every attempt or check. It is logged once it has
//! lasted for 1 second, because nodes do not start at the same instant, and again every 10 minutes.
//! `dtask cluster status` shows it while it lasts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

const LOG_AFTER: Duration = Duration::from_secs(1);
const LOG_EVERY: Duration = Duration::from_secs(600);
/// A problem that is not reported for this long has ended. Retries are less than 2 seconds apart.
const EXPIRE_AFTER: Duration = Duration::from_secs(4);
/// The most problems that are tracked: several for each node of the largest cluster.
const TROUBLES_MAX: usize = 64;

/// The current problems of one node, by message.
#[derive(Debug, Default)]
pub struct Troubles(Mutex<BTreeMap<String, TroubleTimes>>);

#[derive(Debug)]
struct TroubleTimes {
    since: Instant,
    seen_at: Instant,
    logged_at: Option<Instant>,
}

impl Troubles {
    /// Reports a problem. It is logged if it persists.
    pub fn report(&self, text: &str) {
        if self.is_due(Instant::now(), text, LOG_AFTER) {
            tracing::warn!("{text}");
        }
    }

    /// Reports a problem that may be detected only once, and logs it immediately.
    pub fn report_now(&self, text: &str) {
        if self.is_due(Instant::now(), text, Duration::ZERO) {
            tracing::warn!("{text}");
        }
    }

    /// Clears the problems whose messages start with `prefix`, without waiting for them to expire.
    pub fn clear(&self, prefix: &str) {
        self.current(Instant::now()).retain(|text, _| !text.starts_with(prefix));
    }

    pub fn list(&self) -> Vec<String> {
        self.current(Instant::now()).keys().cloned().collect()
    }

    /// Records a problem, and returns whether to log it now.
    fn is_due(&self, now: Instant, text: &str, after: Duration) -> bool {
        let mut troubles = self.current(now);
        if troubles.len() >= TROUBLES_MAX && !troubles.contains_key(text) {
            return false;
        }
        let trouble = troubles.entry(text.to_owned()).or_insert(TroubleTimes {
            since: now,
            seen_at: now,
            logged_at: None,
        });
        trouble.seen_at = now;
        let due = trouble.logged_at.map_or(trouble.since + after, |logged| logged + LOG_EVERY);
        if due <= now {
            trouble.logged_at = Some(now);
        }
        due <= now
    }

    fn current(&self, now: Instant) -> MutexGuard<'_, BTreeMap<String, TroubleTimes>> {
        let mut troubles = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        troubles.retain(|_, trouble| trouble.seen_at + EXPIRE_AFTER > now);
        troubles
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn trouble_expires_when_no_longer_reported() {
        let (troubles, begin) = (Troubles::default(), Instant::now());
        let lasts = |seconds| !troubles.current(begin + Duration::from_secs(seconds)).is_empty();
        troubles.is_due(begin, "x", LOG_AFTER);
        troubles.is_due(begin + Duration::from_secs(3), "x", LOG_AFTER);
        assert!(lasts(6));
        assert!(!lasts(8));
    }

    #[test]
    fn cleared_trouble_is_not_listed() {
        let troubles = Troubles::default();
        troubles.report("node 2 at a:1: connection refused");
        troubles.report("node 21 at b:1: connection refused");
        troubles.clear("node 2 at a:1: ");
        assert_eq!(troubles.list(), ["node 21 at b:1: connection refused"]);
    }

    #[test]
    fn trouble_is_logged_after_a_second_and_then_every_ten_minutes() {
        let (troubles, begin) = (Troubles::default(), Instant::now());
        let due =
            |tick: &u64| troubles.is_due(begin + Duration::from_millis(500 * tick), "x", LOG_AFTER);
        let logged: Vec<u64> = (0..2_500).filter(due).collect();
        assert_eq!(logged, [2, 1_202, 2_402]);
    }
}
