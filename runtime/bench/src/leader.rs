//! Queries the cluster's leader, and finds the new one after an election.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dtask_client::api::{ApiError, Reason};
use dtask_client::net::{Channel, ClientConfig, status_text};
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::worker_admin_service_client::WorkerAdminServiceClient;
use dtask_proto::v1::{Cluster, GetClusterRequest, ListExecutionsRequest, ListWorkersRequest};
use futures_util::future::select_ok;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

/// How long the cluster may be without a leader or refuse a request. It covers several elections.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// The delay before a failed request is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A node that takes longer to report its status is treated as frozen.
const RESPONSE_MAX: Duration = Duration::from_secs(2);
/// The interval between lists of workers. A long list takes noticeable time on the leader.
const WORKER_POLL: Duration = Duration::from_millis(100);

/// A connection to whichever node is the leader.
#[derive(Debug)]
pub(super) struct LeaderConnection {
    client: ClientConfig,
    /// The addresses that the user gave, and those of all members that a leader has listed.
    servers: BTreeSet<String>,
    current: Option<(String, Channel)>,
}

impl LeaderConnection {
    pub(super) fn new(client: &ClientConfig, servers: &[String]) -> Result<Self> {
        ensure!(!servers.is_empty(), "no server address was given; pass --server or --local");
        Ok(Self {
            client: client.clone(),
            servers: servers.iter().cloned().collect(),
            current: None,
        })
    }

    pub(super) const fn client(&self) -> &ClientConfig {
        &self.client
    }

    /// A copy that opens its own connection.
    pub(super) fn disconnected(&self) -> Self {
        Self { client: self.client.clone(), servers: self.servers.clone(), current: None }
    }

    /// The leader's view of the cluster. Waits for an election if necessary.
    pub(super) async fn status(&mut self) -> Result<Cluster> {
        Ok(self.confirm().await?.2)
    }

    /// The leader's `host:port`.
    pub(super) async fn address(&mut self) -> Result<String> {
        Ok(self.confirm().await?.0)
    }

    /// Returns the address, connection and view of a node that has just reported that it leads.
    pub(super) async fn confirm(&mut self) -> Result<(String, Channel, Cluster)> {
        let deadline = Instant::now() + OUTAGE_MAX;
        if let Some((address, channel)) = self.current.clone()
            && let Ok(Ok(view)) = timeout(RESPONSE_MAX, leader_view(channel.clone())).await
        {
            return Ok((address, channel, view));
        }
        self.current = None;
        loop {
            let searches = self.servers.iter().map(|server| {
                Box::pin(async {
                    let found = timeout(RESPONSE_MAX, find_through(&self.client, server)).await;
                    found.map_err(|_| anyhow!("no response within {RESPONSE_MAX:?}"))?
                })
            });
            let found = select_ok(searches).await.map(|(found, _)| found);
            match found {
                Ok((address, channel, view)) => {
                    let members = view.nodes.iter().map(|node| node.grpc.clone());
                    self.servers.extend(members.filter(|address| !address.is_empty()));
                    self.current = Some((address.clone(), channel.clone()));
                    return Ok((address, channel, view));
                }
                Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                Err(cause) => {
                    let servers = Vec::from_iter(self.servers.iter().cloned()).join(",");
                    let failure = format!("no leader found at {servers} within {OUTAGE_MAX:?}");
                    return Err(cause.context(failure));
                }
            }
        }
    }

    /// Sends a read request to the leader, and repeats it while the cluster is unavailable. The
    /// inner error is the cluster's final response.
    pub(super) async fn read<T>(
        &mut self,
        request: impl AsyncFn(Channel) -> Result<tonic::Response<T>, Status>,
    ) -> Result<Result<T, Status>> {
        let deadline = Instant::now() + OUTAGE_MAX;
        loop {
            let channel = match &self.current {
                Some((_, channel)) => channel.clone(),
                None => self.confirm().await?.1,
            };
            match request(channel).await {
                Err(status) if is_transient(status.code()) && Instant::now() < deadline => {
                    self.current = None;
                    sleep(RETRY_DELAY).await;
                }
                response => return Ok(response.map(tonic::Response::into_inner)),
            }
        }
    }

