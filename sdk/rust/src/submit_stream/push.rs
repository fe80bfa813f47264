//! Results that a node sends without being asked. They are a shortcut: a reader that gets none asks.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// A pushed result is used only this soon after its submit, because another process may rerun the task.
const USABLE_FOR: Duration = Duration::from_millis(250);
/// A client stops asking for pushes after this many submits in a row without a read that could use one.
const UNREAD_MAX: usize = 1_000;

/// Counts the requests of this process that may have given a task a later run, or removed it.
static CHANGES: AtomicU64 = AtomicU64::new(0);

/// Keep this during a request that may outdate a result. It discards all unread results when it
/// is created, and again when it is dropped.
pub(crate) struct Outdating(());

impl Outdating {
    pub(crate) fn begin() -> Self {
        CHANGES.fetch_add(1, Ordering::SeqCst);
        Self(())
    }
}

impl Drop for Outdating {
    fn drop(&mut self) {
        CHANGES.fetch_add(1, Ordering::SeqCst);
    }
}

/// Whether a client's program reads results soon after its submits.
#[derive(Debug, Default)]
pub(crate) struct Demand(AtomicUsize);

impl Demand {
    /// Counts a submit, and returns whether its result should be pushed.
    pub(super) fn add(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) < UNREAD_MAX
    }
}

/// The result of the run that a submit created.
#[derive(Debug)]
pub(crate) struct Pushed {
    pub(crate) id: String,
    pub(crate) output: Vec<u8>,
}

/// Dropping it tells the reader to ask for the result.
#[derive(Debug)]
pub(crate) struct PushSender(AssertUnwindSafe<oneshot::Sender<Pushed>>);

impl PushSender {
    pub(super) fn send(self, pushed: Pushed) {
        drop(self.0.0.send(pushed));
    }
}

/// The place for one task's result.
#[derive(Debug)]
pub(crate) struct Push {
    receiver: Mutex<Option<oneshot::Receiver<Pushed>>>,
    until: Instant,
    changes: u64,
}

impl Push {
    /// Call this before the task is submitted.
    pub(crate) fn new() -> (PushSender, Self) {
        let (sender, receiver) = oneshot::channel();
        let (until, changes) = (Instant::now() + USABLE_FOR, CHANGES.load(Ordering::SeqCst));
        let push = Self { receiver: Mutex::new(Some(receiver)), until, changes };
        (PushSender(AssertUnwindSafe(sender)), push)
    }

    /// Waits for the push without a time limit.
    #[cfg(test)]
    pub(crate) async fn arrived(self) -> Option<Pushed> {
        self.receiver.into_inner().ok()??.await.ok()
    }

    /// Returns the result at most once, or `None` if it has to be asked for. It needs tokio's timer.
    pub(crate) async fn take(&self, demand: &Demand) -> Option<Pushed> {
        let receiver = self.receiver.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        let is_current = || self.changes == CHANGES.load(Ordering::SeqCst);
        let left = self.until.checked_duration_since(Instant::now()).filter(|_| is_current())?;
        demand.0.store(0, Ordering::Relaxed);
        tokio::time::timeout(left, receiver).await.ok()?.ok().filter(|_| is_current())
    }
}
