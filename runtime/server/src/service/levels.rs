//! Keeps requests from meeting a feature level, or a leader, that is too old for them.

use std::time::Duration;

use dtask_client::api::{ApiError, level};
use dtask_client::net::Channel;
use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::member::{FeatureLevels, LEVEL_3};
use dtask_proto::newer_fields::NewerField;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use tokio::time::{Instant, sleep};

use super::Api;
use crate::convert::rejected;

/// A new cluster needs a few commits to rise. It cannot while one of its nodes has never started.
const RISE_MAX: Duration = Duration::from_secs(1);
const RISE_POLL: Duration = Duration::from_millis(5);

impl Api {
    /// Fails unless every node knows `feature`, which needs feature level 3.
    pub(super) async fn require_level_3(&self, feature: &'static str) -> Result<(), ApiError> {
        self.read_barrier().await?;
        self.wait_for_first_rise().await?;
        let level = self.cluster().await?.level;
        let too_low = Rejection::NeedsLevel { feature, needed: LEVEL_3, level };
        if level < LEVEL_3 { Err(rejected(too_low)) } else { Ok(()) }
    }

    /// A new cluster elects its leader at level 1, and would refuse newer features for a moment.
    pub(super) async fn wait_for_first_rise(&self) -> Result<(), ApiError> {
        let until = Instant::now() + RISE_MAX;
        while self.status.level_may_rise() {
            let Ok(Reply::Cluster(view)) = self.node.request(Request::Cluster).await else { break };
            let highest = view.nodes.iter().filter_map(|node| Some(node.levels?.max));
            let highest = highest.fold(FeatureLevels::SUPPORTED.max, u32::min);
            if view.leader.is_none() {
                // If the request went on, it could meet a leader that was elected just now.
                return Err(ApiError::no_leader());
            } else if view.level >= highest || Instant::now() >= until {
                self.status.set_level_may_rise(false);
            } else {
                sleep(RISE_POLL).await;
            }
        }
        Ok(())
    }
}

/// Fails if the node at `leader` is too old to know `field`, because it would silently ignore it.
pub(super) async fn check_leader_knows(
    leader: Channel,
    field: &NewerField,
) -> Result<(), ApiError> {
    let there = ClusterServiceClient::new(leader).get_cluster(v1::GetClusterRequest {}).await;
    let version = there.map_err(|_| ApiError::no_leader())?.into_inner().version;
    match field.is_known_to(&version) {
        true => Ok(()),
        false => Err(level::leader_too_old(field.name, field.release)),
    }
}
