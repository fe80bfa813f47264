//! Calendars and steps are read one at a time, between a node's other work. To read one, or to find the time
//! zone that was meant, takes up to milliseconds; a batch has ten thousand, and gRPC is served by the thread that sends
//! raft's heartbeats.

use dtask_client::api::{Fault, Reason};
use dtask_proto::{PARTS_MAX, v1};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tonic::Code;

/// So many tasks and steps of a request take no place: large ones keep no small one out.
const FREE_PARTS: usize = 8;

/// Calls that hold the calendars of many schedules at a time, of 4 KiB each.
const SURVEYS_MAX: usize = 2;

/// Whether a task has a calendar, a time zone or steps.
pub(crate) fn takes_a_turn(task: &v1::TaskSpec) -> bool {
    !task.cron_expr.is_empty() || !task.timezone.is_empty() || !task.steps.is_empty()
}

/// Whose turn it is, on one runtime.
#[derive(Debug)]
pub(crate) struct Turns {
    turn: Mutex<()>,
    /// Tasks and steps that may wait meanwhile: each weighs far more than it did on the wire.
    places: Semaphore,
    surveys: Semaphore,
}

impl Default for Turns {
    fn default() -> Self {
        let (places, surveys) = (Semaphore::new(2 * PARTS_MAX), Semaphore::new(SURVEYS_MAX));
        Self { turn: Mutex::new(()), places, surveys }
    }
}

impl Turns {
    /// Places for a request's tasks to wait in, if one of them [takes a turn](takes_a_turn).
    ///
    /// # Errors
    /// Too many wait.
    pub(crate) fn line_up(
        &self,
        tasks: &[v1::TaskSpec],
    ) -> Result<Option<SemaphorePermit<'_>>, Fault> {
        if !tasks.iter().any(takes_a_turn) {
            return Ok(None);
        }
        let parts: usize = tasks.iter().map(|task| 1 + task.steps.len()).sum();
        let parts = parts.saturating_sub(FREE_PARTS);
        self.places.try_acquire_many(parts.min(PARTS_MAX) as u32).map(Some).map_err(|_| {
            let detail =
                "too many schedules and workflow steps are waiting for validation; retry later";
            Fault::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
        })
    }

    /// Waits until few others look over all schedules.
    pub(crate) async fn survey(&self) -> Option<SemaphorePermit<'_>> {
        self.surveys.acquire().await.ok()
    }

    /// Waits until all else that can go on has. The turn lasts up to the next wait.
    pub(crate) async fn wait(&self) {
        let _turn = self.turn.lock().await;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_wait_in_bounded_numbers_and_keep_no_small_one_out() {
        let turns = Turns::default();
        let zoned = v1::TaskSpec { timezone: "Mars".into(), ..v1::TaskSpec::default() };
        let steps = vec![v1::Step::default(); PARTS_MAX + FREE_PARTS];
        let large = [v1::TaskSpec { steps, ..zoned.clone() }];
        let held = [turns.line_up(&large), turns.line_up(&large)];
        assert!(held.iter().all(Result::is_ok) && turns.line_up(&large).is_err());
        assert!(turns.line_up(&[zoned]).is_ok_and(|place| place.is_some()));
        assert!(turns.line_up(&[v1::TaskSpec::default()]).is_ok_and(|place| place.is_none()));
    }
}
