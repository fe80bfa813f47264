//! Parses the callback of a login without a node, for the fuzz targets.

use axum::http::HeaderMap;
use axum::response::Response;
use dtask_client::api::{ApiError, Reason};
use tonic::Code;

use super::{PendingLogin, local_path, page, parameters};
use crate::edge::sso::refused_by_provider;

/// A callback that belongs to a login in progress.
pub struct ParsedCallback {
    pub verifier: String,
    /// Where the browser goes after the login. `None` if the cookie's path is refused.
    pub next: Option<String>,
    /// The pages for the provider's error, and for a user whom no rule admits.
    pub pages: [Response; 2],
}

pub fn parse_callback(headers: &HeaderMap, query: &str) -> Option<ParsedCallback> {
    let query = parameters(Some(query));
    let get = |name: &str| query.get(name).map(String::as_str);
    let login = PendingLogin::find(headers, get("state")?)?;
    let refused = refused_by_provider(get("error").unwrap_or_default(), get("error_description"));
    let forbidden = ApiError::new(Code::PermissionDenied, Reason::Forbidden, &*refused.0.detail);
    Some(ParsedCallback {
        verifier: login.verifier.to_owned(),
        next: local_path(&login.next).ok().map(str::to_owned),
        pages: [refused, forbidden].map(|error| page(&error, Some(&login))),
    })
}
