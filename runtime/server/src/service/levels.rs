//! Keeps requests from meeting a leader that is too old for them.

use dtask_client::api::{ApiError, level};
use dtask_client::net::Channel;
use dtask_proto::newer_fields::NewerField;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;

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
