//! Submits single tasks and batches. This is the hot path.

use std::time::Instant;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Accepted, Mutation, Rejection, Reply, Request};
use dtask_core::limits;
use dtask_core::spec::NewTask;
use dtask_proto::v1;
use tonic::Code;

use super::order::BatchTurn;
use super::stored_schedules::with_earlier_default;
use crate::convert::{spec, views};
use crate::edge::account::{Reservation, TOKEN_REQUEST_BYTES_MAX};
use crate::edge::context::RequestContext;
use crate::edge::quota::MemoryCharge;
use crate::service::idempotency::{ID_MAX, IdempotencyKey, REQUEST_ID_OF_BATCH_MAX, hashed_form};
use crate::service::replies::{Claimed, FromReply as _};
use crate::service::{Api, NotServed, has_memory_for, not_served, op};

/// How many invalid tasks of a batch get all their field errors. Later ones get only the first.
const FULL_ERRORS_MAX: usize = 100;
/// The length to which those later messages are truncated.
const BRIEF_BYTES_MAX: usize = 300;

/// How many tasks of a batch are validated or answered before other requests get the thread.
const SLICE_TASKS: usize = 100;

/// The reservation for a task or step that waits for validation. A message with the most parts takes
/// nearly all that a token can reserve, so a node holds at most two such messages.
const PART_BYTES: usize = TOKEN_REQUEST_BYTES_MAX / dtask_proto::PARTS_MAX * 9 / 10;

impl Api {
    pub(in crate::service) async fn submit_task(
        &self,
        mut request: v1::SubmitTaskRequest,
    ) -> Result<v1::SubmitTaskResponse, ApiError> {
        match request.delay.take() {
            Some(delay_ms) => Box::pin(self.submit_delayed(request, delay_ms)).await,
            None => self.submit_once(request).await,
        }
    }

    pub(super) async fn submit_once(
        &self,
        mut request: v1::SubmitTaskRequest,
    ) -> Result<v1::SubmitTaskResponse, ApiError> {
        let draft: &mut v1::TaskSpec = request.task.get_or_insert_default();
        self.qualify_request_id(&mut request.request_id, ID_MAX);
        self.qualify_tasks(&request.request_id, std::slice::from_mut(draft));
        let key = IdempotencyKey::check(&request.request_id, ID_MAX)
            .map_err(|error| self.count_refusal(error))?;
        key.assign_id(None, draft);
        let key = key.unless_generated(std::slice::from_ref(draft));
        // Only a follower needs a copy, for forwarding.
        let copy = (!self.status.is_leader()).then(|| request.clone());
        let content = key.content_hash(|| v1::SubmitTasksRequest {
            tasks: request.task.as_deref().into_iter().map(hashed_form).collect(),
            ..v1::SubmitTasksRequest::default()
        });
        let retry = request.retry;
        let (task, id) = {
            let mut draft = request.task.unwrap_or_default();
            if is_expensive(&draft) {
                let reserved = reserve_parts(&self.context, std::slice::from_ref(&draft));
                let _reserved = reserved.map_err(|error| self.count_refusal(error))?;
                Box::pin(self.take_turn()).await;
            }
            self.take_allowed_task(&mut draft).map_err(|error| self.count_refusal(error))?
        };
        self.check_will_fire(&task).await.map_err(|error| self.count_refusal(error))?;
        let results = match self.claim(&key, content).await {
            Ok(before) => self.accept(vec![task], retry || before, None).await,
            Err(no) => Err(no),
        };
        match results {
            Ok(results) => match results.into_iter().next() {
                Some(Ok(accepted)) => Ok(views::accepted(id, &accepted)),
                Some(Err(rejection)) => {
                    Err(self.count_refusal(key.error_for(None, &id, rejection)))
                }
                None => Err(ApiError::internal(
                    "internal error: the node returned no result for the task",
                )),
            },
            Err(NotServed::Refused(error)) => Err(self.count_refusal(error)),
            Err(NotServed::Forward(address)) => {
                let Some(request) = copy else {
                    return Err(self.count_refusal(ApiError::no_leader()));
                };
                self.forward::<op::SubmitTask>(&address, request).await
            }
        }
    }

