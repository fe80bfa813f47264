//! Limits the rate of logins.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use tokio::time::Instant;
use tonic::Code;

/// A token bucket for each name. Only names that have used part of their burst take memory.
#[derive(Debug)]
pub(crate) struct LoginRate {
    burst: u32,
    interval: Duration,
    /// When each bucket will be full again.
    full_at: Mutex<BTreeMap<Box<str>, Instant>>,
}

impl LoginRate {
    /// Allows `burst` logins at once, and then one in each `interval`.
    pub(crate) const fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval, full_at: Mutex::new(BTreeMap::new()) }
    }

    /// Counts a login, or fails if `name` has had too many.
    pub(crate) fn count(&self, name: &str) -> Result<(), ApiError> {
        self.count_as(name, name)
    }

    /// Like [`Self::count`] for the bucket `key`, which the error calls `name`.
    pub(crate) fn count_as(&self, key: &str, name: &str) -> Result<(), ApiError> {
        self.count_at(key, name, Instant::now())
    }

    fn count_at(&self, key: &str, name: &str, now: Instant) -> Result<(), ApiError> {
        let mut all = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, full_at| *full_at > now);
        let full_at = all.entry(key.into()).or_insert(now);
        if *full_at + self.interval > now + self.interval * self.burst {
            let detail = format!("too many logins for {name}; try again in a few seconds");
            let error = ApiError::new(Code::ResourceExhausted, Reason::QueueFull, detail);
            return Err(error.retry_after_ms(1_000));
        }
        *full_at += self.interval;
        Ok(())
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn each_name_gets_its_burst_and_then_the_steady_rate() {
        let (rate, start) = (LoginRate::new(3, Duration::from_secs(1)), Instant::now());
        let allowed = |name, seconds| {
            let at = start + Duration::from_secs(seconds);
            (0..10).filter(|_| rate.count_at(name, name, at).is_ok()).count()
        };
        assert_eq!(
            [allowed("a", 0), allowed("b", 0), allowed("a", 1), allowed("a", 60)],
            [3, 3, 1, 3]
        );
        assert_eq!(rate.full_at.lock().expect("unpoisoned").len(), 1);
    }
}
