//! Turns an empty data directory into a cluster member. The node founds a cluster with its peers,
//! or joins one if it already exists or `--join` is given (P13.5).
//!
//! The node's incarnation is synced before it asks to join, so after an interruption it gets the
//! same id again.

use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_client::cause::cause;
use dtask_client::{ClientConfig, net};
use dtask_core::id::{ClusterId, Incarnation, NodeId};
use dtask_core::member::FeatureLevels;
use dtask_proto::v1;
use dtask_proto::v1::peer_service_client::PeerServiceClient;
use futures_util::future;
use tokio::time::{sleep, timeout};

use super::config::ServeConfig;
use super::error::{ServeError, opened};
use super::probe::probe;
use super::replace;
use crate::storage;

const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a founding node checks whether the cluster has formed without it.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The delay between rounds of join requests.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartRole {
    /// The node already belongs to a cluster.
    Member,
    /// The node will found a cluster with its peers.
    Founder,
}

/// What a node does if its data directory is empty and the cluster still lists the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostDirectory {
    /// The node exits until an operator has removed the old member.
    Refuse,
    /// It joins under a new id and removes the old member itself (`--auto-replace`).
    Replace,
}

impl LostDirectory {
    /// The options for opening the log. Fails if the directory was created for another `--id`.
    pub(super) fn log(self, config: &ServeConfig) -> Result<storage::RaftLogOptions, ServeError> {
        let mut options = config.log_options();
        if self == Self::Replace && replace::is_own_directory(&config.data, config.id)? {
            // A replacement's id may be one that `--peer` later gives to an added node.
            options.others.clear();
        }
        Ok(options)
    }
}

/// Joins a cluster if necessary, and adds the members that it learns of to `config.peers`. Fails
/// if the directory is unusable or the cluster refuses.
pub(super) async fn enter(
    config: &mut ServeConfig,
    client: &ClientConfig,
    lost: LostDirectory,
) -> Result<StartRole, ServeError> {
    let options = lost.log(config)?;
    let begun = opened(storage::prepare_join(&config.data, &options))?;
    let Some(incarnation) = begun else {
        // The node may have stopped before it learned the other members' addresses.
        if config.peers.iter().all(|(peer, _)| *peer == config.id) {
            let met = probe(client, &config.join).await.into_iter();
            let met = met.map(|(address, found)| (NodeId(found.node_id), address));
            config.peers.extend(met.filter(|(peer, _)| *peer != config.id));
        }
        return Ok(StartRole::Member);
    };
    if config.join.is_empty() {
        config.join = formed(client, &others(config)).await;
    }
    if config.join.is_empty() {
        // The directory has no id yet, so the options must provide one.
        return config.check_founder().map(|()| StartRole::Founder);
    }
    // Check the ports first, so that the cluster does not gain a member that cannot start.
    config.grpc.check_free("--grpc")?;
    config.http.check_free("--http")?;
    let request = v1::JoinRequest {
        incarnation: incarnation.0,
        grpc: config.grpc_address(),
        http: config.http_address(),
        level_from: FeatureLevels::SUPPORTED.min,
        level_to: FeatureLevels::SUPPORTED.max,
        was: match lost {
            LostDirectory::Refuse => config.id.0,
            LostDirectory::Replace => 0,
        },
    };
    if lost == LostDirectory::Replace {
        replace::claim_directory(&config.data, config.id)?;
    }
    let options = lost.log(config)?;
    let joined = request_join(client, &config.join, &request).await?;
    let founder = |it: v1::PeerFounder| (NodeId(it.id), Incarnation(it.incarnation));
    let founders = joined.founders.into_iter().map(founder).collect();
    let (id, cluster) = (NodeId(joined.id), ClusterId(joined.cluster_id));
    opened(storage::record_join(&config.data, &options, id, (cluster, founders)))?;
    tracing::info!(node = id.0, "joined the cluster");
    let met = joined.nodes.into_iter().map(|node| (NodeId(node.id), node.grpc));
    config.peers.retain(|(peer, _)| *peer == config.id);
    config.peers.extend(met.filter(|(peer, _)| *peer != config.id));
    Ok(StartRole::Member)
}

/// The addresses among `others` at which a cluster has already formed.
pub(super) async fn formed(client: &ClientConfig, others: &[String]) -> Vec<String> {
    let found = probe(client, others).await.into_iter();
    found.filter(|(_, it)| !it.cluster_id.is_empty()).map(|(address, _)| address).collect()
}

/// The addresses of the other founding members.
pub(super) fn others(config: &ServeConfig) -> Vec<String> {
    let others = config.peers.iter().filter(|(peer, _)| *peer != config.id);
    others.map(|(_, address)| address.clone()).collect()
}

/// Resolves if the cluster turns out to have formed without this founding node, whose peers were
/// unreachable when it started. Never resolves once the node is a member.
pub(super) async fn wait_until_left_out(
    client: &ClientConfig,
    id: NodeId,
    own: String,
    others: &[String],
    lost: LostDirectory,
) {
    let own = [own];
    loop {
        sleep(PROBE_INTERVAL).await;
        let lacks_it = |(_, found): &(String, v1::Cluster)| {
            // Peers that were replaced themselves ignore this node's introduction, so a node that
            // is to replace a listed member cannot wait for their rejection.
            let is_listed = found.nodes.iter().any(|node| node.id == id.0);
            !found.cluster_id.is_empty() && (!is_listed || lost == LostDirectory::Replace)
        };
        let is_left_out = probe(client, others).await.iter().any(lacks_it);
        // Checked last, because this node may have formed the cluster with the others meanwhile.
        let is_formed = |(_, found): &(String, v1::Cluster)| !found.cluster_id.is_empty();
        if probe(client, &own).await.iter().any(is_formed) {
            return future::pending().await;
        }
        if is_left_out {
            return;
        }
    }
}

/// Sends the join request to each address in turn until one accepts it.
async fn request_join(
    client: &ClientConfig,
    addresses: &[String],
    request: &v1::JoinRequest,
) -> Result<v1::JoinResponse, ServeError> {
    let mut text = String::new();
    loop {
        for address in addresses {
            let asked = async {
                let channel = client.connect(address).await?;
                PeerServiceClient::new(channel).join(request.clone()).await
            };
            let why = match timeout(JOIN_TIMEOUT, asked).await {
                Ok(Ok(joined)) => return Ok(joined.into_inner()),
                Ok(Err(status)) => match ApiError::from_status(&status) {
                    Some(error) if error.code() == tonic::Code::InvalidArgument => {
                        return Err(ServeError::Halted(error.0.detail));
                    }
                    Some(error) => error.0.detail,
                    None => match net::status_text(&status) {
                        "" => cause(&status),
                        text => text.to_owned(),
                    },
                },
                Err(_) => "the request timed out".to_owned(),
            };
            let line = format!("{address}: {why}");
            if line != text {
                tracing::info!(%address, why, "waiting to join the cluster");
                text = line;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