    /// Submits a batch. Each task is accepted or refused separately.
    pub(in crate::service) async fn submit_tasks(
        &self,
        request: v1::SubmitTasksRequest,
    ) -> Result<v1::SubmitTasksResponse, ApiError> {
        self.submit_batch(request, None).await
    }

    /// Submits a batch of a stream, after the batches that were sent before it.
    pub(crate) async fn submit_in_order(
        &self,
        request: v1::SubmitTasksRequest,
        mut turn: BatchTurn,
    ) -> Result<v1::SubmitTasksResponse, ApiError> {
        let response = self.submit_batch(request, Some(&mut turn)).await?;
        turn.end();
        Ok(response)
    }

    async fn submit_batch(
        &self,
        mut request: v1::SubmitTasksRequest,
        mut turn: Option<&mut BatchTurn>,
    ) -> Result<v1::SubmitTasksResponse, ApiError> {
        check_size(&request).map_err(|error| self.count_refusal(error))?;
        let _charge =
            charge_batch(&self.context, &request).map_err(|error| self.count_refusal(error))?;
        self.qualify_request_id(&mut request.request_id, REQUEST_ID_OF_BATCH_MAX);
        self.qualify_tasks(&request.request_id, &mut request.tasks);
        let key = IdempotencyKey::check(&request.request_id, REQUEST_ID_OF_BATCH_MAX)
            .map_err(|error| self.count_refusal(error))?;
        for (index, task) in request.tasks.iter_mut().enumerate() {
            key.assign_id(Some(index), task);
        }
        let key = key.unless_generated(&request.tasks);
        let copy = (!self.status.is_leader()).then(|| request.clone());
        let content = key.content_hash(|| v1::SubmitTasksRequest {
            request_id: key.0.clone().unwrap_or_default(),
            tasks: request.tasks.iter().map(hashed_form).collect(),
            retry: false,
        });
        let (tasks, results) = self.validate_batch(request.tasks).await?;
        let claimed = self.claim(&key, content).await;
        if let Some(turn) = &mut turn {
            turn.wait().await?;
        }
        // A batch that may have to be forwarded keeps its turn until it is.
        let local_turn = turn.as_deref_mut().filter(|_| copy.is_none());
        let outcomes = match claimed {
            Ok(before) => self.accept(tasks, request.retry || before, local_turn).await,
            Err(no) => Err(no),
        };
        let outcomes = match outcomes {
            Ok(outcomes) => outcomes,
            Err(NotServed::Refused(error)) => return Err(self.count_refusal(error)),
            Err(NotServed::Forward(address)) => {
                let Some(request) = copy else {
                    return Err(self.count_refusal(ApiError::no_leader()));
                };
                return match turn {
                    Some(turn) => Box::pin(self.forward_in_order(address, request, turn)).await,
                    None => self.forward::<op::SubmitTasks>(&address, request).await,
                };
            }
        };
        let mut outcomes = outcomes.into_iter();
        let mut results = results.into_iter().enumerate().map(|(index, result)| match result {
            Err(error) => refused_one(error),
            Ok(id) => match outcomes.next() {
                Some(Ok(accepted)) => accepted_one(views::accepted(id, &accepted)),
                Some(Err(rejection)) => {
                    refused_one(self.count_refusal(key.error_for(Some(index), &id, rejection)))
                }
                None => refused_one(ApiError::internal(
                    "internal error: the node returned too few results",
                )),
            },
        });
        let mut answers = Vec::with_capacity(results.len());
        while results.len() > SLICE_TASKS {
            self.take_turn().await;
            answers.extend(results.by_ref().take(SLICE_TASKS));
        }
        answers.extend(results);
        Ok(v1::SubmitTasksResponse { results: answers })
    }

    /// Validates a task, and checks it against the caller's access token, because the refusal of
    /// `apply` would not name the missing permission.
    fn take_allowed_task(&self, draft: &mut v1::TaskSpec) -> Result<(NewTask, String), ApiError> {
        let queue_names_it = draft.queue.contains('/');
        let (task, id) = spec::take_task(draft)?;
        self.context.check_new_task(&task)?;
        self.check_id_namespace(&task, queue_names_it)?;
        Ok((task, id))
    }

