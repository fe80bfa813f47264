//! The HTTP/JSON API (docs/reference/http-api.md) and the web UI. Handlers convert JSON to the
//! protobuf messages and call the same operations as gRPC.
//!
//! HTTP runs on its own thread, so that a long list or a slow client never delays a Raft heartbeat.

mod cluster;
mod conditions;
mod events;
mod executions;
mod files;
pub mod input;
mod openapi;
pub mod origin;
mod overview;
mod page;
mod query;
mod response;
mod routes;
mod script;
mod settings;
mod tasks;
#[cfg(all(test, not(madsim)))]
mod tests;
mod tokens;
mod trace;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};

use self::origin::Names;
use self::response::Answer;
use crate::edge::listener;
use crate::service::Service;

/// The router's shared state.
#[derive(Clone)]
pub struct Surface {
    service: Arc<Service>,
    names: Names,
}

/// The router for the API and the web UI of a node that is reached under `names`.
pub fn router(service: Arc<Service>, names: Names) -> Router {
    let surface = Surface { service, names };
    let router = routes::router()
        .merge(page::routes())
        .fallback(response::no_such_path)
        .method_not_allowed_fallback(response::no_such_method)
        .layer(middleware::from_fn(admit))
        .layer(middleware::from_fn_with_state(surface.clone(), origin::guard))
        .layer(middleware::from_fn_with_state(surface.clone(), response::dress))
        .with_state(surface);
    listener::compress(router)
}

async fn admit(request: Request, next: Next) -> Answer {
    Ok(listener::admit_http(routes::needs(&request), request, next).await?)
}
