//! Calendars are read one at a time, between a node's other work. To read one, or to find the time zone that
//! was meant, takes up to milliseconds; a batch has ten thousand, and gRPC is served by the thread that sends
//! raft's heartbeats.

use dtask_proto::{PARTS_MAX, v1};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tonic::Code;

use crate::api::{Fault, Reason};

/// Whose turn it is, on one runtime.
#[derive(Debug)]
pub(super) struct Turns {
    turn: Mutex<()>,
    /// Tasks and steps that may wait meanwhile: each weighs far more than it did on the wire.
    places: Semaphore,
}

impl Default for Turns {
    fn default() -> Self {
        Self { turn: Mutex::new(()), places: Semaphore::new(2 * PARTS_MAX) }
    }
}

impl Turns {
    /// Places for a request's tasks to wait in, if one of them has a calendar.
    ///
    /// # Errors
    /// Too many wait.
    pub(super) fn line_up(
        &self,
        tasks: &[v1::TaskSpec],
    ) -> Result<Option<SemaphorePermit<'_>>, Fault> {
        if tasks.iter().all(|task| task.cron_expr.is_empty()) {
            return Ok(None);
        }
        let parts: usize = tasks.iter().map(|task| 1 + task.steps.len()).sum();
        self.places.try_acquire_many(parts.min(PARTS_MAX) as u32).map(Some).map_err(|_| {
            let detail = "too many schedules wait to be checked; nothing was done: try again";
            Fault::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
        })
    }

    /// Waits until all else that can go on has. The turn lasts up to the next wait.
    pub(super) async fn wait(&self) {
        let _turn = self.turn.lock().await;
        tokio::task::yield_now().await;
    }
}
