//! A test cluster in this process, on loopback ports and temporary directories.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_client::api::ApiError;
use dtask_client::net::Channel;
use dtask_core::id::NodeId;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_worker;
use dtask_worker::{Handlers, WorkConfig};
use tokio::sync::oneshot;
use tonic::Code;

use crate::serve::config::{HistoryChoice, Listen, ServeConfig};
use crate::serve::node;
use crate::serve::node::RunningNode;

/// The timeout for anything that should happen, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct TestCluster {
    folder: tempfile::TempDir,
    addresses: Vec<(SocketAddr, SocketAddr)>,
    nodes: Vec<Option<RunningNode>>,
    snapshot_log_bytes_min: Option<u64>,
    /// `--max-level` of the nodes that start from now on.
    pub(super) max_level: Option<u32>,
}

impl TestCluster {
    /// Starts a cluster of `count` nodes.
    pub(super) fn start(count: usize, snapshot_log_bytes_min: Option<u64>) -> Self {
        Self::start_held(count, snapshot_log_bytes_min, None)
    }

    /// Like [`Self::start`], with `--max-level`.
    pub(super) fn start_held(
        count: usize,
        snapshot_log_bytes_min: Option<u64>,
        max_level: Option<u32>,
    ) -> Self {
        let socket = || TcpListener::bind("127.0.0.1:0").expect("a free port");
        let sockets: Vec<_> = (0..count).map(|_| (socket(), socket())).collect();
        let address = |socket: &TcpListener| socket.local_addr().expect("it is bound");
        let addresses = sockets.iter().map(|(grpc, http)| (address(grpc), address(http))).collect();
        let folder = tempfile::tempdir().expect("a temporary directory");
        let nodes = (0..count).map(|_| None).collect();
        let mut cluster = Self { folder, addresses, nodes, snapshot_log_bytes_min, max_level };
        for (at, (grpc, http)) in sockets.into_iter().enumerate() {
            cluster.begin(at, Listen::Bound(grpc), Listen::Bound(http));
        }
        cluster
    }

    fn begin(&mut self, at: usize, grpc: Listen, http: Listen) {
        let id = |at: usize| NodeId(at as u64 + 1);
        let peers = self.addresses.iter().enumerate();
        let running = node::start(ServeConfig {
            id: id(at),
            data: self.folder.path().join(format!("node{}", id(at))),
            join: Vec::new(),
            peers: peers.map(|(at, (grpc, _))| (id(at), grpc.to_string())).collect(),
            grpc,
            http,
            advertise_grpc: None,
            advertise_http: None,
            http_names: Vec::new(),
            connections_max: 1_000,
            history: HistoryChoice::Sqlite(self.folder.path().join("history.db")),
            outbox_bytes_max: dtask_core::limits::OUTBOX_BYTES_MAX,
            history_delay: None,
            max_level: self.max_level,
            credentials: None,
            own_certificate: None,
            sso: None,
            insecure: false,
            keep_log_bytes: crate::serve::config::KEEP_LOG_BYTES_DEFAULT,
            snapshot_log_bytes_min: self.snapshot_log_bytes_min,
            threads: crate::threads::ThreadLayout::new(2, std::num::NonZeroUsize::new(2)),
        });
        self.nodes[at] = Some(running.expect("the node starts"));
    }

    /// Starts node `at` again on its directory and ports.
    pub(super) fn restart(&mut self, at: usize) {
        let (grpc, http) = self.addresses[at];
        self.begin(at, Listen::Address(grpc.to_string()), Listen::Address(http.to_string()));
    }

    pub(super) async fn stop(&mut self, at: usize) {
        let mut node = self.nodes[at].take().expect("it runs");
        node.stop();
        node.ended().await;
        node.join().expect("it ends well");
    }

