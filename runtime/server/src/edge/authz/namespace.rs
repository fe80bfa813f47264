//! Determines a request's namespace from its access token or its header (P12.10).

use std::sync::Arc;

use dtask_client::api::ApiError;
use dtask_client::credentials::config::NAMESPACE;
use dtask_core::grant::Role;
use dtask_core::spec::qualify::check_namespace;
use hyper::HeaderMap;

use super::out_of_scope;
use crate::convert::spec::invalid_fields;
use crate::edge::context::{Caller, RequestContext};
use crate::operations::Permission;

impl RequestContext {
    /// The context of an authenticated request that was not forwarded. Fails if the header names an
    /// invalid namespace, or one that the caller or the request cannot use.
    pub(crate) fn with_namespace(
        caller: Caller,
        needs: Permission,
        headers: &HeaderMap,
    ) -> Result<Self, ApiError> {
        let requested = headers.get(NAMESPACE).filter(|requested| !requested.is_empty());
        let mut namespace: Option<Arc<str>> =
            requested.map(|requested| String::from_utf8_lossy(requested.as_bytes()).into());
        if let Some(requested) = &namespace {
            check_namespace("namespace", requested).map_err(|wrong| invalid_fields(&[wrong]))?;
            // Otherwise an operator might think that a cluster pause affects only this namespace.
            if matches!(needs, Permission::Unscoped(Role::Metrics | Role::Read | Role::Operate)) {
                let hint = "omit the namespace, or pass --namespace ''";
                return Err(ApiError::invalid(
                    "namespace",
                    "this request applies to the whole cluster, not to one namespace",
                    hint,
                ));
            }
        }
        if let Caller::Token(holder) = &caller
            && let Some(own) = holder.grant.namespace()
        {
            if let Some(other) = namespace.filter(|requested| **requested != *own) {
                return Err(out_of_scope(holder, &format!("it cannot access namespace {other}")));
            }
            namespace = (!own.is_empty()).then(|| own.into());
        }
        Ok(Self { namespace, ..Self::new(caller) })
    }
}
