//! The HTTP/JSON API (docs/reference/http-api.md) and the web UI. Handlers convert JSON to the
//! protobuf messages and call the same operations as gRPC.
//!
//! HTTP runs on the I/O threads, so a long list or a slow client never delays a Raft heartbeat.

mod body_limits;
mod calendars;
mod cluster;
mod durable;
mod empty_values;
mod etag;
mod events;
mod executions;
mod files;
pub mod input;
mod openapi;
pub mod origin;
mod overview;
mod plain;
mod query;
mod response;
mod routes;
mod settings;
#[cfg(not(madsim))]
mod sso;
mod tasks;
#[cfg(all(test, not(madsim)))]
mod tests;
mod tokens;
mod trace;
mod web_ui;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};

use self::origin::AllowedHosts;
use self::response::HttpResult;
#[cfg(not(madsim))]
#[doc(hidden)]
pub use self::sso::fuzzing::{ParsedCallback, parse_callback};
use crate::edge::listener;
use crate::service::Service;

#[derive(Clone)]
pub struct HttpState {
    service: Arc<Service>,
    names: AllowedHosts,
}

/// The router for the API and the web UI of a node that is reached under `names`.
pub fn router(service: Arc<Service>, names: AllowedHosts) -> Router {
    let state = HttpState { service, names };
    let router = routes::router()
        .merge(web_ui::routes())
        .fallback(response::not_found)
        .method_not_allowed_fallback(response::method_not_allowed)
        .layer(middleware::from_fn(admit))
        .layer(middleware::from_fn_with_state(state.clone(), origin::guard))
        .layer(middleware::from_fn_with_state(state.clone(), response::finish_response))
        .with_state(state);
    listener::compress(router)
}

async fn admit(request: Request, next: Next) -> HttpResult {
    Ok(listener::admit_http(routes::required_permission(&request), request, next).await?)
}