    /// Makes the history file unreadable. No node may be running.
    pub(super) fn corrupt_history(&self) {
        for end in ["-wal", "-shm"] {
            // These are already gone if the last node closed the database cleanly.
            let _or_not_there =
                std::fs::remove_file(self.folder.path().join(format!("history.db{end}")));
        }
        std::fs::write(self.folder.path().join("history.db"), [7; 8_192]).expect("it writes");
    }

    /// Runs an SQL statement directly on the history database, and counts the changed rows.
    pub(super) fn change_history(&self, statement: &str) -> usize {
        let database = rusqlite::Connection::open(self.folder.path().join("history.db"));
        let database = database.expect("it is there");
        database.busy_timeout(TIMEOUT).expect("it waits for the nodes");
        database.execute(statement, []).expect("it is legal")
    }

    pub(super) async fn stop_all(mut self) {
        for node in self.nodes.iter().flatten() {
            node.stop();
        }
        for mut node in self.nodes.drain(..).flatten() {
            node.ended().await;
            node.join().expect("it ends well");
        }
    }

    pub(super) fn http(&self, at: usize) -> SocketAddr {
        self.addresses[at].1
    }

    pub(super) async fn channel(&self, at: usize) -> Channel {
        ClientConfig::default()
            .connect(&self.addresses[at].0.to_string())
            .await
            .expect("it listens")
    }

    pub(super) async fn tasks(&self, at: usize) -> TaskServiceClient<Channel> {
        TaskServiceClient::new(self.channel(at).await)
    }

    /// The cluster as node `at` sees it.
    pub(super) async fn view(&self, at: usize) -> v1::Cluster {
        let mut client = ClusterServiceClient::new(self.channel(at).await);
        let view = client.get_cluster(v1::GetClusterRequest {}).await;
        view.expect("any node answers").into_inner()
    }

    /// Waits until a running node reports itself as the leader, and returns its index.
    pub(super) async fn leader(&self) -> usize {
        self.until("a node leads", async || {
            for at in (0..self.nodes.len()).filter(|at| self.nodes[*at].is_some()) {
                let view = self.view(at).await;
                if view.leader == Some(view.node_id) {
                    return Some(at);
                }
            }
            None
        })
        .await
    }

