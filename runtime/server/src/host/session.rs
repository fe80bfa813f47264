//! What waits for one worker. The network takes it when the worker reads, which a hostile one never does.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use dtask_core::frame::{Assignment, LeaderFrame};
use dtask_core::id::Token;
use tokio::sync::mpsc::{self, Receiver, Sender};

use crate::edge::quota::{Tab, Weight};

/// Frames that wait for one worker; one further behind loses its session. Each arrival of a turn may make three.
const FRAMES_MAX: usize = 8_192;
/// With more than this waiting a worker is behind. No more is left when its session is over, either: its
/// successor gets the attempts anyway.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Sending a smaller attempt twice costs less than remembering every one.
const LARGE_ATTEMPT_BYTES: usize = 4 << 10;
/// How many large attempts a session remembers: a full HTTP/2 window of the smallest.
const LARGE_ATTEMPTS_MAX: usize = 2_048;

type Waiting = Receiver<(LeaderFrame, Weight)>;

/// The host's end. The session ends with it.
#[derive(Debug)]
pub struct Saying {
    frames: Sender<(LeaderFrame, Weight)>,
    hearing: Weak<Queue>,
    /// The newest large attempts that were sent in this session.
    sent: Mutex<BTreeSet<Token>>,
    tab: Option<Arc<Tab>>,
}

/// The network's end.
#[derive(Debug)]
pub struct Hearing(Arc<Queue>);

#[derive(Debug)]
struct Queue {
    waiting: Mutex<Waiting>,
    bytes: AtomicUsize,
}

/// Both ends; what waits is noted on `tab`.
pub(super) fn session(tab: Option<Arc<Tab>>) -> (Saying, Hearing) {
    let (frames, waiting) = mpsc::channel(FRAMES_MAX);
    let queue = Arc::new(Queue { waiting: Mutex::new(waiting), bytes: AtomicUsize::new(0) });
    (
        Saying { frames, hearing: Arc::downgrade(&queue), sent: Mutex::default(), tab },
        Hearing(queue),
    )
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Saying {
    /// False when the worker is gone, or too far behind.
    pub(super) fn say(&self, mut frame: LeaderFrame) -> bool {
        let Some(queue) = self.hearing.upgrade() else { return false };
        if let LeaderFrame::Open(attempts) = &mut frame {
            attempts.retain(|attempt| !self.is_large_repeat(attempt));
            if attempts.is_empty() {
                return true;
            }
        }
        let bytes = frame.weight();
        queue.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.frames.try_send((frame, Weight::on(self.tab.as_ref(), bytes))).is_ok()
    }

    /// The leader resends an attempt until a heartbeat lists it. On a slow link the first copy is
    /// then still in transit, and the worker would ignore the others (P7.5).
    fn is_large_repeat(&self, attempt: &Assignment) -> bool {
        if attempt.weight() < LARGE_ATTEMPT_BYTES {
            return false;
        }
        let mut sent = self.sent.lock().unwrap_or_else(PoisonError::into_inner);
        let is_repeat = !sent.insert(attempt.token);
        if sent.len() > LARGE_ATTEMPTS_MAX {
            sent.pop_first();
        }
        is_repeat
    }

    /// Whether the worker is to be given no further attempts for now.
    pub(super) fn is_behind(&self) -> bool {
        let queue = self.hearing.upgrade();
        queue.is_some_and(|queue| queue.bytes.load(Ordering::Relaxed) > WAITING_BYTES_MAX)
    }
}

impl Drop for Saying {
    /// Else each Hello on a new stream would leave a copy of all payloads behind on the old one. All or
    /// nothing: a worker never hears a frame without those before it.
    fn drop(&mut self) {
        if let Some(queue) = self.hearing.upgrade().filter(|_| self.is_behind()) {
            let mut waiting = queue.waiting();
            while waiting.try_recv().is_ok() {}
        }
    }
}

impl Hearing {
    /// The next frame; `None` when the session is over.
    pub fn poll_recv(&self, context: &mut Context<'_>) -> Poll<Option<LeaderFrame>> {
        let taken = |(frame, _): (LeaderFrame, Weight)| {
            self.0.bytes.fetch_sub(frame.weight(), Ordering::Relaxed);
            frame
        };
        self.0.waiting().poll_recv(context).map(|frame| frame.map(taken))
    }

    /// The same, awaited.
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
    async fn a_session_that_is_over_keeps_its_last_words_and_no_megabytes() {
        for (bytes, kept) in [(WAITING_BYTES_MAX / 2, true), (WAITING_BYTES_MAX, false)] {
            let (saying, hearing) = session(None);
            let frames = [open(bytes), LeaderFrame::Dismiss];
            assert!(frames.iter().all(|frame| saying.say(frame.clone())));
            drop(saying);
            for frame in frames {
                assert!(hearing.recv().await == kept.then_some(frame));
            }
        }
    }

    #[tokio::test]
    async fn large_attempt_is_sent_once_per_session() {
        let (saying, hearing) = session(None);
        let frames = [open(LARGE_ATTEMPT_BYTES), open(LARGE_ATTEMPT_BYTES), LeaderFrame::Dismiss];
        assert!(frames.into_iter().all(|frame| saying.say(frame)));
        assert!(hearing.recv().await == Some(open(LARGE_ATTEMPT_BYTES)));
        assert!(hearing.recv().await == Some(LeaderFrame::Dismiss));
    }

    #[tokio::test]
    async fn a_worker_is_behind_until_the_network_has_taken_its_megabyte() {
        let (saying, hearing) = session(None);
        assert!(saying.say(open(WAITING_BYTES_MAX)) && saying.is_behind());
        assert!(hearing.recv().await.is_some() && !saying.is_behind());
    }
}
