//! Determines the namespace of a request: the access token's own, or the one in the request's
//! header (P12.10).

use std::sync::Arc;

use dtask_client::api::Fault;
use dtask_client::credentials::config::NAMESPACE;
use dtask_core::pass::Role;
use dtask_core::spec::home::check_namespace;
use hyper::HeaderMap;

use super::{Permission, outside};
use crate::convert::spec::wrong_fields;
use crate::edge::context::{Caller, RequestContext};

impl RequestContext {
    /// The context of an authenticated request that was not forwarded. Fails if the header names an
    /// invalid namespace, or one that the caller or the request cannot use.
    pub(crate) fn of(
        caller: Caller,
        needs: Permission,
        headers: &HeaderMap,
    ) -> Result<Self, Fault> {
        let said = headers.get(NAMESPACE).filter(|said| !said.is_empty());
        let mut namespace: Option<Arc<str>> =
            said.map(|said| String::from_utf8_lossy(said.as_bytes()).into());
        if let Some(said) = &namespace {
            check_namespace("namespace", said).map_err(|wrong| wrong_fields(&[wrong]))?;
            // An operator who pauses the cluster from a namespace might think that only that
            // namespace pauses.
            if matches!(needs, Permission::Unscoped(Role::Metrics | Role::Read | Role::Operate)) {
                let hint = "omit the namespace, or pass --namespace ''";
                return Err(Fault::invalid(
                    "namespace",
                    "this request applies to the whole cluster, not to one namespace",
                    hint,
                ));
            }
        }
        if let Caller::Holder(holder) = &caller
            && let Some(own) = holder.pass.namespace()
        {
            if let Some(other) = namespace.filter(|said| **said != *own) {
                return Err(outside(holder, &format!("it cannot access namespace {other}")));
            }
            namespace = (!own.is_empty()).then(|| own.into());
        }
        Ok(Self { namespace, ..Self::new(caller) })
    }
}
