//! The gRPC services of a node: the schema's calls over `calls`, worker sessions, peers' streams.

#[cfg(not(madsim))]
mod access;
mod cluster;
#[cfg(not(madsim))]
mod health;
mod overview;
mod peer;
pub mod port;
mod session;
mod task;

#[cfg(not(madsim))]
pub use access::AccessEdge;
pub use cluster::{ClusterEdge, QueueEdge, WorkerAdminEdge};
pub use overview::OverviewEdge;
pub use peer::PeerEdge;
pub use session::SessionEdge;
pub use task::TaskEdge;

use dtask_client::api::Fault;
use tonic::{Response, Status};

use crate::service::shortened;

type Answer<T> = Result<Response<T>, Status>;

fn answer<T: 'static>(result: Result<T, Fault>) -> Answer<T> {
    result.map(shortened).map(Response::new).map_err(Fault::into_status)
}
