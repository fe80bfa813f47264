//! The bounded queue of frames from the node to one worker. The network drains it only as the
//! worker reads, and a hostile worker may never read.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use dtask_core::frame::{Assignment, LeaderFrame};
use dtask_core::id::Token;
use tokio::sync::mpsc::{self, Receiver, Sender};

use crate::edge::quota::{ConnectionQuota, MemoryCharge};
use crate::threads::WakeBatcher;

/// The queue's capacity. A worker that falls further behind loses its session. Each input of an
/// event-loop iteration can produce 3 frames.
const FRAMES_MAX: usize = 8_192;
/// A worker with more queued bytes than this is behind. If its session then closes, the queue is
/// discarded, because the next session receives the attempts again.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Sending a smaller attempt twice costs less than remembering every one.
const LARGE_ATTEMPT_BYTES: usize = 4 << 10;
/// How many large attempts a session remembers: a full HTTP/2 window of the smallest.
const LARGE_ATTEMPTS_MAX: usize = 2_048;

type Waiting = Receiver<(LeaderFrame, MemoryCharge)>;

/// The event loop's end of the queue. Dropping it closes the session.
#[derive(Debug)]
pub struct FrameSender {
    frames: Sender<(LeaderFrame, MemoryCharge)>,
    queue: Weak<FrameQueue>,
    /// The newest large attempts that were sent in this session.
    sent: Mutex<BTreeSet<Token>>,
    quota: Option<Arc<ConnectionQuota>>,
}

/// The end of the queue that the worker's gRPC stream reads.
#[derive(Debug)]
pub struct FrameReceiver(Arc<FrameQueue>);

#[derive(Debug)]
struct FrameQueue {
    waiting: Mutex<Waiting>,
    wakes: Mutex<WakeBatcher>,
    bytes: AtomicUsize,
}

/// Creates the queue. Queued bytes are charged to the connection's quota.
pub(super) fn frame_channel(quota: Option<Arc<ConnectionQuota>>) -> (FrameSender, FrameReceiver) {
    let (frames, waiting) = mpsc::channel(FRAMES_MAX);
    let queue = Arc::new(FrameQueue {
        waiting: Mutex::new(waiting),
        wakes: Mutex::default(),
        bytes: AtomicUsize::new(0),
    });
    (
        FrameSender { frames, queue: Arc::downgrade(&queue), sent: Mutex::default(), quota },
        FrameReceiver(queue),
    )
}

impl FrameQueue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FrameSender {
    /// Queues a frame. Returns false if the worker has disconnected or the queue is full.
    pub(super) fn send(&self, mut frame: LeaderFrame) -> bool {
        let Some(queue) = self.queue.upgrade() else { return false };
        if let LeaderFrame::Open(attempts) = &mut frame {
            attempts.retain(|attempt| !self.is_large_repeat(attempt));
            if attempts.is_empty() {
                return true;
            }
        }
        let bytes = frame.size_bytes();
        queue.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.frames.try_send((frame, MemoryCharge::new(self.quota.as_ref(), bytes))).is_ok()
    }

    /// The leader resends an attempt until a heartbeat lists it. On a slow link the first copy is
    /// then still in transit, and the worker would ignore the others (P7.5).
    fn is_large_repeat(&self, attempt: &Assignment) -> bool {
        if attempt.size_bytes() < LARGE_ATTEMPT_BYTES {
            return false;
        }
        let mut sent = self.sent.lock().unwrap_or_else(PoisonError::into_inner);
        let is_repeat = !sent.insert(attempt.token);
        if sent.len() > LARGE_ATTEMPTS_MAX {
            sent.pop_first();
        }
        is_repeat
    }

    /// Whether the worker should get no further attempts for now.
    pub(super) fn is_behind(&self) -> bool {
        let queue = self.queue.upgrade();
        queue.is_some_and(|queue| queue.bytes.load(Ordering::Relaxed) > WAITING_BYTES_MAX)
    }
}

impl Drop for FrameSender {
    /// Discards a large backlog. Otherwise each Hello on a new stream would leave a copy of all
    /// payloads on the old one. All frames go together, so that a worker never sees a gap.
    fn drop(&mut self) {
        if let Some(queue) = self.queue.upgrade().filter(|_| self.is_behind()) {
            let mut waiting = queue.waiting();
            while waiting.try_recv().is_ok() {}
        }
    }
}

impl FrameReceiver {
    /// Polls for the next frame. Returns `None` once the session has closed.
    pub fn poll_recv(&self, context: &mut Context<'_>) -> Poll<Option<LeaderFrame>> {
        let taken = |(frame, _): (LeaderFrame, MemoryCharge)| {
            self.0.bytes.fetch_sub(frame.size_bytes(), Ordering::Relaxed);
            frame
        };
        let mut wakes = self.0.wakes.lock().unwrap_or_else(PoisonError::into_inner);
        let frame = wakes.poll(context, |context| self.0.waiting().poll_recv(context));
        frame.map(|frame| frame.map(taken))
    }

    pub async fn recv(&self) -> Option<LeaderFrame> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn open(bytes: usize) -> LeaderFrame {
        let payload = vec![0; bytes].into();
        LeaderFrame::Open(vec![Assignment { payload, ..Assignment::default() }])
    }

    #[tokio::test]
    async fn closed_session_delivers_a_small_backlog_and_drops_a_large_one() {
        for (bytes, kept) in [(WAITING_BYTES_MAX / 2, true), (WAITING_BYTES_MAX, false)] {
            let (sender, receiver) = frame_channel(None);
            let frames = [open(bytes), LeaderFrame::Dismiss];
            assert!(frames.iter().all(|frame| sender.send(frame.clone())));
            drop(sender);
            for frame in frames {
                assert!(receiver.recv().await == kept.then_some(frame));
            }
        }
    }

    #[tokio::test]
    async fn large_attempt_is_sent_once_per_session() {
        let (sender, receiver) = frame_channel(None);
        let frames = [open(LARGE_ATTEMPT_BYTES), open(LARGE_ATTEMPT_BYTES), LeaderFrame::Dismiss];
        assert!(frames.into_iter().all(|frame| sender.send(frame)));
        assert!(receiver.recv().await == Some(open(LARGE_ATTEMPT_BYTES)));
        assert!(receiver.recv().await == Some(LeaderFrame::Dismiss));
    }

    #[tokio::test]
    async fn worker_is_behind_until_its_backlog_is_read() {
        let (sender, receiver) = frame_channel(None);
        assert!(sender.send(open(WAITING_BYTES_MAX)) && sender.is_behind());
        assert!(receiver.recv().await.is_some() && !sender.is_behind());
    }
}