    /// Whether the cluster has a history database. Only a cluster without one says so.
    pub(super) async fn has_history(&mut self) -> Result<bool> {
        let request =
            ListExecutionsRequest { page_size: Some(1), stale: true, ..Default::default() };
        let (_, channel, _) = self.confirm().await?;
        let refusal = TaskServiceClient::new(channel).list_executions(request).await.err();
        Ok(!refusal.as_ref().and_then(ApiError::from_status).is_some_and(|error| {
            error.is(Reason::HistoryUnavailable) && error.code() == Code::Unimplemented
        }))
    }

    /// Polls until `reached` holds. Fails if, for `stall_max`, no attempt finishes and the history
    /// backlog does not shrink.
    pub(super) async fn wait_until(
        &mut self,
        stall_max: Duration,
        reached: impl Fn(&Cluster) -> bool,
    ) -> Result<()> {
        let began = Instant::now();
        let (mut finished, mut backlog, mut progressed) = (0, 0, began);
        loop {
            let view = self.status().await?;
            if reached(&view) {
                return Ok(());
            }
            if finished_attempts(&view) > finished || view.history_lag < backlog {
                progressed = Instant::now();
            }
            (finished, backlog) = (finished_attempts(&view), view.history_lag);
            ensure!(
                progressed.elapsed() < stall_max,
                "the benchmark made no progress for {stall_max:?}: {} attempts started, {} still \
                 running, {backlog} changes in the history backlog{}{}",
                view.executions_opened,
                view.executions_running,
                if view.history_trouble.is_empty() { "" } else { "; " },
                view.history_trouble
            );
            // Polling is counted in the CPU time per task, so it is only frequent enough for 1%.
            let pause = began.elapsed() / 100;
            sleep(pause.clamp(Duration::from_millis(2), Duration::from_millis(50))).await;
        }
    }

    /// Waits until the number of connected workers satisfies `reached`.
    pub(super) async fn wait_for_workers(&mut self, reached: impl Fn(usize) -> bool) -> Result<()> {
        let deadline = Instant::now() + OUTAGE_MAX;
        let list = async |channel: Channel| {
            let mut admin =
                WorkerAdminServiceClient::new(channel).max_decoding_message_size(64 << 20);
            admin.list_workers(ListWorkersRequest {}).await
        };
        loop {
            sleep(WORKER_POLL).await;
            let workers = self.read(list).await?.context("cannot list the workers")?.workers;
            let connected = workers.iter().filter(|worker| worker.connected).count();
            if reached(connected) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "waited {OUTAGE_MAX:?} for workers to connect or disconnect; {connected} are connected"
            );
        }
    }
}

pub(super) const fn finished_attempts(view: &Cluster) -> u64 {
    view.executions_opened - view.executions_running
}

/// Whether a status with this code can come from a lost connection or an election.
pub(super) const fn is_transient(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal)
}

/// Asks `server` for the leader's address, and connects to it.
async fn find_through(client: &ClientConfig, server: &str) -> Result<(String, Channel, Cluster)> {
    let view = view(connect(client, server).await?).await?;
    let leader = view.nodes.into_iter().find(|node| Some(node.id) == view.leader);
    let address = leader.map(|node| node.grpc).filter(|address| !address.is_empty());
    let address = address.with_context(|| format!("{server} knows no leader"))?;
    let channel = connect(client, &address).await?;
    let view = leader_view(channel.clone()).await?;
    Ok((address, channel, view))
}

async fn leader_view(channel: Channel) -> Result<Cluster> {
    let view = view(channel).await?;
    ensure!(view.leader == Some(view.node_id), "node {} is no longer the leader", view.node_id);
    Ok(view)
}

async fn view(channel: Channel) -> Result<Cluster> {
    let response = ClusterServiceClient::new(channel).get_cluster(GetClusterRequest {}).await;
    Ok(response.map_err(|status| anyhow!("{}", status_text(&status)))?.into_inner())
}

/// Connects with HTTP/2 windows that are large enough for a whole batch. The pings end the requests
/// to a frozen node.
pub(super) async fn connect(client: &ClientConfig, server: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{server}"))?
        .connect_timeout(RESPONSE_MAX)
        .http2_keep_alive_interval(RESPONSE_MAX)
        .keep_alive_timeout(2 * RESPONSE_MAX)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20);
    client.dial(endpoint, None).await.with_context(|| format!("cannot reach {server}"))
}
