//! A node's gRPC services. The client API delegates to [`Api`]. Worker sessions and the Raft
//! transport feed the node's inbox directly.

mod admin;
mod children;
mod peer;
pub mod port;
mod session;
mod submit_stream;
mod task;

pub use admin::AdminGrpc;
pub use peer::PeerGrpc;
pub use session::WorkerGrpc;
pub use task::TaskGrpc;

use std::sync::Arc;

use dtask_client::api::ApiError;
use tonic::{Request, Response, Status};

use crate::edge::context::{FORWARDED, NO_NAMESPACE};
use crate::edge::listener;
use crate::operations::operations;
use crate::service::op::Operation;
use crate::service::{Api, Service};

type GrpcResult<T> = Result<Response<T>, Status>;

/// The API in the context that the edge has attached to `request`.
fn api<T>(service: &Arc<Service>, request: &Request<T>) -> Result<Api, ApiError> {
    let mut context = listener::grpc_context(request)?;
    context.forwarded = request.metadata().get(FORWARDED).is_some_and(|mark| mark == "1");
    context.may_have_had_namespace =
        context.forwarded && !request.metadata().contains_key(NO_NAMESPACE);
    Ok(service.api(context))
}

async fn serve<O: Operation>(
    service: &Arc<Service>,
    request: Request<O::Request>,
) -> GrpcResult<O::Response> {
    let api = api(service, &request)?;
    let response = api.call::<O>(request.into_inner()).await?;
    Ok(Response::new(api.localize(response)))
}

macro_rules! unary_methods {
    ($(service $service:ident $client:tt {$(
        $name:ident: $method:ident($request:ident) -> $response:ident,
        $needs:ident $(($role:ident))?, $class:ident,
        qualify $fields:tt, forward $forward:ident => $handler:ident;
    )*} $(streams $streams:tt)?)*) => {
        /// Expands to the unary methods of a service. `async_trait` does not look inside macros,
        /// so they have the signature that it would give them.
        macro_rules! unary {$(
            ($service) => {$(
                fn $method<'service: 'call, 'call>(
                    &'service self,
                    request: Request<v1::$request>,
                ) -> futures_util::future::BoxFuture<'call, GrpcResult<v1::$response>> {
                    Box::pin(super::serve::<crate::service::op::$name>(&self.0, request))
                }
            )*};
        )*}
    };
}
operations!(unary_methods);
use unary;
