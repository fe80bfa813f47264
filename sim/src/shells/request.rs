//! Sends a client's request through one of three interfaces: the CLI's client, which retries on
//! other nodes, a gRPC stub of one node, or the HTTP API of one node.

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_client::{ClientConfig, ClusterClient, Error, SendError};
use dtask_core::client::ResendPolicy;
use dtask_core::rng::Rng;
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use serde::de::DeserializeOwned;

use super::cluster::SimCluster;
use super::{cluster, coverage, http};

/// A request of a simulated client. The strings are task ids.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientRequest {
    Submit(Box<v1::TaskSpec>),
    Batch(Vec<v1::TaskSpec>),
    Get(String),
    /// Waits until the task has finished, for at most this many milliseconds.
    Wait(String, i64),
    Cancel(String),
    Trigger(String),
    /// Deletes a task. With `true`, it also cancels a running one.
    Delete(String, bool),
    List,
    Executions(String),
}

/// The reply to a `ClientRequest`, in the same form for every interface.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientReply {
    /// For each submitted task, its id and whether this request created it, or the error reason.
    Accepted(Vec<Result<(String, bool), String>>),
    Task(Box<v1::Task>),
    /// Whether the task has finished, and the task.
    Waited(bool, Box<v1::Task>),
    Tasks(Vec<v1::Task>),
    Executions(Vec<v1::Execution>),
    /// The request failed, with an API error reason or a transport error.
    Refused(String),
}

/// The reason of a request whose connection failed or timed out.
pub const CUT: &str = "CUT";

/// Sends a request to a random node through a random interface.
pub async fn send(cluster: &SimCluster, rng: &mut Rng, question: &ClientRequest) -> ClientReply {
    let place = rng.below(cluster.draw.nodes as u64) as usize;
    let (answer, surface) = match rng.below(3) {
        0 => (by_cli(cluster, place, question).await, coverage::BY_CLI),
        1 => (by_grpc(place, question).await, coverage::BY_GRPC),
        _ => (by_http(place, question).await, coverage::BY_HTTP),
    };
    let mut books = cluster.monitor.books();
    match &answer {
        ClientReply::Refused(reason) if reason == "OUTCOME_UNKNOWN" => {
            books.seen.hit(coverage::OUTCOME_UNKNOWN);
        }
        ClientReply::Refused(reason) if reason == CUT => {}
        ClientReply::Refused(_)
        | ClientReply::Accepted(_)
        | ClientReply::Task(_)
        | ClientReply::Waited(..)
        | ClientReply::Tasks(_)
        | ClientReply::Executions(_) => books.seen.hit(surface),
    }
    answer
}

/// Sends a request with the CLI's client, starting at the node `place`.
pub async fn by_cli(cluster: &SimCluster, place: usize, question: &ClientRequest) -> ClientReply {
    let client = cluster_client(cluster, place);
    let repeat = match question {
        ClientRequest::Submit(_) | ClientRequest::Batch(_) => ResendPolicy::SameId,
        ClientRequest::Get(_)
        | ClientRequest::Wait(..)
        | ClientRequest::List
        | ClientRequest::Executions(_) => ResendPolicy::Read,
        ClientRequest::Cancel(_) | ClientRequest::Trigger(_) | ClientRequest::Delete(..) => {
            ResendPolicy::Once
        }
    };
    let asked = client.call(std::time::Duration::ZERO, repeat, async |services| {
        // The client derives its retries from the status.
        stub(services.tasks, question, services.is_resend).await.map(tonic::Response::new)
    });
    asked.await.unwrap_or_else(|error| ClientReply::Refused(cli_reason(error)))
}

/// The CLI's client, which starts at the node `place`.
pub(super) fn cluster_client(cluster: &SimCluster, place: usize) -> ClusterClient {
    let mut servers: Vec<String> =
        cluster.draw.node_places().map(|node| cluster::grpc(node).to_string()).collect();
    servers.rotate_left(place);
    ClusterClient::new(&servers, ClientConfig::default())
}

