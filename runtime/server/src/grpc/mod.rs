//! A node's gRPC services. The client API delegates to [`Api`]. Worker sessions and the Raft
//! transport feed the node's inbox directly.

mod access;
mod cluster;
mod overview;
mod peer;
pub mod port;
mod session;
mod task;

pub use access::AccessGrpc;
pub use cluster::{ClusterGrpc, QueueGrpc, WorkerAdminGrpc};
pub use overview::OverviewGrpc;
pub use peer::PeerGrpc;
pub use session::WorkerGrpc;
pub use task::TaskGrpc;

use std::sync::Arc;

use dtask_client::api::ApiError;
use tonic::{Request, Response, Status};

use crate::edge::context::FORWARDED;
use crate::edge::listener;
use crate::service::{Api, Service};

type GrpcResult<T> = Result<Response<T>, Status>;

/// The API in the context that the edge has attached to `request`.
fn api<T>(service: &Arc<Service>, request: &Request<T>) -> Result<Api, ApiError> {
    let mut context = listener::grpc_context(request)?;
    context.forwarded = request.metadata().get(FORWARDED).is_some_and(|mark| mark == "1");
    Ok(service.api(context))
}

fn respond<T: 'static>(api: &Api, result: Result<T, ApiError>) -> GrpcResult<T> {
    Ok(Response::new(api.localize(result?)))
}

/// Serves a unary request with the [`Api`] method that takes its message.
macro_rules! unary {
    ($service:expr, $request:expr, $method:ident) => {{
        let api = super::api(&$service, &$request)?;
        super::respond(&api, api.$method($request.into_inner()).await)
    }};
}
use unary;
