//! `SubmitStream` and `SubmitWithResults`: batches that are accepted in order, with several in flight.

use std::sync::Arc;
use std::task::Poll;

use dtask_client::api::ApiError;
use dtask_client::net::WINDOW_BYTES;
use dtask_core::limits;
use dtask_proto::v1;
use futures_util::stream::{BoxStream, FuturesOrdered};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle};
use tonic::{Request, Status, Streaming};

use crate::edge::listener;
use crate::edge::quota::{ConnectionQuota, MemoryCharge};
use crate::service::{Api, BatchOrder, batch_bytes};

/// The batches of one stream in flight: enough to keep the log busy while responses travel,
/// and too few for one client to fill the inbox.
const STREAM_BATCHES_MAX: usize = 32;

/// The decoded size of its batches in flight above which a stream stops reading.
const STREAM_BYTES_MAX: usize = limits::MESSAGE_BYTES_MAX;

/// The eighths of its quota above which a token opens no `SubmitStream`. The streams that it has
/// need the rest for their batches.
const NEW_STREAM_EIGHTHS: usize = 4;

const MESSAGE_PREFIX_BYTES: usize = 5;

/// A task that works for a stream. It is aborted when the stream is dropped.
struct StreamTask<T>(JoinHandle<T>);

impl<T> StreamTask<T> {
    async fn join(&mut self) -> Result<T, JoinError> {
        (&mut self.0).await
    }
}

impl<T> Drop for StreamTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A request of either stream.
struct Batch {
    request: v1::SubmitTasksRequest,
    encoded_len: usize,
    push_results: bool,
}

impl From<v1::SubmitTasksRequest> for Batch {
    fn from(request: v1::SubmitTasksRequest) -> Self {
        Self { encoded_len: request.encoded_len(), request, push_results: false }
    }
}

impl From<v1::SubmitWithResultsRequest> for Batch {
    fn from(request: v1::SubmitWithResultsRequest) -> Self {
        let encoded_len = request.encoded_len();
        let v1::SubmitWithResultsRequest { tasks, request_id, push_results, retry } = request;
        Self {
            request: v1::SubmitTasksRequest { tasks, request_id, retry },
            encoded_len,
            push_results,
        }
    }
}

pub(super) fn without_results(
    api: Api,
    request: Request<Streaming<v1::SubmitTasksRequest>>,
) -> Result<impl Stream<Item = Result<v1::SubmitTasksResponse, Status>>, ApiError> {
    let quota = api.context().quota.as_ref();
    if let Some(quota) = quota {
        quota.account.check_held(NEW_STREAM_EIGHTHS)?;
    }
    // Under backpressure, the client's data fills the HTTP/2 window.
    let window = MemoryCharge::new(quota, WINDOW_BYTES as usize);
    let release = listener::request_releaser(&request);
    let answers = answers(api.clone(), request.into_inner().map_ok(Batch::from), release);
    Ok(answers.map_ok(move |(answer, _)| {
        let _as_long_as_the_stream = &window;
        api.localize(answer)
    }))
}

pub(super) fn with_results(
    api: Api,
    request: Request<Streaming<v1::SubmitWithResultsRequest>>,
) -> impl Stream<Item = Result<v1::SubmitWithResultsResponse, Status>> {
    let release = listener::request_releaser(&request);
    let batches = request.into_inner().map_ok(Batch::from).boxed();
    let batches = match api.context().quota.clone() {
        Some(quota) => read_ahead(batches, quota).boxed(),
        None => batches,
    };
    let mut answers = Box::pin(answers(api.clone(), batches, release));
    let (wanted, results) = api.pushed_results();
    let results = results.map(|pushed| Ok(v1::SubmitWithResultsResponse { batch: None, pushed }));
    let mut results = Box::pin(results);
    stream::poll_fn(move |context| {
        let Poll::Ready(answer) = answers.poll_next_unpin(context) else {
            return results.poll_next_unpin(context);
        };
        Poll::Ready(answer).map_ok(|(answer, push_results)| {
            // Only now, so that no result overtakes the response that names its incarnation.
            if push_results {
                wanted.add(&answer);
            }
            v1::SubmitWithResultsResponse { batch: Some(api.localize(answer)), pushed: Vec::new() }
        })
    })
}

