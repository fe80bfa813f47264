//! Tests of which connections reach the peers thread. That thread has no task service, so a request
//! for a task shows which thread serves a connection.

use std::net::TcpListener;
use std::num::NonZeroUsize;

use dtask_client::ClientConfig;
use dtask_client::credentials::access::AccessFile;
use dtask_client::credentials::keys;
use dtask_client::credentials::node::CredentialSource;
use dtask_client::net::{Activity, Channel};
use dtask_core::id::NodeId;
use dtask_proto::v1;
use dtask_proto::v1::peer_service_client::PeerServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use tonic::Code;

use crate::serve::config::{HistoryChoice, Listen, ServeConfig, ThreadLayout};
use crate::serve::node::{self, RunningNode};

fn start(folder: &std::path::Path, credentials: Option<CredentialSource>) -> RunningNode {
    let socket = || TcpListener::bind("127.0.0.1:0").expect("a free port");
    let grpc = socket();
    let config = ServeConfig {
        id: NodeId(1),
        data: folder.join("node"),
        join: Vec::new(),
        peers: vec![(NodeId(1), grpc.local_addr().expect("it is bound").to_string())],
        grpc: Listen::Bound(grpc),
        http: Listen::Bound(socket()),
        advertise_grpc: None,
        advertise_http: None,
        http_names: Vec::new(),
        connections_max: 1_000,
        threads: ThreadLayout::new(2, NonZeroUsize::new(2)),
        history: HistoryChoice::None,
        outbox_bytes_max: dtask_core::limits::OUTBOX_BYTES_MAX,
        history_delay: None,
        max_level: None,
        credentials,
        own_certificate: None,
        sso: None,
        insecure: false,
        keep_log_bytes: 0,
        snapshot_log_bytes_min: None,
    };
    node::start(config).expect("the node starts")
}

async fn stop(mut node: RunningNode) {
    node.stop();
    node.ended().await;
    node.join().expect("it ends well");
}

async fn announced(client: &ClientConfig, node: &RunningNode) -> Channel {
    client.connect_peer(&node.grpc.to_string(), Activity::default()).await.expect("it listens")
}

async fn is_on_peers_thread(channel: Channel) -> bool {
    let response = TaskServiceClient::new(channel).get_task(v1::GetTaskRequest::default()).await;
    response.is_err_and(|status| status.message() == "unknown gRPC service")
}

/// The status of a Raft stream without messages.
async fn vote(channel: Channel) -> Code {
    let response = PeerServiceClient::new(channel).vote(tokio_stream::empty()).await;
    response.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn peers_thread_takes_a_limited_number_of_announced_connections() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (node, client) = (start(folder.path(), None), ClientConfig::default());
    let silent = client.connect(&node.grpc.to_string()).await.expect("it listens");
    assert!(!is_on_peers_thread(silent.clone()).await);
    assert_eq!(vote(silent).await, Code::Ok, "a peer that does not announce itself is served");

    let (mut channels, mut placed) = (Vec::new(), Vec::new());
    for _ in 0..66 {
        let channel = announced(&client, &node).await;
        assert_eq!(vote(channel.clone()).await, Code::Ok);
        placed.push(is_on_peers_thread(channel.clone()).await);
        channels.push(channel);
    }
    assert_eq!(placed, [vec![true; 64], vec![false; 2]].concat());
    drop(channels);
    let is_freed = async { while !is_on_peers_thread(announced(&client, &node).await).await {} };
    let limit = std::time::Duration::from_secs(60);
    tokio::time::timeout(limit, is_freed).await.expect("a closed connection frees its place");
    stop(node).await;
}

#[tokio::test]
async fn only_a_node_certificate_reaches_the_peers_thread_of_a_secured_node() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let key = folder.path().join("cluster.key");
    keys::create_file(&key).expect("it is created");
    let key = CredentialSource::Key(key);
    let node = start(folder.path(), Some(key.clone()));

    let peer = ClientConfig::default().with_credentials_from(&key).expect("the key is valid");
    let channel = announced(&peer, &node).await;
    assert!(is_on_peers_thread(channel.clone()).await);
    assert_eq!(vote(channel).await, Code::Ok);
    let silent = peer.connect(&node.grpc.to_string()).await.expect("it listens");
    assert!(!is_on_peers_thread(silent.clone()).await);
    assert_eq!(vote(silent).await, Code::Ok, "a peer that does not announce itself is served");

    let authority = peer.ca_certificates().expect("it uses TLS").to_owned();
    let with_token = |token: String| {
        let access = AccessFile { servers: Vec::new(), token, authority: authority.clone() };
        ClientConfig::default().with_access(&access).expect("the CA is valid")
    };
    assert_eq!(
        vote(announced(&with_token("none".into()), &node).await).await,
        Code::Unauthenticated
    );
    let token = create_token(&peer, &node).await;
    let channel = announced(&with_token(token), &node).await;
    assert!(!is_on_peers_thread(channel.clone()).await);
    assert_eq!(vote(channel).await, Code::Unauthenticated);
    stop(node).await;
}

async fn create_token(admin: &ClientConfig, node: &RunningNode) -> String {
    let channel = admin.connect(&node.grpc.to_string()).await.expect("it listens");
    let mut access = v1::access_service_client::AccessServiceClient::new(channel);
    let role = v1::AccessRole::Admin.into();
    let request = v1::CreateTokenRequest { name: "admin".into(), role, ..Default::default() };
    loop {
        match access.create_token(request.clone()).await {
            // The node has not elected itself yet.
            Err(status) if status.code() == Code::Unavailable => tokio::task::yield_now().await,
            created => return created.expect("it is created").into_inner().secret,
        }
    }
}
