//! Submits single tasks and batches. This is the hot path.

use std::time::Instant;

use dtask_client::api::{Fault, Reason};
use dtask_core::ask::{Accepted, Mutation, Rejection, Reply, Request};
use dtask_core::limits;
use dtask_core::spec::NewTask;
use dtask_proto::v1;
use tonic::Code;

use super::order::BatchTurn;
use crate::convert::{spec, views};
use crate::edge::context::RequestContext;
use crate::edge::pacing::takes_a_turn;
use crate::edge::quota::Weight;
use crate::service::forward::Kind;
use crate::service::key::{ID_MAX, Idempotency, REQUEST_ID_OF_BATCH_MAX};
use crate::service::{Api, No, has_memory_for, odd, refusal};

/// How many invalid tasks of a batch get all their field errors. Later ones get only the first.
const TOLD_IN_FULL_MAX: usize = 100;
/// The length to which those later messages are truncated.
const BRIEF_BYTES_MAX: usize = 300;

/// A spec as an idempotency key identifies it. A resent request may belong to another trace.
fn untraced(spec: &v1::TaskSpec) -> v1::TaskSpec {
    v1::TaskSpec { traceparent: String::new(), tracestate: String::new(), ..spec.clone() }
}

impl Api {
    pub async fn submit_task(
        &self,
        mut request: v1::SubmitTaskRequest,
    ) -> Result<v1::SubmitTaskResponse, Fault> {
        match request.delay.take() {
            Some(delay_ms) => Box::pin(self.submit_delayed(request, delay_ms)).await,
            None => self.submit_once(request).await,
        }
    }

    pub(super) async fn submit_once(
        &self,
        mut request: v1::SubmitTaskRequest,
    ) -> Result<v1::SubmitTaskResponse, Fault> {
        let draft: &mut v1::TaskSpec = request.task.get_or_insert_default();
        self.qualify_tasks(&mut request.request_id, std::slice::from_mut(draft));
        let key =
            Idempotency::check(&request.request_id, ID_MAX).map_err(|fault| self.refused(fault))?;
        key.name(None, draft);
        // Only a follower needs a copy, for forwarding.
        let again = (!self.status.leads()).then(|| request.clone());
        let content = key.content(|| v1::SubmitTasksRequest {
            tasks: request.task.as_deref().into_iter().map(untraced).collect(),
            ..v1::SubmitTasksRequest::default()
        });
        let retry = request.retry;
        let (task, id) = {
            let mut draft = request.task.unwrap_or_default();
            let places = self.turns.line_up(std::slice::from_ref(&draft));
            if let Some(_places) = places.map_err(|fault| self.refused(fault))? {
                Box::pin(self.turns.wait()).await;
            }
            spec::take_task(&mut draft).map_err(|fault| self.refused(fault))?
        };
        let results = match self.claim(&key, content).await {
            Ok(before) => self.accept(vec![task], retry || before, None).await,
            Err(no) => Err(no),
        };
        match results {
            Ok(results) => match results.into_iter().next() {
                Some(Ok(accepted)) => Ok(views::accepted(id, &accepted)),
                Some(Err(rejection)) => Err(self.refused(key.refused(None, &id, rejection))),
                None => {
                    Err(Fault::internal("internal error: the node returned no result for the task"))
                }
            },
            Err(No::Refused(fault)) => Err(self.refused(fault)),
            Err(No::AskLeader(address)) => {
                let Some(request) = again else { return Err(self.refused(Fault::no_leader())) };
                let submit = |mut client: crate::service::forward::Tasks| async move {
                    client.submit_task(self.signed(request)).await
                };
                self.leaders.call(&address, Kind::Write, submit).await
            }
        }
    }

    /// Submits a batch. Each task is accepted or refused separately.
    pub async fn submit_tasks(
        &self,
        request: v1::SubmitTasksRequest,
    ) -> Result<v1::SubmitTasksResponse, Fault> {
        self.submit_batch(request, None).await
    }

    /// Submits a batch of a stream, after the batches that were sent before it.
    pub(crate) async fn submit_in_order(
        &self,
        request: v1::SubmitTasksRequest,
        mut turn: BatchTurn,
    ) -> Result<v1::SubmitTasksResponse, Fault> {
        let response = self.submit_batch(request, Some(&mut turn)).await?;
        turn.end();
        Ok(response)
    }