    /// L5: every node has applied the same index with the same digest.
    pub(super) async fn converge(&self) {
        self.until("all nodes agree", async || {
            let first = self.view(0).await.digest;
            for at in 1..self.nodes.len() {
                if self.view(at).await.digest != first {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }

    /// Polls `ask` until it returns a value, and panics on timeout.
    pub(super) async fn until<T>(&self, what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
        let asking = async {
            loop {
                if let Some(found) = ask().await {
                    return found;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, asking).await.unwrap_or_else(|_| panic!("never: {what}"))
    }

    /// Starts a worker that stops when the returned sender is dropped. Its task types are:
    ///
    /// - `noop` and `fails`
    /// - `hello`, which writes to its log
    /// - `echo`, which returns its payload and time zone
    /// - `clock`, which returns its fire time and time zone
    /// - `reports`, which reports progress, and asks for a retry after 1 ms in its first attempt
    /// - `stays`, which runs until it is stopped
    pub(super) fn worker(&self) -> oneshot::Sender<()> {
        let (stop, stopping) = oneshot::channel::<()>();
        let handlers = Handlers::new().noop("noop").and_then(|handlers| {
            handlers.function("hello", |task: dtask_worker::TaskHandle| async move {
                task.log("hello from the handler\n").await;
                Ok(bytes::Bytes::from_static(b"\"done\""))
            })
        });
        let handlers = handlers
            .and_then(|all| {
                all.function("fails", async |_| Err(dtask_worker::TaskError::fatal("disk full")))
            })
            .and_then(|all| {
                all.function("echo", async |task: dtask_worker::TaskHandle| {
                    let dtask_core::frame::Assignment { payload, timezone, .. } = &*task.assignment;
                    Ok(format!("{} {timezone}", String::from_utf8_lossy(payload)).into())
                })
            })
            .and_then(|all| {
                all.function("clock", async |task: dtask_worker::TaskHandle| {
                    let it = &task.assignment;
                    Ok(format!("{} {}", it.scheduled_for.as_micros(), it.timezone).into())
                })
            })
            .and_then(|all| {
                all.function("reports", async |task: dtask_worker::TaskHandle| {
                    let attempt = task.assignment.attempt;
                    task.progress(1, "first").await;
                    task.progress_with_data(100, "last", &format!("[{attempt}]")).await?;
                    let again =
                        dtask_worker::TaskError::retry_after("busy", Duration::from_millis(1));
                    if attempt == 1 { Err(again) } else { Ok(bytes::Bytes::new()) }
                })
            })
            .and_then(|all| {
                all.function("stays", async |mut task: dtask_worker::TaskHandle| {
                    task.progress(40, "rows").await;
                    task.stopped().await;
                    Err(dtask_worker::TaskError::fatal("it was told to end"))
                })
            });
        let config = WorkConfig {
            name: "w1".to_owned(),
            instance: dtask_worker::random_instance(),
            servers: self.addresses.iter().map(|(grpc, _)| grpc.to_string()).collect(),
            client: Default::default(),
            slots: 8,
            queues: Vec::new(),
            labels: Vec::new(),
            drain_timeout: Duration::from_secs(5),
            lease: dtask_core::limits::LEASE_TTL,
            handlers: handlers.expect("known types"),
        };
        tokio::spawn(dtask_worker::run(config, async {
            let _or_dropped = stopping.await;
        }));
        stop
    }
}

pub(super) fn task(id: &str, kind: &str) -> v1::TaskSpec {
    v1::TaskSpec { id: id.to_owned(), r#type: kind.to_owned(), ..v1::TaskSpec::default() }
}

/// Submits a task, and retries until a leader accepts it. The fixed id makes retries safe.
pub(super) async fn submit(
    client: &mut TaskServiceClient<Channel>,
    task: v1::TaskSpec,
) -> v1::SubmitTaskResponse {
    let request = v1::SubmitTaskRequest {
        task: Some(Box::new(task)),
        retry: true,
        ..v1::SubmitTaskRequest::default()
    };
    let accepted = with_retries(async || client.submit_task(request.clone()).await).await;
    accepted.expect("it is legal")
}

/// Like [`submit`], for a batch.
pub(super) async fn submit_all(
    client: &mut TaskServiceClient<Channel>,
    tasks: impl IntoIterator<Item = v1::TaskSpec>,
) -> Vec<v1::SubmitTaskResponse> {
    let tasks = tasks.into_iter().collect();
    let request =
        v1::SubmitTasksRequest { tasks, retry: true, ..v1::SubmitTasksRequest::default() };
    let taken = with_retries(async || {
        let answer = client.submit_tasks(request.clone()).await?.into_inner();
        let results =
            answer.results.into_iter().map(|result| match (result.accepted, result.error) {
                (Some(accepted), _) => Ok(accepted),
                (None, error) => Err(ApiError(error.expect("accepted or refused")).into_status()),
            });
        results.collect::<Result<Vec<_>, _>>().map(tonic::Response::new)
    });
    taken.await.expect("all of it is legal")
}

/// Retries a request through leader changes, as a client would (P3.6). Any other error is returned.
pub(super) async fn with_retries<T>(
    mut ask: impl AsyncFnMut() -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, tonic::Status> {
    let asking = async {
        loop {
            let status = match ask().await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => status,
            };
            let is_transient = match ApiError::from_status(&status) {
                Some(ApiError(error)) => {
                    ["NO_LEADER", "OUTCOME_UNKNOWN", "UNAVAILABLE"].contains(&&*error.reason)
                        && error.retry_after.is_some()
                }
                // The connection broke.
                None => {
                    [Code::Unavailable, Code::Unknown, Code::Cancelled].contains(&status.code())
                }
            };
            if !is_transient {
                return Err(status);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, asking).await.expect("a leader answers")
}
