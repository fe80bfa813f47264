//! Batches the wake-ups between a node's threads.
//!
//! Waking a task of another runtime is a system call, and the woken thread may preempt the caller.
//! Replying to 500 requests would then switch threads 500 times. Instead, each thread has a relay
//! task, which runs after the tasks that are already runnable, and wakes each other thread once.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

use tokio::sync::Notify;

thread_local!(static RELAY: OnceCell<Arc<Relay>> = const { OnceCell::new() });

/// The pending wake-ups of one thread. Each waiting task adds at most one per event.
#[derive(Debug, Default)]
struct Relay {
    /// Tasks of other threads that this thread has woken.
    outgoing: Mutex<Vec<Arc<RelayedWaker>>>,
    /// Tasks of this thread that other threads have woken.
    incoming: Mutex<Vec<Waker>>,
    has_work: Notify,
}

#[derive(Debug)]
struct RelayedWaker {
    /// The relay of the task's thread.
    home: Arc<Relay>,
    task: Waker,
}

/// Makes the calling thread take part in batching. The thread must spawn the returned task.
pub(super) fn relay_for_this_thread() -> impl Future<Output = ()> + Send {
    let relay = RELAY.with(|relay| relay.get_or_init(Arc::default).clone());
    async move {
        let _guard = ClearOnDrop(&relay);
        let (mut outgoing, mut incoming) = (Vec::new(), Vec::new());
        loop {
            relay.has_work.notified().await;
            std::mem::swap(&mut outgoing, &mut *lock(&relay.outgoing));
            for waker in &outgoing {
                lock(&waker.home.incoming).push(waker.task.clone());
            }
            // Only now, so that the other thread finds the whole batch.
            outgoing.sort_unstable_by_key(|waker| Arc::as_ptr(&waker.home));
            outgoing.dedup_by_key(|waker| Arc::as_ptr(&waker.home));
            outgoing.drain(..).for_each(|waker| waker.home.has_work.notify_one());
            std::mem::swap(&mut incoming, &mut *lock(&relay.incoming));
            incoming.drain(..).for_each(Waker::wake);
        }
    }
}

/// Empties the lists of a stopping thread, so that two relays do not keep each other alive.
struct ClearOnDrop<'a>(&'a Relay);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        let outgoing = std::mem::take(&mut *lock(&self.0.outgoing));
        let incoming = std::mem::take(&mut *lock(&self.0.incoming));
        drop((outgoing, incoming));
    }
}

impl Wake for RelayedWaker {
    fn wake(self: Arc<Self>) {
        match this_relay().filter(|relay| !Arc::ptr_eq(relay, &self.home)) {
            Some(relay) => {
                lock(&relay.outgoing).push(self);
                relay.has_work.notify_one();
            }
            None => self.task.wake_by_ref(),
        }
    }
}

/// Polls with a waker whose calls from other threads of the node are batched.
#[derive(Debug, Default)]
pub(crate) struct WakeBatcher(Option<(Arc<RelayedWaker>, Waker)>);

impl WakeBatcher {
    pub(crate) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> T,
    ) -> T {
        if self.0.as_ref().is_none_or(|(relayed, _)| !relayed.task.will_wake(context.waker())) {
            self.0 = this_relay().map(|home| {
                let relayed = Arc::new(RelayedWaker { home, task: context.waker().clone() });
                (relayed.clone(), Waker::from(relayed))
            });
        }
        match &self.0 {
            Some((_, waker)) => poll(&mut Context::from_waker(waker)),
            None => poll(context),
        }
    }
}

/// Awaits `future`, and batches the wake-ups that it gets from other threads of the node.
pub(crate) async fn batched<F: Future>(future: F) -> F::Output {
    let (mut future, mut batcher) = (pin!(future), WakeBatcher::default());
    poll_fn(|context| batcher.poll(context, |context| future.as_mut().poll(context))).await
}

fn this_relay() -> Option<Arc<Relay>> {
    RELAY.try_with(|relay| relay.get().cloned()).ok().flatten()
}

fn lock<T>(list: &Mutex<T>) -> MutexGuard<'_, T> {
    list.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::threads::{NodeThreads, ThreadLayout};

    #[test]
    fn other_thread_is_woken_only_after_the_running_task_yields() {
        let threads = NodeThreads::start(ThreadLayout::SMALLEST).expect("threads can start");
        let io = threads.spawners().first_io().clone();
        let woken = Arc::new(AtomicUsize::new(0));
        let (replies, tasks): (Vec<_>, Vec<_>) = std::iter::repeat_with(|| {
            let ((reply, waiting), woken) = (oneshot::channel::<()>(), woken.clone());
            let task = batched(waiting);
            (reply, io.spawn(async move { (task.await, woken.fetch_add(1, Ordering::SeqCst)) }))
        })
        .take(100)
        .unzip();
        // Blocks until the I/O thread has run all the tasks that are runnable now.
        let settle = || {
            let (done, finished) = std::sync::mpsc::channel();
            io.spawn(async move { done.send(()) });
            finished.recv().expect("the thread runs");
        };
        threads.run(async {
            settle();
            replies.into_iter().for_each(|reply| reply.send(()).expect("its task waits"));
            settle();
            assert_eq!(woken.load(Ordering::SeqCst), 0);
            futures_util::future::join_all(tasks).await;
        });
        assert_eq!(woken.load(Ordering::SeqCst), 100);
    }

    #[test]
    fn no_wake_up_is_lost_between_busy_threads() {
        let layout = ThreadLayout::new(2, std::num::NonZeroUsize::new(3));
        let threads = NodeThreads::start(layout).expect("threads can start");
        let (requests, mut inbox) = mpsc::channel::<oneshot::Sender<()>>(4);
        for io in threads.spawners().io.iter().cycle().take(12) {
            let requests = requests.clone();
            io.spawn(batched(async move {
                for _ in 0..200 {
                    let (reply, waiting) = oneshot::channel();
                    requests.send(reply).await.expect("the core thread runs");
                    waiting.await.expect("the core thread replies");
                }
            }));
        }
        drop(requests);
        let replied = threads.run(batched(async {
            let mut replied = 0;
            while let Some(reply) = inbox.recv().await {
                replied += usize::from(reply.send(()).is_ok());
            }
            replied
        }));
        assert_eq!(replied, Some(12 * 200));
    }
}
