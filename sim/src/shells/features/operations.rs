//! The API operations that only features use. Like those in [`crate::shells::request`], each is
//! sent through the CLI's client, a gRPC stub or the HTTP API.

use std::fmt::Debug;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::client::ResendPolicy;
use dtask_core::rng::Rng;
use dtask_proto::v1;
use dtask_proto::v1::calendar_service_client::CalendarServiceClient;
use dtask_proto::v1::queue_service_client::QueueServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::shells::cluster::{self, SimCluster};
use crate::shells::request::{self, CUT};

/// The gRPC stubs of one node.
pub(super) struct Stubs {
    tasks: TaskServiceClient<Channel>,
    queues: QueueServiceClient<Channel>,
    calendars: CalendarServiceClient<Channel>,
}

/// A request message, and how each interface sends it.
pub(super) trait Operation: Clone + Debug + Sync {
    type Reply: DeserializeOwned + Send;
    /// The name of its RPC's method.
    const NAME: &'static str;
    /// Whether the CLI's client resends it after an unknown outcome.
    const RESEND: ResendPolicy;

    fn grpc(
        self,
        stubs: Stubs,
    ) -> impl Future<Output = Result<Response<Self::Reply>, Status>> + Send;

    /// Its HTTP method, path and body.
    fn http(&self) -> (&'static str, String, Option<String>);
}

/// Implements [`Operation`] for each `Request => Reply, policy, stub.method, |request| http;`.
macro_rules! operations {
    ($($request:ident => $reply:ident, $resend:ident, $stub:ident.$method:ident,
        |$it:ident| $http:expr;)+) => {$(
        impl Operation for v1::$request {
            type Reply = v1::$reply;
            const NAME: &'static str = stringify!($method);
            const RESEND: ResendPolicy = ResendPolicy::$resend;

            async fn grpc(self, mut stubs: Stubs) -> Result<Response<Self::Reply>, Status> {
                stubs.$stub.$method(self).await
            }

            fn http(&self) -> (&'static str, String, Option<String>) {
                let $it = self;
                $http
            }
        }
    )+};
}

operations! {
    SendEventRequest => SendEventResponse, SameId, tasks.send_event, |it| {
        let value = String::from_utf8_lossy(&it.value).into_owned();
        ("POST", format!("/v1/tasks/{}/events/{}", it.id, it.name), Some(value))
    };
    ListJournalRequest => ListJournalResponse, Read, tasks.list_journal,
        |it| ("GET", format!("/v1/tasks/{}/journal", it.task_id), None);
    GetExecutionRequest => Execution, Read, tasks.get_execution,
        |it| ("GET", format!("/v1/executions/{}", it.id), None);
    ListRunsRequest => ListRunsResponse, Read, tasks.list_runs,
        |it| ("GET", format!("/v1/tasks/{}/runs", it.task_id), None);
    PauseTaskRequest => Task, Once, tasks.pause_task,
        |it| ("POST", format!("/v1/tasks/{}/pause", it.id), json(it));
    ActOnTasksRequest => ActOnTasksResponse, Once, tasks.act_on_tasks, |it| {
        let act = it.act().as_str_name().trim_start_matches("ACT_").to_lowercase();
        ("POST", format!("/v1/tasks/{act}"), json(it))
    };
    LimitQueueRequest => Queue, Once, queues.limit_queue,
        |it| ("POST", format!("/v1/queues/{}/limit", it.name), json(it));
    PutCalendarRequest => Calendar, Once, calendars.put_calendar, |it| {
        let calendar = it.calendar.clone().unwrap_or_default();
        ("PUT", format!("/v1/calendars/{}", calendar.name), json(&calendar))
    };
    GetCalendarRequest => Calendar, Read, calendars.get_calendar,
        |it| ("GET", format!("/v1/calendars/{}", it.name), None);
    DeleteCalendarRequest => Calendar, Once, calendars.delete_calendar,
        |it| ("DELETE", format!("/v1/calendars/{}", it.name), None);
}

/// Sends a request to a random node through a random interface.
pub(super) async fn send<O: Operation>(
    cluster: &SimCluster,
    rng: &mut Rng,
    operation: &O,
) -> Result<O::Reply, String> {
    let place = rng.below(cluster.draw.nodes as u64) as usize;
    match rng.below(3) {
        0 => {
            let client = request::cluster_client(cluster, place);
            let reply = client.call(Duration::ZERO, O::RESEND, |it| {
                let stubs = Stubs { tasks: it.tasks, queues: it.queues, calendars: it.calendars };
                operation.clone().grpc(stubs)
            });
            reply.await.map_err(request::cli_reason)
        }
        1 => {
            let address = cluster::grpc(place).to_string();
            let channel = ClientConfig::default().connect(&address).await.map_err(|_| CUT)?;
            let stubs = Stubs {
                tasks: TaskServiceClient::new(channel.clone()),
                queues: QueueServiceClient::new(channel.clone()),
                calendars: CalendarServiceClient::new(channel),
            };
            let reply = operation.clone().grpc(stubs).await;
            reply.map(Response::into_inner).map_err(|status| request::grpc_reason(&status))
        }
        _ => {
            let (method, path, body) = operation.http();
            let (_, body) = request::exchange(place, method, &path, body).await?;
            serde_json::from_slice(&body).map_err(|error| format!("INTERNAL {error}"))
        }
    }
}

/// Serializes a message as a user would, without the fields that it does not set.
fn json(message: &impl Serialize) -> Option<String> {
    let mut value = serde_json::to_value(message).ok()?;
    remove_defaults(&mut value);
    Some(value.to_string())
}

fn remove_defaults(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| {
            let is_empty = field == "" || field.as_array().is_some_and(Vec::is_empty);
            !field.is_null() && !is_empty && field != false
        });
        fields.values_mut().for_each(remove_defaults);
    }
}
