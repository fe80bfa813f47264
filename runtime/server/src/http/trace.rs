//! Gives submitted tasks the trace context of the HTTP request's W3C headers.

use axum::http::HeaderMap;
use dtask_proto::v1;

use crate::convert::trace;

pub(super) fn inherit(headers: &HeaderMap, tasks: &mut [v1::TaskSpec]) {
    let Some(parent) = headers.get("traceparent").and_then(|it| it.to_str().ok()) else { return };
    let states = headers.get_all("tracestate").into_iter().filter_map(|it| it.to_str().ok());
    trace::inherit(parent, &states.collect::<Vec<_>>().join(","), tasks);
}
