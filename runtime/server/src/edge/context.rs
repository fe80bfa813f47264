//! The identity, namespace and quota of a request. The edge builds a [`RequestContext`] when it
//! admits a request, and every API operation runs with one.

use std::sync::{Arc, LazyLock};

use dtask_core::grant::{Principal, Role, TokenGrant};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::quota::ConnectionQuota;

/// The gRPC metadata key that marks a request as forwarded by another node.
pub const FORWARDED: &str = "dtask-forwarded";
/// The gRPC metadata key under which a forwarding node names the original caller.
pub(super) const CALLER_HEADER: &str = "dtask-caller";
/// Stands for the cluster key in [`CALLER_HEADER`] and in logs.
const KEY: &str = "key";

static KEY_PRINCIPAL: LazyLock<Arc<Principal>> =
    LazyLock::new(|| Arc::new(Principal { name: Box::default(), hash: None }));

/// Everything that is known about a request apart from its message.
///
/// It deliberately has no `Default`: work that outlives its handler must clone the context, and so
/// keeps the caller's restrictions.
#[derive(Clone, Debug)]
pub struct RequestContext {
    pub(crate) caller: Caller,
    /// `None` if the request and its response use qualified names, as forwarded requests do.
    pub(crate) namespace: Option<Arc<str>>,
    /// Another node forwarded the request, so it must not be forwarded again (P3.6). Any gRPC
    /// client can set this, and it grants nothing.
    pub(crate) forwarded: bool,
    /// The quota that the request's memory is charged to. `None` if the caller has none.
    pub(crate) quota: Option<Arc<ConnectionQuota>>,
}

/// The authenticated sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// No credentials were checked: the cluster is unauthenticated, or the request is public.
    Anonymous,
    /// A node or administrator that has the cluster key or a node certificate.
    ClusterKey,
    Token(Arc<TokenIdentity>),
}

/// An access token's identity and permissions, as this node knows them.
#[derive(Debug, PartialEq, Eq)]
pub struct TokenIdentity {
    pub(crate) principal: Arc<Principal>,
    pub(crate) grant: TokenGrant,
}

/// The credential that a request presents, before it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential {
    ClusterKey,
    /// The SHA-256 hash of an access token.
    Token([u8; 32]),
}

impl RequestContext {
    pub(crate) const fn new(caller: Caller) -> Self {
        Self { caller, namespace: None, forwarded: false, quota: None }
    }

    /// The context of a request whose credentials are not checked. On a secured cluster it can read
    /// everything and write nothing.
    pub(crate) const fn anonymous() -> Self {
        Self::new(Caller::Anonymous)
    }

    /// The caller as the Raft log records it.
    pub(crate) fn principal(&self) -> Option<Arc<Principal>> {
        match &self.caller {
            Caller::Anonymous => None,
            Caller::ClusterKey => Some(KEY_PRINCIPAL.clone()),
            Caller::Token(holder) => Some(holder.principal.clone()),
        }
    }

    pub(crate) fn token(&self) -> Option<&TokenIdentity> {
        match &self.caller {
            Caller::Token(holder) => Some(holder),
            Caller::Anonymous | Caller::ClusterKey => None,
        }
    }

    /// Marks an outgoing request as forwarded, and names the caller. A secured node refuses a
    /// forwarded request that names no caller (P12.5).
    pub(crate) fn mark_forwarded(&self, metadata: &mut MetadataMap) {
        metadata.insert(FORWARDED, MetadataValue::from_static("1"));
        if let Some(value) = self.caller.header_value().and_then(|value| value.parse().ok()) {
            metadata.insert(CALLER_HEADER, value);
        }
    }
}

impl Caller {
    /// The name under which the caller appears in logs.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Anonymous => None,
            Self::ClusterKey => Some(KEY),
            Self::Token(holder) => Some(&holder.principal.name),
        }
    }

    /// Whether the caller can revoke access tokens.
    pub(crate) fn is_admin(&self) -> bool {
        *self == Self::ClusterKey || matches!(self, Self::Token(it) if it.grant.role == Role::Admin)
    }

    fn header_value(&self) -> Option<String> {
        match self {
            Self::Anonymous => None,
            Self::ClusterKey => Some(KEY.to_owned()),
            Self::Token(holder) => holder.principal.hash.map(hex::encode),
        }
    }
}

impl Credential {
    pub(super) fn parse(value: &str) -> Option<Self> {
        if value == KEY {
            return Some(Self::ClusterKey);
        }
        let mut hash = [0; 32];
        hex::decode_to_slice(value, &mut hash).ok().map(|()| Self::Token(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_header_round_trips() {
        assert_eq!(
            Caller::ClusterKey.header_value().as_deref().and_then(Credential::parse),
            Some(Credential::ClusterKey)
        );
        assert_eq!(
            Credential::parse(&hex::encode([0xa7; 32])),
            Some(Credential::Token([0xa7; 32]))
        );
        for value in ["", "admin", &"g".repeat(64), &"é".repeat(32)] {
            assert_eq!(Credential::parse(value), None, "{value}");
        }
    }
}