    async fn submit_batch(
        &self,
        mut request: v1::SubmitTasksRequest,
        mut turn: Option<&mut BatchTurn>,
    ) -> Result<v1::SubmitTasksResponse, Fault> {
        check_size(&request).map_err(|fault| self.refused(fault))?;
        let _weight = weigh(&self.context, &request).map_err(|fault| self.refused(fault))?;
        self.qualify_tasks(&mut request.request_id, &mut request.tasks);
        let key = Idempotency::check(&request.request_id, REQUEST_ID_OF_BATCH_MAX)
            .map_err(|fault| self.refused(fault))?;
        for (place, task) in request.tasks.iter_mut().enumerate() {
            key.name(Some(place), task);
        }
        let again = (!self.status.leads()).then(|| request.clone());
        let content = key.content(|| v1::SubmitTasksRequest {
            request_id: key.0.clone().unwrap_or_default(),
            tasks: request.tasks.iter().map(untraced).collect(),
            retry: false,
        });
        let (tasks, results) = self.drafts(request.tasks).await?;
        let claimed = self.claim(&key, content).await;
        if let Some(turn) = &mut turn {
            turn.wait().await?;
        }
        // A batch that may have to be forwarded keeps its turn until it is.
        let local_turn = turn.as_deref_mut().filter(|_| again.is_none());
        let answers = match claimed {
            Ok(before) => self.accept(tasks, request.retry || before, local_turn).await,
            Err(no) => Err(no),
        };
        let answers = match answers {
            Ok(answers) => answers,
            Err(No::Refused(fault)) => return Err(self.refused(fault)),
            Err(No::AskLeader(address)) => {
                let Some(request) = again else { return Err(self.refused(Fault::no_leader())) };
                return match turn {
                    Some(turn) => Box::pin(self.forward_in_order(address, request, turn)).await,
                    None => self.forward_batch(&address, request).await,
                };
            }
        };
        let mut answers = answers.into_iter();
        let results = results.into_iter().enumerate().map(|(place, result)| match result {
            Err(fault) => refused_one(fault),
            Ok(id) => match answers.next() {
                Some(Ok(accepted)) => accepted_one(views::accepted(id, &accepted)),
                Some(Err(rejection)) => {
                    refused_one(self.refused(key.refused(Some(place), &id, rejection)))
                }
                None => refused_one(Fault::internal(
                    "internal error: the node returned too few results",
                )),
            },
        });
        Ok(v1::SubmitTasksResponse { results: results.collect() })
    }

    /// Validates a batch. Returns the valid tasks, and each task's id or error.
    async fn drafts(
        &self,
        mut drafts: Vec<v1::TaskSpec>,
    ) -> Result<(Vec<NewTask>, Vec<Result<String, Fault>>), Fault> {
        let _places = self.turns.line_up(&drafts).map_err(|fault| self.refused(fault))?;
        let mut tasks = Vec::with_capacity(drafts.len());
        let mut results = Vec::with_capacity(drafts.len());
        let mut bytes = 0;
        for draft in &mut drafts {
            // Steps inherit fields from their workflow, so they grow beyond their encoded size.
            if bytes > limits::MESSAGE_BYTES_MAX {
                let detail = "earlier workflows in this batch used up its size limit; send this \
                              task in another batch";
                results.push(Err(Fault::new(Code::InvalidArgument, Reason::BatchTooLarge, detail)));
                continue;
            }
            if takes_a_turn(draft) {
                self.turns.wait().await;
            }
            match spec::take_task(draft) {
                Ok((task, id)) => {
                    bytes += task.payload.len();
                    tasks.push(task);
                    results.push(Ok(id));
                }
                Err(mut fault) => {
                    // A task of 1 kB can have 100 errors, and all results must fit in one message.
                    if results.len() - tasks.len() >= TOLD_IN_FULL_MAX {
                        fault.0.errors.truncate(1);
                        fault
                            .0
                            .detail
                            .truncate(fault.0.detail.floor_char_boundary(BRIEF_BYTES_MAX));
                        fault.0.detail.shrink_to_fit();
                        fault.0.errors.shrink_to_fit();
                    }
                    results.push(Err(self.refused(fault)));
                    self.turns.wait().await;
                }
            }
        }
        Ok((tasks, results))
    }

    /// Records the idempotency key, if there is one, before the tasks are created (P8.3). If the
    /// node stops in between, a retry creates them. Returns whether the key had been recorded
    /// before.
    async fn claim(&self, key: &Idempotency, content: u64) -> Result<bool, No> {
        let Some(request) = key.0.as_deref() else { return Ok(false) };
        match self
            .put(Request::Mutate(Mutation::Claim { request: request.into(), content }))
            .await?
        {
            Reply::Claimed { before } => Ok(before),
            reply => Err(No::Refused(odd(&reply))),
        }
    }

