//! The identity, namespace and quota of a request. The edge builds a [`RequestContext`] when it
//! admits a request, and every API operation runs with one.

use std::sync::{Arc, LazyLock};

use dtask_core::pass::{Asker, Pass, Role};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::quota::Tab;

/// The gRPC metadata key that marks a request as forwarded by another node.
pub const FORWARDED: &str = "dtask-forwarded";
/// The gRPC metadata key under which a forwarding node names the original caller.
pub(super) const CALLER_HEADER: &str = "dtask-caller";
/// Stands for the cluster key in [`CALLER_HEADER`] and in logs.
const KEY: &str = "key";

static KEY_HOLDER: LazyLock<Arc<Asker>> =
    LazyLock::new(|| Arc::new(Asker { name: Box::default(), hash: None }));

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
    /// The account that the request's memory is charged to. `None` if the caller has no quota.
    pub(crate) quota: Option<Arc<Tab>>,
}

/// The authenticated sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// No credentials were checked: the cluster is unauthenticated, or the request is public.
    Anybody,
    /// A node or administrator that has the cluster key or a node certificate.
    Key,
    /// A client with a valid access token.
    Holder(Arc<Holder>),
}

/// An access token's identity and permissions, as this node knows them.
#[derive(Debug, PartialEq, Eq)]
pub struct Holder {
    pub(crate) asker: Arc<Asker>,
    pub(crate) pass: Pass,
}

/// The credential that a request presents, before it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    Key,
    /// The SHA-256 hash of an access token.
    Token([u8; 32]),
}

impl RequestContext {
    /// A context without a namespace or quota.
    pub(crate) const fn new(caller: Caller) -> Self {
        Self { caller, namespace: None, forwarded: false, quota: None }
    }

    /// The context of a request whose credentials are not checked. On a secured cluster it can read
    /// everything and write nothing.
    pub(crate) const fn anonymous() -> Self {
        Self::new(Caller::Anybody)
    }

    /// The caller as the Raft log records it.
    pub(crate) fn principal(&self) -> Option<Arc<Asker>> {
        match &self.caller {
            Caller::Anybody => None,
            Caller::Key => Some(KEY_HOLDER.clone()),
            Caller::Holder(holder) => Some(holder.asker.clone()),
        }
    }

    /// The caller's access token, if it presented one.
    pub(crate) fn token(&self) -> Option<&Holder> {
        match &self.caller {
            Caller::Holder(holder) => Some(holder),
            Caller::Anybody | Caller::Key => None,
        }
    }

    /// Marks an outgoing request as forwarded, and names the caller. A secured node refuses a
    /// forwarded request that names no caller (P12.5).
    pub(crate) fn mark_forwarded(&self, metadata: &mut MetadataMap) {
        metadata.insert(FORWARDED, MetadataValue::from_static("1"));
        if let Some(word) = self.caller.word().and_then(|word| word.parse().ok()) {
            metadata.insert(CALLER_HEADER, word);
        }
    }
}

impl Caller {
    /// The name under which the caller appears in logs.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Anybody => None,
            Self::Key => Some(KEY),
            Self::Holder(holder) => Some(&holder.asker.name),
        }
    }

    /// Whether the caller can revoke access tokens.
    pub(crate) fn administers(&self) -> bool {
        *self == Self::Key || matches!(self, Self::Holder(it) if it.pass.role == Role::Admin)
    }

    /// The value of [`CALLER_HEADER`] for this caller.
    fn word(&self) -> Option<String> {
        match self {
            Self::Anybody => None,
            Self::Key => Some(KEY.to_owned()),
            Self::Holder(holder) => holder.asker.hash.map(hex::encode),
        }
    }
}

impl Shown {
    /// Parses the value of [`CALLER_HEADER`].
    pub(super) fn read(word: &str) -> Option<Self> {
        if word == KEY {
            return Some(Self::Key);
        }
        let mut hash = [0; 32];
        hex::decode_to_slice(word, &mut hash).ok().map(|()| Self::Token(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_header_round_trips() {
        assert_eq!(Caller::Key.word().as_deref().and_then(Shown::read), Some(Shown::Key));
        assert_eq!(Shown::read(&hex::encode([0xa7; 32])), Some(Shown::Token([0xa7; 32])));
        for word in ["", "admin", &"g".repeat(64), &"é".repeat(32)] {
            assert_eq!(Shown::read(word), None, "{word}");
        }
    }
}
