//! A node's gRPC services. The client API delegates to [`Api`]. Worker sessions and the Raft
//! transport feed the node's inbox directly.

mod access;
mod cluster;
mod overview;
mod peer;
pub mod port;
mod session;
mod task;

pub use access::AccessEdge;
pub use cluster::{ClusterEdge, QueueEdge, WorkerAdminEdge};
pub use overview::OverviewEdge;
pub use peer::PeerEdge;
pub use session::SessionEdge;
pub use task::TaskEdge;

use std::sync::Arc;

use dtask_client::api::Fault;
use tonic::{Request, Response, Status};

use crate::edge::context::FORWARDED;
use crate::edge::listener;
use crate::service::{Api, Service};

type Answer<T> = Result<Response<T>, Status>;

/// The API in the context that the edge has attached to `request`.
fn api<T>(service: &Arc<Service>, request: &Request<T>) -> Result<Api, Fault> {
    let mut context = listener::grpc_context(request)?;
    context.forwarded = request.metadata().get(FORWARDED).is_some_and(|mark| mark == "1");
    Ok(service.api(context))
}

fn answer<T: 'static>(api: &Api, result: Result<T, Fault>) -> Answer<T> {
    Ok(Response::new(api.localize(result?)))
}

/// Serves a unary request with the [`Api`] method that takes its message.
macro_rules! unary {
    ($service:expr, $request:expr, $method:ident) => {{
        let api = super::api(&$service, &$request)?;
        super::answer(&api, api.$method($request.into_inner()).await)
    }};
}
use unary;