/// Reads batches as they arrive, and fails once they exceed the token's quota. Every process of an
/// application has a stream, so the quota could not cover a full HTTP/2 window for each.
fn read_ahead(
    mut batches: BoxStream<'static, Result<Batch, Status>>,
    quota: Arc<ConnectionQuota>,
) -> impl Stream<Item = Result<Batch, Status>> {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let reader = StreamTask(tokio::spawn(async move {
        while let Some(batch) = batches.next().await {
            let charged = batch.and_then(|batch| {
                quota.check_room().map_err(|full| ApiError::from(full).into_status())?;
                let bytes = size_of::<Batch>() + batch_bytes(&batch.request);
                Ok((batch, MemoryCharge::new(Some(&quota), bytes)))
            });
            let has_failed = charged.is_err();
            if sender.send(charged).is_err() || has_failed {
                return;
            }
        }
    }));
    stream::poll_fn(move |context| {
        let _as_long_as_the_stream = &reader;
        receiver.poll_recv(context).map_ok(|(batch, _charge)| batch)
    })
}

/// Submits the batches. Yields each response, with qualified ids, and its batch's `push_results`.
fn answers(
    api: Api,
    batches: impl Stream<Item = Result<Batch, Status>> + Unpin,
    release: impl Fn(usize) + Clone + Send + 'static,
) -> impl Stream<Item = Result<(v1::SubmitTasksResponse, bool), Status>> {
    let (account, mut order) = (api.context().account.clone(), BatchOrder::default());
    let mut submit = move |batch: Result<Batch, Status>| {
        let (api, release, turn) = (api.clone(), release.clone(), order.next_turn());
        // Spawned, because the stream is not polled while its client does not read, and a
        // stalled batch that holds a gate's permit would block every other client's.
        StreamTask(tokio::spawn(async move {
            let Batch { request: batch, encoded_len, push_results } = batch?;
            let answer = api.submit_in_order(batch, turn).await;
            release(MESSAGE_PREFIX_BYTES + encoded_len);
            let answer = answer.map_err(ApiError::into_status)?;
            let held = answer.results.len() * size_of::<v1::SubmitResult>();
            let quota = api.context().quota.as_ref();
            let charge = quota.map(|_| MemoryCharge::new(quota, held + answer.encoded_len()));
            Ok(((answer, push_results), charge))
        }))
    };
    let mut batches = batches.fuse();
    let (mut in_flight, mut in_flight_bytes) = (FuturesOrdered::new(), 0);
    stream::poll_fn(move |context| {
        // A stream that stops reading has a batch in flight, whose response wakes it.
        while in_flight.is_empty()
            || (in_flight.len() < STREAM_BATCHES_MAX
                && in_flight_bytes < STREAM_BYTES_MAX
                && account.as_ref().is_none_or(|account| account.has_room_for_message()))
        {
            let Poll::Ready(Some(batch)) = batches.poll_next_unpin(context) else { break };
            let bytes = batch.as_ref().map_or(0, |batch| batch_bytes(&batch.request));
            let mut task = submit(batch);
            in_flight_bytes += bytes;
            in_flight.push_back(async move { (bytes, task.join().await) });
        }
        if in_flight.is_empty() && !batches.is_done() {
            return Poll::Pending;
        }
        in_flight.poll_next_unpin(context).map(|next| {
            let (bytes, answer) = next?;
            in_flight_bytes -= bytes;
            let answer = answer.unwrap_or_else(|_| Err(ApiError::stopping().into_status()));
            Some(answer.map(|(answer, _charge)| answer))
        })
    })
}
