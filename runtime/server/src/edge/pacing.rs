//! Paces CPU-heavy validation. Parsing a cron expression or workflow, or suggesting a time zone,
//! can take milliseconds, and a batch can have 10,000 of them. The thread that serves gRPC also
//! sends Raft heartbeats, so these are processed one at a time, between its other work.

use dtask_client::api::{ApiError, Reason};
use dtask_proto::{PARTS_MAX, v1};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tonic::Code;

/// The tasks and steps of a request that need no permit, so that small requests always fit.
const FREE_PARTS: usize = 8;

/// Concurrent requests that scan all schedules. Each holds many parsed cron expressions of 4 KiB.
const SCANS_MAX: usize = 2;

/// Whether a task has a cron expression, time zone or steps, which are expensive to validate.
pub(crate) fn is_expensive(task: &v1::TaskSpec) -> bool {
    !task.cron_expr.is_empty() || !task.timezone.is_empty() || !task.steps.is_empty()
}

/// Serializes expensive validation on one tokio runtime, and limits how much of it can wait.
#[derive(Debug)]
pub(crate) struct Pacer {
    lock: Mutex<()>,
    /// Permits for waiting tasks and steps, which take far more memory than their encoded size.
    queue: Semaphore,
    scans: Semaphore,
}

impl Default for Pacer {
    fn default() -> Self {
        let (queue, scans) = (Semaphore::new(2 * PARTS_MAX), Semaphore::new(SCANS_MAX));
        Self { lock: Mutex::new(()), queue, scans }
    }
}

impl Pacer {
    /// Reserves queue space for a request's tasks, if any of them is [expensive](is_expensive).
    /// Fails if too many tasks and steps are waiting.
    pub(crate) fn reserve(
        &self,
        tasks: &[v1::TaskSpec],
    ) -> Result<Option<SemaphorePermit<'_>>, ApiError> {
        if !tasks.iter().any(is_expensive) {
            return Ok(None);
        }
        let parts: usize = tasks.iter().map(|task| 1 + task.steps.len()).sum();
        let parts = parts.saturating_sub(FREE_PARTS);
        self.queue.try_acquire_many(parts.min(PARTS_MAX) as u32).map(Some).map_err(|_| {
            let detail =
                "too many schedules and workflow steps are waiting for validation; retry later";
            ApiError::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
        })
    }

    pub(crate) async fn scan_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.scans.acquire().await.ok()
    }

    /// Yields to all other runnable tasks. The caller may then compute until its next `await`.
    pub(crate) async fn wait(&self) {
        let _turn = self.lock.lock().await;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_are_limited_and_do_not_block_small_ones() {
        let turns = Pacer::default();
        let zoned = v1::TaskSpec { timezone: "Mars".into(), ..v1::TaskSpec::default() };
        let steps = vec![v1::Step::default(); PARTS_MAX + FREE_PARTS];
        let large = [v1::TaskSpec { steps, ..zoned.clone() }];
        let held = [turns.reserve(&large), turns.reserve(&large)];
        assert!(held.iter().all(Result::is_ok) && turns.reserve(&large).is_err());
        assert!(turns.reserve(&[zoned]).is_ok_and(|place| place.is_some()));
        assert!(turns.reserve(&[v1::TaskSpec::default()]).is_ok_and(|place| place.is_none()));
    }
}