    /// Validates a batch. Returns the valid tasks, and each task's id or error.
    async fn validate_batch(
        &self,
        mut drafts: Vec<v1::TaskSpec>,
    ) -> Result<(Vec<NewTask>, Vec<Result<String, ApiError>>), ApiError> {
        let _reserved =
            reserve_parts(&self.context, &drafts).map_err(|error| self.count_refusal(error))?;
        let mut tasks = Vec::with_capacity(drafts.len());
        let mut results = Vec::with_capacity(drafts.len());
        let mut bytes = 0;
        for draft in &mut drafts {
            // Steps inherit fields from their workflow, so they grow beyond their encoded size.
            if bytes > limits::MESSAGE_BYTES_MAX {
                let detail = "earlier workflows in this batch used up its size limit; send this \
                              task in another batch";
                results.push(Err(ApiError::new(
                    Code::InvalidArgument,
                    Reason::BatchTooLarge,
                    detail,
                )));
                continue;
            }
            if is_expensive(draft) || !results.is_empty() && results.len() % SLICE_TASKS == 0 {
                self.take_turn().await;
            }
            let checked = match self.take_allowed_task(draft) {
                Ok(taken) => self.check_will_fire(&taken.0).await.map(|()| taken),
                Err(error) => Err(error),
            };
            match checked {
                Ok((task, id)) => {
                    bytes += task.payload.len();
                    tasks.push(task);
                    results.push(Ok(id));
                }
                Err(mut error) => {
                    // A task of 1 kB can have 100 errors, and all results must fit in one message.
                    if results.len() - tasks.len() >= FULL_ERRORS_MAX {
                        error.0.errors.truncate(1);
                        error
                            .0
                            .detail
                            .truncate(error.0.detail.floor_char_boundary(BRIEF_BYTES_MAX));
                        error.0.detail.shrink_to_fit();
                        error.0.errors.shrink_to_fit();
                    }
                    results.push(Err(self.count_refusal(error)));
                    self.take_turn().await;
                }
            }
        }
        Ok((tasks, results))
    }

    /// Records any idempotency key before the tasks are created (P8.3). If the node stops in
    /// between, a retry creates them. Returns whether the key had been recorded before.
    async fn claim(&self, key: &IdempotencyKey, content: u64) -> Result<bool, NotServed> {
        let Some(request) = key.0.as_deref() else { return Ok(false) };
        let claim = Request::Mutate(Mutation::Claim { request: request.into(), content });
        Ok(self.ask::<Claimed>(claim).await?.repeated)
    }

    /// Proposes tasks. One that depends on a task that has left memory is rejected, and is proposed
    /// again with that task's outcome from history (P18.6).
    async fn accept(
        &self,
        tasks: Vec<NewTask>,
        retry: bool,
        turn: Option<&mut BatchTurn>,
    ) -> Result<Vec<Result<Accepted, Rejection>>, NotServed> {
        let dependents =
            tasks.iter().enumerate().filter(|(_, it)| !it.profile.conditions().after.is_empty());
        let mut dependents: Vec<_> =
            dependents.map(|(index, task)| (index, task.clone())).collect();
        // A batch that may have to be proposed again keeps its turn until it is accepted.
        let turn = turn.filter(|_| dependents.is_empty());
        let earlier = with_earlier_default(&tasks);
        let mut results = self.propose_checked(tasks, retry, turn).await?;
        if !earlier.is_empty() {
            Box::pin(self.recognize_stored_schedules(earlier, &mut results)).await;
        }
        loop {
            dependents
                .retain(|(index, _)| results.get(*index) == Some(&Err(Rejection::UpstreamUnknown)));
            if dependents.is_empty() {
                return Ok(results);
            }
            let (places, mut tasks): (Vec<usize>, Vec<NewTask>) = dependents.into_iter().unzip();
            let copy = Box::pin(async {
                match self.load_upstreams(&mut tasks).await? {
                    true => self.propose_checked(tasks.clone(), retry, None).await.map(Some),
                    false => Ok(None),
                }
            });
            let outcomes = match copy.await {
                Ok(Some(outcomes)) => outcomes,
                Ok(None) => return Ok(results),
                Err(no) if places.len() == results.len() => return Err(no),
                // Other tasks of the batch were accepted, and must be reported as such.
                Err(NotServed::Refused(fault)) if fault.is(Reason::Forbidden) => {
                    vec![Err(Rejection::Forbidden); places.len()]
                }
                Err(_) => vec![Err(Rejection::OutcomeUnknown); places.len()],
            };
            for (&index, answer) in places.iter().zip(outcomes) {
                results[index] = answer;
            }
            dependents = places.into_iter().zip(tasks).collect();
        }
    }

