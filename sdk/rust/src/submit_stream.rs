//! Carries single submits and their pushed results on one `SubmitWithResults` stream.
//!
//! Concurrent submits share a message. The stream makes only the first try of a request, and the
//! client's usual retry loop handles every failure.

mod exchange;
pub(crate) mod push;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use dtask_client::Services;
use dtask_proto::v1;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use self::exchange::Entry;
use self::push::{Demand, PushSender};

/// A larger task has a call of its own, which keeps a shared message below 1 MiB.
const STREAMED_BYTES_MAX: usize = 10_000;

/// The stream of the connection that a client has used last.
#[derive(Debug, Default)]
pub(crate) struct SubmitStream {
    current: Mutex<Option<Lane>>,
    pub(crate) demand: Demand,
}

#[derive(Debug)]
struct Lane {
    connection: u64,
    queue: mpsc::UnboundedSender<Entry>,
    /// Set when the stream ends: the time from which another may be opened.
    reopens_at: Arc<OnceLock<Instant>>,
}

impl SubmitStream {
    /// Returns `None` if the node has certainly not applied the task, which then needs its own call.
    pub(crate) async fn send(
        &self,
        to: &Services,
        spec: &v1::TaskSpec,
        push: PushSender,
    ) -> Option<Result<v1::SubmitTaskResponse, Status>> {
        // Batches are answered in order, and the first two can take long.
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

    /// Drops the entry if there is no stream for it.
    fn enqueue(&self, to: &Services, entry: Entry) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|lane| {
            lane.connection != to.connection
                || lane.reopens_at.get().is_some_and(|at| *at <= Instant::now())
        });
        let lane = current.get_or_insert_with(|| {
            let ((queue, entries), reopens_at) = (mpsc::unbounded_channel(), Arc::default());
            let (tasks, ended) = (to.tasks.clone(), Arc::<OnceLock<_>>::clone(&reopens_at));
            tokio::spawn(async move {
                let pause = exchange::run(tasks, entries).await;
                ended.get_or_init(|| Instant::now() + pause);
            });
            Lane { connection: to.connection, queue, reopens_at }
        });
        drop(lane.queue.send(entry));
    }
}
