//! Carries single submits and their pushed results on one `SubmitWithResults` stream.
//!
//! Concurrent submits share a message. The stream makes only the first try of a request, and the
//! client's usual retry loop handles every failure.

mod exchange;
pub(crate) mod push;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use dtask_client::Services;
use dtask_proto::v1;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use self::exchange::{BATCH_TASKS_MAX, Entry};
use self::push::{Demand, PushSender};

/// A larger task has a call of its own, which keeps a shared message below 1 MiB.
const STREAMED_BYTES_MAX: usize = 10_000;

/// The stream of the connection that a client has used last.
#[derive(Debug, Default)]
pub(crate) struct SubmitStream {
    /// The connection, and the queue of its stream.
    current: Mutex<Option<(u64, mpsc::Sender<Entry>)>>,
    /// After a failure, no stream is opened before this time, on any connection.
    paused_until: Arc<Mutex<Option<Instant>>>,
    pub(crate) demand: Demand,
}

impl SubmitStream {
    /// Returns `None` if the node has certainly not applied the task, which then needs its own call.
    pub(crate) async fn send(
        &self,
        to: &Services,
        spec: &v1::TaskSpec,
        push: PushSender,
    ) -> Option<Result<v1::SubmitTaskResponse, Status>> {
        // The first two can take long, and would hold up the submits behind them.
        let is_quick = spec.steps.is_empty()
            && spec.after_task.is_empty()
            && spec.encoded_len() <= STREAMED_BYTES_MAX;
        if !is_quick {
            return None;
        }
        let (reply, replied) = oneshot::channel();
        let push = self.demand.add().then_some(push);
        self.enqueue(to, Entry { spec: Box::new(spec.clone()), reply, push });
        replied.await.ok()
    }

    /// Drops the entry if there is no stream for it, or if a whole batch is already waiting.
    fn enqueue(&self, to: &Services, entry: Entry) {
        if lock(&self.paused_until).is_some_and(|until| Instant::now() < until) {
            return;
        }
        let mut current = lock(&self.current);
        current.take_if(|(connection, queue)| *connection != to.connection || queue.is_closed());
        let (_, queue) = current.get_or_insert_with(|| {
            let (queue, mut entries) = mpsc::channel(BATCH_TASKS_MAX);
            let (tasks, paused_until) = (to.tasks.clone(), self.paused_until.clone());
            tokio::spawn(async move {
                if let Some(pause) = exchange::run(tasks, &mut entries).await {
                    *lock(&paused_until) = Some(Instant::now() + pause);
                }
            });
            (to.connection, queue)
        });
        drop(queue.try_send(entry));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