    /// Ends `turn` as soon as the tasks are in the node's queue.
    pub(super) async fn propose(
        &self,
        tasks: Vec<NewTask>,
        retry: bool,
        turn: Option<&mut BatchTurn>,
    ) -> Result<Vec<Result<Accepted, Rejection>>, NotServed> {
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let began = Instant::now();
        let request = if retry { Request::Resubmit(tasks) } else { Request::Submit(tasks) };
        has_memory_for(&request)?;
        self.wait_for_election().await;
        let queued = || turn.into_iter().for_each(BatchTurn::end);
        let reply =
            self.node.request_and_then(self.checked_principal(&request)?, request, queued).await;
        match reply.map_err(ApiError::from)? {
            Reply::Rejected(rejection) => Err(not_served(self.context.forwarded, rejection)),
            reply => {
                let results = Vec::<Result<Accepted, Rejection>>::from_reply(reply)?;
                let metrics = self.status.metrics();
                metrics.committed(began.elapsed());
                let new = results.iter().flatten().filter(|accepted| accepted.new);
                metrics.submitted(new.count() as u64);
                Ok(results)
            }
        }
    }

    pub(in crate::service) fn count_refusal(&self, fault: ApiError) -> ApiError {
        self.status.metrics().refused(&fault.0.reason);
        fault
    }
}

/// Checks a batch's total payload size, and its number of tasks, which limits all other fields.
fn check_size(request: &v1::SubmitTasksRequest) -> Result<(), ApiError> {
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
    Err(ApiError::new(Code::InvalidArgument, Reason::BatchTooLarge, detail))
}

fn charge_batch(
    context: &RequestContext,
    request: &v1::SubmitTasksRequest,
) -> Result<MemoryCharge, ApiError> {
    let Some(quota) = &context.quota else { return Ok(MemoryCharge::default()) };
    quota.check_room()?;
    Ok(MemoryCharge::new(Some(quota), batch_bytes(request)))
}

/// Whether a task has a cron expression, time zone or steps, which are expensive to validate.
fn is_expensive(task: &v1::TaskSpec) -> bool {
    !task.cron_expr.is_empty() || !task.timezone.is_empty() || !task.steps.is_empty()
}

/// Tasks and steps that wait for validation take far more memory than their encoded size, so this
/// raises their request's reservation to [`PART_BYTES`] for each.
fn reserve_parts(
    context: &RequestContext,
    tasks: &[v1::TaskSpec],
) -> Result<Option<Reservation>, ApiError> {
    let Some(account) = context.account.as_ref().filter(|_| tasks.iter().any(is_expensive)) else {
        return Ok(None);
    };
    let parts: usize = tasks.iter().map(|task| 1 + task.steps.len()).sum();
    let encoded: usize = tasks.iter().map(prost::Message::encoded_len).sum();
    let reservation = Reservation::new(account.clone());
    reservation.grow((parts.min(dtask_proto::PARTS_MAX) * PART_BYTES).saturating_sub(encoded))?;
    Ok(Some(reservation))
}

/// The memory of a decoded batch. A task or step of 2 encoded bytes takes 1 kB.
pub(crate) fn batch_bytes(batch: &v1::SubmitTasksRequest) -> usize {
    batch.tasks.iter().map(|task| size_of_val(task) + size_of_val(&*task.steps)).sum()
}

fn accepted_one(accepted: v1::SubmitTaskResponse) -> v1::SubmitResult {
    v1::SubmitResult { accepted: Some(accepted), error: None }
}

fn refused_one(api_error: ApiError) -> v1::SubmitResult {
    v1::SubmitResult { accepted: None, error: Some(api_error.0) }
}
