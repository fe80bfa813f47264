//! Requests the cluster status from other nodes.

use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use futures_util::future;
use tokio::time::timeout;

/// The timeout for asking a node about its cluster. A node that is down refuses at once.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster status of each node that responds in time.
pub(crate) async fn probe(
    client: &ClientConfig,
    addresses: &[String],
) -> Vec<(String, v1::Cluster)> {
    let looks = addresses.iter().map(async |address| {
        let channel = client.connect(address).await.ok()?;
        let mut node = ClusterServiceClient::new(channel);
        let cluster = node.get_cluster(v1::GetClusterRequest {}).await.ok()?.into_inner();
        Some((address.clone(), cluster))
    });
    let found = future::join_all(looks.map(|look| timeout(PROBE_TIMEOUT, look))).await;
    found.into_iter().filter_map(|answer| answer.ok().flatten()).collect()
}