    /// Proposes tasks. One that depends on a task that has left memory is rejected, and is proposed
    /// again with that task's outcome from history (P18.6).
    async fn accept(
        &self,
        tasks: Vec<NewTask>,
        retry: bool,
        turn: Option<&mut BatchTurn>,
    ) -> Result<Vec<Result<Accepted, Rejection>>, No> {
        let followers =
            tasks.iter().enumerate().filter(|(_, it)| !it.profile.conditions().after.is_empty());
        let mut followers: Vec<_> = followers.map(|(place, task)| (place, task.clone())).collect();
        // A batch that may have to be proposed again keeps its turn until it is accepted.
        let turn = turn.filter(|_| followers.is_empty());
        let mut results = self.propose(tasks, retry, turn).await?;
        loop {
            followers
                .retain(|(place, _)| results.get(*place) == Some(&Err(Rejection::UpstreamUnknown)));
            if followers.is_empty() {
                return Ok(results);
            }
            let (places, mut tasks): (Vec<usize>, Vec<NewTask>) = followers.into_iter().unzip();
            let again = Box::pin(async {
                match self.recall(&mut tasks).await? {
                    true => self.propose(tasks.clone(), retry, None).await.map(Some),
                    false => Ok(None),
                }
            });
            let answers = match again.await {
                Ok(Some(answers)) => answers,
                Ok(None) => return Ok(results),
                Err(no) if places.len() == results.len() => return Err(no),
                // Other tasks of the batch were accepted, and must be reported as such.
                Err(No::Refused(fault)) if fault.is(Reason::Forbidden) => {
                    vec![Err(Rejection::Forbidden); places.len()]
                }
                Err(_) => vec![Err(Rejection::OutcomeUnknown); places.len()],
            };
            for (&place, answer) in places.iter().zip(answers) {
                results[place] = answer;
            }
            followers = places.into_iter().zip(tasks).collect();
        }
    }

    /// Ends `turn` as soon as the tasks are in the node's queue.
    async fn propose(
        &self,
        tasks: Vec<NewTask>,
        retry: bool,
        turn: Option<&mut BatchTurn>,
    ) -> Result<Vec<Result<Accepted, Rejection>>, No> {
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let began = Instant::now();
        let request = if retry { Request::Resubmit(tasks) } else { Request::Submit(tasks) };
        has_memory_for(&request)?;
        let queued = || turn.into_iter().for_each(BatchTurn::end);
        let reply = self.node.ask_and_then(self.who(&request)?, request, queued).await;
        match reply.map_err(Fault::from)? {
            Reply::Rejected(rejection) => Err(refusal(self.context.forwarded, rejection)),
            Reply::Submitted(results) => {
                let metrics = self.status.metrics();
                metrics.committed(began.elapsed());
                let new = results.iter().flatten().filter(|accepted| accepted.new);
                metrics.submitted(new.count() as u64);
                Ok(results)
            }
            reply => Err(No::Refused(odd(&reply))),
        }
    }

    /// Counts a refusal in the metrics.
    pub(in crate::service) fn refused(&self, fault: Fault) -> Fault {
        self.status.metrics().refused(&fault.0.reason);
        fault
    }
}

/// Checks a batch's number of tasks and total payload size. The former also limits all other
/// fields.
fn check_size(request: &v1::SubmitTasksRequest) -> Result<(), Fault> {
    let count = request.tasks.len();
    let bytes: usize = request.tasks.iter().map(|task| task.payload.len()).sum();
    let detail = if count > limits::BATCH_TASKS_MAX {
        format!(
            "the batch has {count} tasks, but the limit is {}; split it into smaller batches",
            limits::BATCH_TASKS_MAX
        )
    } else if bytes > limits::BATCH_BYTES_MAX {
        let max = limits::BATCH_BYTES_MAX;
        format!(
            "the batch's payloads total {bytes} bytes, but the limit is {max}; split it into \
             smaller batches"
        )
    } else {
        return Ok(());
    };
    Err(Fault::new(Code::InvalidArgument, Reason::BatchTooLarge, detail))
}

fn weigh(context: &RequestContext, request: &v1::SubmitTasksRequest) -> Result<Weight, Fault> {
    match &context.quota {
        Some(tab) if tab.share.is_nearly_spent() => Err(share_is_spent()),
        Some(tab) => Ok(Weight::on(Some(tab), batch_bytes(request))),
        None => Ok(Weight::default()),
    }
}

/// The memory of a decoded batch. A task or step of 2 encoded bytes takes 1 kB.
pub(crate) fn batch_bytes(batch: &v1::SubmitTasksRequest) -> usize {
    batch.tasks.iter().map(|task| size_of_val(task) + size_of_val(&*task.steps)).sum()
}

/// The error for a token that has no quota left for another batch.
pub(crate) fn share_is_spent() -> Fault {
    let detail =
        "this access token has reached its quota for batches and streams in progress; retry later";
    Fault::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
}

fn accepted_one(accepted: v1::SubmitTaskResponse) -> v1::SubmitResult {
    v1::SubmitResult { accepted: Some(accepted), error: None }
}

fn refused_one(fault: Fault) -> v1::SubmitResult {
    v1::SubmitResult { accepted: None, error: Some(fault.0) }
}
