//! The standard gRPC health and reflection services.

use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::nodes::TestCluster;

async fn reflect(cluster: &TestCluster, request: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
    let mut client = ServerReflectionClient::new(cluster.channel(0).await);
    let responses = client.server_reflection_info(futures_util::stream::iter([request])).await;
    let response = responses.expect("it responds").into_inner().message().await;
    response.expect("the symbol is known").and_then(|it| it.message_response).expect("a response")
}

/// Waits until the first node reports `status` for itself and for every service of the API.
async fn until_all_report(cluster: &TestCluster, status: ServingStatus) {
    let listed = reflect(cluster, MessageRequest::ListServices(String::new())).await;
    let MessageResponse::ListServicesResponse(list) = listed else { panic!("{listed:?}") };
    let mut names: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
    names.retain(|name| name.starts_with("dtask."));
    assert!(names.iter().any(|name| name == "dtask.v1.WorkerService"), "{names:?}");
    names.push(String::new());
    let all_report = async || {
        let mut client = HealthClient::new(cluster.channel(0).await);
        for service in &names {
            let response = client.check(HealthCheckRequest { service: service.clone() }).await;
            if response.expect("the service is registered").into_inner().status() != status {
                return None;
            }
        }
        Some(())
    };
    cluster.until(status.as_str_name(), all_report).await;
}

#[tokio::test]
async fn health_of_every_service_follows_the_quorum() {
    let mut cluster = TestCluster::start(2, None);
    until_all_report(&cluster, ServingStatus::Serving).await;
    cluster.stop(1).await;
    until_all_report(&cluster, ServingStatus::NotServing).await;
    cluster.restart(1);
    until_all_report(&cluster, ServingStatus::Serving).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn reflection_describes_health_and_error_details() {
    let cluster = TestCluster::start(1, None);
    let details = ["google.rpc.ErrorInfo", "google.rpc.BadRequest", "google.rpc.RetryInfo"];
    for symbol in details.into_iter().chain(["grpc.health.v1.Health"]) {
        let found =
            reflect(&cluster, MessageRequest::FileContainingSymbol(symbol.to_owned())).await;
        assert!(matches!(found, MessageResponse::FileDescriptorResponse(_)), "{symbol}: {found:?}");
    }
    cluster.stop_all().await;
}
