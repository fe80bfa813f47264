//! What waits for one worker. The network takes it when the worker reads, which a hostile one never does.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use dtask_core::frame::{Assignment, LeaderFrame};
use tokio::sync::mpsc::{self, Receiver, Sender};

/// Frames that wait for one worker; one further behind loses its session.
const FRAMES_MAX: usize = 1_024;
/// What the attempts may weigh that still wait when a session is over. Its successor gets them anyway.
const LEFT_BYTES_MAX: usize = 1 << 20;

/// The host's end. The session ends with it.
#[derive(Debug)]
pub struct Saying {
    frames: Sender<LeaderFrame>,
    waiting: Weak<Mutex<Receiver<LeaderFrame>>>,
}

/// The network's end.
#[derive(Debug)]
pub struct Hearing(Arc<Mutex<Receiver<LeaderFrame>>>);

/// Both ends.
pub(super) fn session() -> (Saying, Hearing) {
    let (frames, waiting) = mpsc::channel(FRAMES_MAX);
    let waiting = Arc::new(Mutex::new(waiting));
    (Saying { frames, waiting: Arc::downgrade(&waiting) }, Hearing(waiting))
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Saying {
    /// False when the worker is gone, or too far behind.
    pub(super) fn say(&self, frame: LeaderFrame) -> bool {
        self.frames.try_send(frame).is_ok()
    }
}

impl Drop for Saying {
    /// Else each Hello on a new stream would leave a copy of all payloads behind on the old one.
    fn drop(&mut self) {
        let Some(waiting) = self.waiting.upgrade() else { return };
        let mut waiting = lock(&waiting);
        let left: Vec<_> = std::iter::from_fn(|| waiting.try_recv().ok()).collect();
        let attempts = left.iter().flat_map(|frame| match frame {
            LeaderFrame::Open(attempts) => &attempts[..],
            _ => &[],
        });
        // All or nothing: a worker never hears a frame without those before it.
        if attempts.map(Assignment::weight).sum::<usize>() <= LEFT_BYTES_MAX {
            left.into_iter().for_each(|frame| _ = self.say(frame));
        }
    }
}

impl Hearing {
    /// The next frame; `None` when the session is over.
    pub fn poll_recv(&self, context: &mut Context<'_>) -> Poll<Option<LeaderFrame>> {
        lock(&self.0).poll_recv(context)
    }

    /// The same, awaited.
    pub async fn recv(&self) -> Option<LeaderFrame> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_session_that_is_over_keeps_its_last_words_and_no_megabytes() {
        for (bytes, kept) in [(LEFT_BYTES_MAX, true), (LEFT_BYTES_MAX + 1, false)] {
            let (saying, hearing) = session();
            let attempt = Assignment { payload: vec![0; bytes].into(), ..Assignment::default() };
            let frames = [LeaderFrame::Open(vec![attempt]), LeaderFrame::Dismiss];
            assert!(frames.iter().all(|frame| saying.say(frame.clone())));
            drop(saying);
            for frame in frames {
                assert!(hearing.recv().await == kept.then_some(frame));
            }
        }
    }
}
