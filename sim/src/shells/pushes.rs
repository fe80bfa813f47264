//! A client that submits over `SubmitWithResults` at random nodes, and checks each pushed result
//! against the log (S94). It also deletes, reruns and resubmits its tasks, so that an id has several
//! incarnations and a task several runs.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::id::Token;
use dtask_core::rng::Rng;
use dtask_core::spec::AttemptOutcome;
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use futures_util::stream;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::clock::at;
use super::cluster::{self, SimCluster};
use super::coverage;
use super::load::{self, SharedReplyChecker};
use super::monitor::Monitor;
use super::request::{ClientRequest, batch_reply};
use super::specs::{self, When};
use crate::check::ledger::RecordKind;
use crate::check::{Verdict, hold};

/// The client's number in task ids and in the trace.
const WHO: usize = 80;
/// How long the client stays at one node, unless the stream breaks first.
const STREAM_TIME: Duration = Duration::from_secs(10);

struct PushClient {
    cluster: Arc<SimCluster>,
    checker: SharedReplyChecker,
    rng: Rng,
    tasks: Vec<v1::TaskSpec>,
}

/// Runs the client until the faults end.
pub(super) async fn client(cluster: Arc<SimCluster>, checker: SharedReplyChecker) {
    let rng = Rng::new(cluster.draw.seed).fork("pushes");
    let mut client = PushClient { cluster, checker, rng, tasks: Vec::new() };
    while !client.should_stop() {
        let _ended = timeout(STREAM_TIME, client.use_stream()).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

impl PushClient {
    fn should_stop(&self) -> bool {
        let books = self.cluster.monitor.books();
        books.healed || books.failure.is_some()
    }

    /// Returns `None` when the stream breaks.
    async fn use_stream(&mut self) -> Option<()> {
        let place = self.rng.below(self.cluster.draw.nodes as u64) as usize;
        let address = cluster::grpc(place).to_string();
        let channel = ClientConfig::default().connect(&address).await.ok()?;
        let (requests, mut queued) = mpsc::unbounded_channel();
        let queued = stream::poll_fn(move |context| queued.poll_recv(context));
        let mut stub = TaskServiceClient::new(channel);
        let mut responses = stub.submit_with_results(queued).await.ok()?.into_inner();
        let (mut unanswered, mut owed) = (VecDeque::new(), BTreeSet::new());
        while !self.should_stop() {
            let tasks = self.next_batch().await;
            let question = ClientRequest::Batch(tasks.clone());
            load::invoked(&self.cluster, &question);
            unanswered.push_back((at(), question));
            let batch =
                v1::SubmitWithResultsRequest { tasks, push_results: true, ..Default::default() };
            requests.send(batch).ok()?;
            let until = Instant::now() + Duration::from_millis(self.rng.below(2_000));
            let left = || until.saturating_duration_since(Instant::now());
            while let Ok(response) = timeout(left(), responses.message()).await {
                let response = response.ok()??;
                if let Some(batch) = response.batch {
                    let accepted = batch.results.iter().filter_map(|it| it.accepted.as_ref());
                    owed.extend(accepted.filter(|it| it.created).map(|it| it.incarnation));
                    let (asked_at, question) =
                        unanswered.pop_front().expect("a batch has one response");
                    let answer = batch_reply(batch);
                    load::check_reply(
                        &self.cluster,
                        &self.checker,
                        WHO,
                        asked_at,
                        &question,
                        &answer,
                    );
                }
                let mut books = self.cluster.monitor.books();
                for pushed in response.pushed {
                    let verdict = s94_push_is_true(&mut books, place, &mut owed, &pushed);
                    books.record_verdict(verdict);
                }
            }
        }
        Some(())
    }

    /// New tasks, and sometimes an earlier one that was just deleted or triggered.
    async fn next_batch(&mut self) -> Vec<v1::TaskSpec> {
        let mut batch = Vec::new();
        if let Some(old) = self.tasks.last().cloned().filter(|_| self.rng.chance(1, 3)) {
            let change = match self.rng.chance(1, 2) {
                true => ClientRequest::Delete(old.id.clone(), true),
                false => ClientRequest::Trigger(old.id.clone()),
            };
            load::send_once(&self.cluster, &self.checker, WHO, &mut self.rng, &change).await;
            batch.push(old);
        }
        for _ in 0..=self.rng.below(3) {
            let task = specs::draw(&mut self.rng, WHO, self.tasks.len() as u64, 16, When::Now);
            self.tasks.push(task.clone());
            batch.push(task);
        }
        batch
    }
}

/// S94: a stream pushes only tasks that it has reported as created, each at most once. A result is
/// that of the successful attempt of the task's first run.
fn s94_push_is_true(
    books: &mut Monitor,
    place: usize,
    owed: &mut BTreeSet<u64>,
    pushed: &v1::PushedResult,
) -> Verdict {
    let serial = pushed.incarnation;
    hold!("S94", owed.remove(&serial), "task {serial} is pushed twice, or before its response");
    let ledger = books.chain.ledger();
    let has_ended = ledger.record(serial).is_some_and(|task| {
        task.done.is_some() || task.deleted || !matches!(task.kind, RecordKind::OneOff)
    });
    hold!("S94", has_ended, "task {serial} is pushed before its end");
    if !pushed.has_output {
        books.seen.hit(coverage::PUSHED_NO_RESULT);
        return Ok(());
    }
    // A handler returns its fencing token.
    let token = str::from_utf8(&pushed.output).ok().and_then(|text| text.parse().ok());
    let is_own = token.and_then(|token| ledger.attempt(Token(token))).is_some_and(|attempt| {
        attempt.serial == serial && attempt.outcome == Some(AttemptOutcome::Succeeded)
    });
    hold!("S94", is_own, "task {serial} is pushed with the result {:?}", pushed.output);
    let is_leader = books.current_leader() == Some(place);
    books.seen.hit(if is_leader {
        coverage::PUSHED_BY_LEADER
    } else {
        coverage::PUSHED_BY_FOLLOWER
    });
    Ok(())
}