/// The reason of an error of the CLI's client, as the other interfaces would report it.
pub(super) fn cli_reason(error: Error) -> String {
    match error {
        Error::Refused(SendError::Api(fault)) if fault.code() == tonic::Code::NotFound => {
            "NOT_FOUND".to_owned()
        }
        Error::Refused(SendError::Api(fault)) if fault.0.reason == "OUTCOME_UNKNOWN" => {
            fault.0.reason
        }
        Error::OutcomeUnknown(_) => "OUTCOME_UNKNOWN".to_owned(),
        Error::Unreachable(_) => "NO_LEADER".to_owned(),
        Error::Refused(_) | Error::Busy { .. } => error.to_string(),
    }
}

pub(super) fn grpc_reason(status: &tonic::Status) -> String {
    ApiError::from_status(status).map_or_else(|| CUT.to_owned(), |fault| fault.0.reason)
}

pub async fn by_grpc(place: usize, question: &ClientRequest) -> ClientReply {
    let channel = match ClientConfig::default().connect(&cluster::grpc(place).to_string()).await {
        Ok(channel) => channel,
        Err(_) => return ClientReply::Refused(CUT.to_owned()),
    };
    match stub(TaskServiceClient::new(channel), question, false).await {
        Ok(answer) => answer,
        Err(status) => ClientReply::Refused(grpc_reason(&status)),
    }
}

async fn stub(
    mut tasks: TaskServiceClient<tonic::transport::Channel>,
    question: &ClientRequest,
    retry: bool,
) -> Result<ClientReply, tonic::Status> {
    let task = |task: tonic::Response<v1::Task>| ClientReply::Task(Box::new(task.into_inner()));
    Ok(match question.clone() {
        ClientRequest::Submit(spec) => {
            let request = v1::SubmitTaskRequest { task: Some(spec), retry, ..Default::default() };
            let accepted = tasks.submit_task(request).await?.into_inner();
            ClientReply::Accepted(vec![Ok((accepted.id, accepted.created))])
        }
        ClientRequest::Batch(specs) => {
            let request = v1::SubmitTasksRequest { tasks: specs, retry, ..Default::default() };
            batch_reply(tasks.submit_tasks(request).await?.into_inner())
        }
        ClientRequest::Get(id) => {
            task(tasks.get_task(v1::GetTaskRequest { id, stale: false }).await?)
        }
        ClientRequest::Wait(id, timeout) => {
            let request = v1::WaitTaskRequest { id, timeout: Some(timeout), ..Default::default() };
            let waited = tasks.wait_task(request).await?.into_inner();
            ClientReply::Waited(waited.done, Box::new(waited.task.unwrap_or_default()))
        }
        ClientRequest::Cancel(id) => {
            task(tasks.cancel_task(v1::CancelTaskRequest { id, ..Default::default() }).await?)
        }
        ClientRequest::Trigger(id) => {
            task(tasks.trigger_task(v1::TriggerTaskRequest { id, ..Default::default() }).await?)
        }
        ClientRequest::Delete(id, cancel) => {
            task(tasks.delete_task(v1::DeleteTaskRequest { id, cancel }).await?)
        }
        ClientRequest::List => {
            let page = tasks.list_tasks(v1::ListTasksRequest::default()).await?;
            ClientReply::Tasks(page.into_inner().tasks)
        }
        ClientRequest::Executions(task_id) => {
            let request = v1::ListExecutionsRequest { task_id, ..Default::default() };
            ClientReply::Executions(tasks.list_executions(request).await?.into_inner().executions)
        }
    })
}

pub(super) fn batch_reply(answers: v1::SubmitTasksResponse) -> ClientReply {
    let each = answers.results.into_iter().map(|result| match (result.accepted, result.error) {
        (Some(accepted), _) => Ok((accepted.id, accepted.created)),
        (None, error) => Err(error.map(|error| error.reason).unwrap_or_default()),
    });
    ClientReply::Accepted(each.collect())
}

