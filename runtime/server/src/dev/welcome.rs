//! Runs the welcome task, the first task that a new user sees.

use std::time::{Duration, Instant};

use dtask_client::net::{Channel, ClientConfig};
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use tonic::Status;

/// Far longer than the first election and the first attempt take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between retries while there is no leader.
pub(super) const RETRY: Duration = Duration::from_millis(20);
const ID: &str = "welcome";
const PAYLOAD: &str = r#"{"argv":["sh","-c","echo Welcome to DTask: this ran on a worker"]}"#;

/// Submits the welcome task through the first node, and returns a message with its output or its
/// error. It waits for the result only if there are workers.
pub(super) async fn run_welcome_task(servers: &[String], has_workers: bool) -> String {
    let Some(server) = servers.first() else { return String::new() };
    let began = Instant::now();
    match tokio::time::timeout(TIMEOUT, submit(server, has_workers)).await {
        Ok(Ok(Some(output))) => {
            let millis = began.elapsed().as_millis();
            format!(
                "\nwelcome task: succeeded in {millis} ms with this output:\n  {}",
                output.trim()
            )
        }
        Ok(Ok(None)) => "\nwelcome task: submitted and waiting for a worker".to_owned(),
        Ok(Err(status)) => format!("\nwelcome task: {}", status.message()),
        Err(_) => format!("\nwelcome task: no result within {} s", TIMEOUT.as_secs()),
    }
}

async fn submit(server: &str, has_workers: bool) -> Result<Option<String>, Status> {
    let mut client = TaskServiceClient::new(ClientConfig::default().connect(server).await?);
    let task = v1::TaskSpec {
        id: ID.to_owned(),
        name: "Welcome".to_owned(),
        r#type: "exec".to_owned(),
        payload: PAYLOAD.into(),
        ..v1::TaskSpec::default()
    };
    // The fixed id makes a retry after an unknown outcome safe (P8.2).
    while let Err(status) = client
        .submit_task(v1::SubmitTaskRequest {
            task: Some(Box::new(task.clone())),
            ..Default::default()
        })
        .await
    {
        check_transient(&status)?;
        tokio::time::sleep(RETRY).await;
    }
    if !has_workers {
        return Ok(None);
    }
    result(&mut client).await.map(Some)
}

async fn result(client: &mut TaskServiceClient<Channel>) -> Result<String, Status> {
    loop {
        let wait =
            v1::WaitTaskRequest { id: ID.to_owned(), timeout: Some(5_000), ..Default::default() };
        match client.wait_task(wait).await.map(tonic::Response::into_inner) {
            Ok(v1::WaitTaskResponse { done: true, task: Some(task), .. }) => {
                if task.status() == v1::TaskStatus::Succeeded {
                    break;
                }
                let reason = task.last_run.map_or_else(String::new, |run| run.reason);
                return Err(Status::unknown(format!("did not succeed: {reason}")));
            }
            Ok(v1::WaitTaskResponse { .. }) => {}
            Err(status) => {
                check_transient(&status)?;
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    let logs = v1::StreamLogsRequest { task_id: ID.to_owned(), ..v1::StreamLogsRequest::default() };
    let mut chunks = client.stream_logs(logs).await?.into_inner();
    let mut text = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        text.extend_from_slice(&chunk.data);
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Fails unless the error is transient. A new cluster must first elect a leader.
fn check_transient(status: &Status) -> Result<(), Status> {
    match status.code() {
        tonic::Code::Unavailable | tonic::Code::Unknown => Ok(()),
        _ => Err(status.clone()),
    }
}
