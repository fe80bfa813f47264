//! Handlers for the routes that only parse an operation's request and serialize its response.

use axum::body::Body;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::input::{self, Path, QueryString, SMALL};
use super::response::{HttpResult, json_response};
use crate::service::Api;
use crate::service::op::Operation;

/// An operation whose messages have a JSON mapping.
pub(super) trait JsonOperation:
    Operation<Request: DeserializeOwned + Default, Response: Serialize + Clone>
{
}

impl<O> JsonOperation for O where
    O: Operation<Request: DeserializeOwned + Default, Response: Serialize + Clone>
{
}

pub(super) async fn respond<O: JsonOperation>(api: &Api, request: O::Request) -> HttpResult {
    json_response(api, &api.call::<O>(request).await?)
}

/// The request has no fields, and the query string is ignored.
pub(super) async fn bare<O: JsonOperation>(api: Api) -> HttpResult {
    respond::<O>(&api, O::Request::default()).await
}

/// The request is in the query string.
pub(super) async fn query<O: JsonOperation>(api: Api, pairs: QueryString) -> HttpResult {
    respond::<O>(&api, input::query(&pairs, &[])?).await
}

/// The request's `id` is in the path, and its other fields are in the query string.
pub(super) async fn by_id<O: JsonOperation>(
    api: Api,
    Path(id): Path<String>,
    pairs: QueryString,
) -> HttpResult {
    respond::<O>(&api, input::query(&pairs, &[("id", id.into())])?).await
}

/// The request is a small JSON body.
pub(super) async fn body<O: JsonOperation>(api: Api, body: Body) -> HttpResult {
    let request = input::message(body, SMALL).await?;
    respond::<O>(&api, request).await
}