async fn by_http(place: usize, question: &ClientRequest) -> ClientReply {
    let (method, path, body) = match question {
        ClientRequest::Submit(spec) => ("POST", "/v1/tasks".to_owned(), spec_json(spec)),
        ClientRequest::Batch(specs) => {
            let tasks = Vec::from_iter(specs.iter().filter_map(spec_json)).join(",");
            ("POST", "/v1/tasks/batch".to_owned(), Some(format!(r#"{{"tasks":[{tasks}]}}"#)))
        }
        ClientRequest::Get(id) => ("GET", format!("/v1/tasks/{id}"), None),
        ClientRequest::Wait(id, ms) => ("GET", format!("/v1/tasks/{id}/wait?timeout={ms}ms"), None),
        ClientRequest::Cancel(id) => ("POST", format!("/v1/tasks/{id}/cancel"), None),
        ClientRequest::Trigger(id) => ("POST", format!("/v1/tasks/{id}/trigger"), None),
        ClientRequest::Delete(id, cancel) => {
            ("DELETE", format!("/v1/tasks/{id}?cancel={cancel}"), None)
        }
        ClientRequest::List => ("GET", "/v1/tasks".to_owned(), None),
        ClientRequest::Executions(id) => ("GET", format!("/v1/tasks/{id}/executions"), None),
    };
    let (status, body) = match exchange(place, method, &path, body).await {
        Ok(response) => response,
        Err(reason) => return ClientReply::Refused(reason),
    };
    let read = match question {
        ClientRequest::Submit(_) => read::<v1::Task>(&body)
            .map(|task| ClientReply::Accepted(vec![Ok((task.id, status == 201))])),
        ClientRequest::Batch(_) => read(&body).map(batch_reply),
        ClientRequest::Get(_)
        | ClientRequest::Cancel(_)
        | ClientRequest::Trigger(_)
        | ClientRequest::Delete(..) => read(&body).map(|task| ClientReply::Task(Box::new(task))),
        ClientRequest::Wait(..) => read::<v1::WaitTaskResponse>(&body)
            .map(|it| ClientReply::Waited(it.done, Box::new(it.task.unwrap_or_default()))),
        ClientRequest::List => {
            read::<v1::ListTasksResponse>(&body).map(|it| ClientReply::Tasks(it.tasks))
        }
        ClientRequest::Executions(_) => read::<v1::ListExecutionsResponse>(&body)
            .map(|it| ClientReply::Executions(it.executions)),
    };
    read.unwrap_or_else(|error| ClientReply::Refused(format!("INTERNAL {error}")))
}

/// Sends an HTTP request to a node. Returns the status and the body, or the reason of an error.
pub(super) async fn exchange(
    place: usize,
    method: &str,
    path: &str,
    body: Option<String>,
) -> Result<(u16, Bytes), String> {
    let sent = http::send(cluster::http(place), method, path, body).await;
    let (status, body) = sent.map_err(|_| CUT)?;
    if status >= 400 {
        let problem: Option<serde_json::Value> = serde_json::from_slice(&body).ok();
        let reason = problem.as_ref().and_then(|it| it["reason"].as_str());
        return Err(reason.unwrap_or("INTERNAL").to_owned());
    }
    Ok((status, body))
}

/// Serializes a task as a user would, without its empty strings.
fn spec_json(spec: &v1::TaskSpec) -> Option<String> {
    let mut fields: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(&json(spec)?).ok()?;
    fields.retain(|_, value| value != "");
    json(&fields)
}

fn json(message: &impl serde::Serialize) -> Option<String> {
    serde_json::to_string(message).ok()
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(body)
}

/// Whether a submit that failed with this reason is repeated with the same id.
pub fn is_retryable(reason: &str) -> bool {
    [CUT, "OUTCOME_UNKNOWN", "NO_LEADER", "UNAVAILABLE", "QUEUE_FULL"].contains(&reason)
}
