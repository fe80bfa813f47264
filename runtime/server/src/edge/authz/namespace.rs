//! In which namespace a call is made: that of its token, or the one that it names (P12.10).

use std::sync::Arc;

use dtask_client::api::Fault;
use dtask_client::credentials::config::NAMESPACE;
use dtask_core::pass::Role;
use dtask_core::spec::home::check_namespace;
use hyper::HeaderMap;

use super::{Needs, outside};
use crate::convert::spec::wrong_fields;
use crate::edge::context::{Caller, RequestContext};

impl RequestContext {
    /// Of somebody who was let in with these headers.
    pub(crate) fn of(caller: Caller, needs: Needs, headers: &HeaderMap) -> Result<Self, Fault> {
        let said = headers.get(NAMESPACE).filter(|said| !said.is_empty());
        let mut namespace: Option<Arc<str>> =
            said.map(|said| String::from_utf8_lossy(said.as_bytes()).into());
        if let Some(said) = &namespace {
            check_namespace("namespace", said).map_err(|wrong| wrong_fields(&[wrong]))?;
            // Whoever pauses the cluster from inside a namespace may think that he pauses less.
            if matches!(needs, Needs::Everything(Role::Metrics | Role::Read | Role::Operate)) {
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
