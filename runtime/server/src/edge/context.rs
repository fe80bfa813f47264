//! The identity, namespace and quota of a request. The edge builds a [`RequestContext`] when it
//! admits a request, and every API operation runs with one.

use std::sync::{Arc, LazyLock};

use dtask_core::grant::{BulkAction, NO_ACTOR, Principal, Role, TokenGrant};
use dtask_core::{fair_queue, limits};
use hyper::HeaderMap;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::account::Account;
use super::quota::ConnectionQuota;

/// The gRPC metadata key that marks a request as forwarded by another node.
pub const FORWARDED: &str = "dtask-forwarded";
/// The gRPC metadata key with which a forwarding node says that the request named no namespace.
pub(crate) const NO_NAMESPACE: &str = "dtask-no-namespace";
/// The gRPC metadata key under which a forwarding node names the original caller.
pub(super) const CALLER_HEADER: &str = "dtask-caller";
/// The gRPC metadata key under which a forwarding node numbers the original caller's connection.
const CONNECTION_HEADER: &str = "dtask-connection";
/// The gRPC metadata key under which a forwarding node names the request's bulk action.
const BULK_HEADER: &str = "dtask-bulk";
/// Stands for the cluster key in [`CALLER_HEADER`] and in logs.
const KEY: &str = "key";

static KEY_PRINCIPAL: LazyLock<Arc<Principal>> =
    LazyLock::new(|| Arc::new(Principal { name: Box::default(), hash: None, bulk: None }));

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
    /// The request was forwarded, and may have named a namespace before that.
    pub(crate) may_have_had_namespace: bool,
    /// The party whose share of the node's time the request uses.
    pub(super) principal: fair_queue::Principal,
    /// The account in which the request reserves bytes. `None` if it is not limited.
    pub(crate) account: Option<Arc<Account>>,
    /// The connection's part of that account. `None` unless the caller is a non-admin token.
    pub(crate) quota: Option<Arc<ConnectionQuota>>,
    /// The caller with the bulk action that the request is a part of, if there is one.
    pub(super) bulk_actor: Option<Arc<Principal>>,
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
        let principal = fair_queue::Principal::Connection(0);
        Self {
            caller,
            namespace: None,
            forwarded: false,
            may_have_had_namespace: false,
            principal,
            account: None,
            quota: None,
            bulk_actor: None,
        }
    }

    /// The context of a request whose credentials are not checked. On a secured cluster it can read
    /// everything and write nothing.
    pub(crate) const fn anonymous() -> Self {
        Self::new(Caller::Anonymous)
    }

    /// The party whose share of the node's time the request uses.
    pub(crate) fn principal(&self) -> fair_queue::Principal {
        self.principal.clone()
    }

    /// The caller as the Raft log records it.
    pub(crate) fn actor(&self) -> Option<Arc<Principal>> {
        self.bulk_actor.clone().or_else(|| match &self.caller {
            Caller::Anonymous => None,
            Caller::ClusterKey => Some(KEY_PRINCIPAL.clone()),
            Caller::Token(holder) => Some(holder.principal.clone()),
        })
    }

    pub(crate) fn bulk(&self) -> Option<&BulkAction> {
        self.bulk_actor.as_ref()?.bulk.as_ref()
    }

    /// Makes the request a part of a bulk action.
    pub(crate) fn set_bulk(&mut self, bulk: BulkAction) {
        let anonymous = || Principal { name: NO_ACTOR.into(), ..Principal::default() };
        let actor = self.actor().map_or_else(anonymous, Arc::unwrap_or_clone);
        self.bulk_actor = Some(Arc::new(Principal { bulk: Some(bulk), ..actor }));
    }

    /// Adopts the bulk action that a forwarding node has named. Call it only for a trusted sender.
    pub(super) fn read_bulk(&mut self, headers: &HeaderMap) {
        let read = || {
            let (id, filter) = headers.get(BULK_HEADER)?.to_str().ok()?.split_once('.')?;
            let filter = String::from_utf8(hex::decode(filter).ok()?).ok()?;
            let fits = filter.len() <= limits::BULK_FILTER_BYTES_MAX;
            Some(BulkAction { id: id.parse().ok().filter(|_| fits)?, filter: filter.into() })
        };
        if let Some(bulk) = read() {
            self.set_bulk(bulk);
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
        if self.namespace.is_none() {
            metadata.insert(NO_NAMESPACE, MetadataValue::from_static("1"));
        }
        if let Some(value) = self.caller.header_value().and_then(|value| value.parse().ok()) {
            metadata.insert(CALLER_HEADER, value);
        }
        let bulk = self.bulk().map(|it| format!("{}.{}", it.id, hex::encode(&*it.filter)));
        if let Some(value) = bulk.and_then(|value| value.parse().ok()) {
            metadata.insert(BULK_HEADER, value);
        }
        if let fair_queue::Principal::Connection(number) = self.principal {
            metadata.insert(CONNECTION_HEADER, (number >> u32::BITS).into());
        }
    }
}

impl Caller {
    /// The caller's principal on the connection with this number: its access token's namespace,
    /// else its access token, else the connection. The namespace header is ignored, because a
    /// client could name another's.
    ///
    /// A forwarding node divides its connection among the connections of its own clients. Any
    /// client can do the same, but it only ever names parts of its own connection.
    pub(super) fn principal(&self, connection: u64, headers: &HeaderMap) -> fair_queue::Principal {
        let Self::Token(holder) = self else {
            let part = headers.get(CONNECTION_HEADER).and_then(|it| it.to_str().ok()?.parse().ok());
            let part: u32 = part.unwrap_or(0);
            return fair_queue::Principal::Connection(connection << u32::BITS | u64::from(part));
        };
        match holder.grant.namespace().filter(|name| !name.is_empty()) {
            Some(name) => fair_queue::Principal::Namespace(name.into()),
            None => fair_queue::Principal::Token(holder.actor().into()),
        }
    }

    /// The name under which the caller appears in logs.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Anonymous => None,
            Self::ClusterKey => Some(KEY),
            Self::Token(holder) => Some(holder.actor()),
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

impl TokenIdentity {
    /// The name for logs and quotas, which all sessions of a subject share.
    pub(crate) fn actor(&self) -> &str {
        self.grant.actor(&self.principal.name)
    }

    /// Names the credential in an error message.
    pub(crate) fn describe(&self) -> String {
        let kind = if self.grant.session.is_some() { "the session of" } else { "access token" };
        format!("{kind} {}", self.actor())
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

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// The principal that the leader derives for a request that a follower forwards on the leader's
    /// connection 9, and that arrived on the follower's connection `number`.
    fn forwarded(number: u64) -> fair_queue::Principal {
        let principal = Caller::ClusterKey.principal(number, &HeaderMap::new());
        let mut metadata = MetadataMap::new();
        RequestContext { principal, ..RequestContext::new(Caller::ClusterKey) }
            .mark_forwarded(&mut metadata);
        Caller::ClusterKey.principal(9, &metadata.into_headers())
    }

    #[test]
    fn forwarded_connections_stay_apart_and_cannot_name_another_connection() {
        assert_eq!(forwarded(3), forwarded(3));
        assert_ne!(forwarded(3), forwarded(4));
        let victim = Caller::Anonymous.principal(3, &HeaderMap::new());
        for claim in ["3", "0", "12884901888", "-1", ""] {
            let claim = (CONNECTION_HEADER.parse().expect("valid"), claim.parse().expect("valid"));
            assert_ne!(Caller::Anonymous.principal(1, &HeaderMap::from_iter([claim])), victim);
        }
    }

    #[test]
    fn token_is_charged_to_the_namespace_of_its_grant_or_else_to_itself() {
        let principal = |queue: &str, namespaced| {
            let (hash, kinds, created_at, expires_at) = Default::default();
            let (role, queues) = (Role::Submit, vec![queue.into()]);
            let grant = TokenGrant {
                hash,
                role,
                kinds,
                queues,
                namespaced,
                created_at,
                expires_at,
                former: Vec::new(),
                children: false,
                session: None,
            };
            let principal = Arc::new(Principal { name: "ci".into(), hash: Some(hash), bulk: None });
            let header = dtask_client::credentials::config::NAMESPACE.parse().expect("valid");
            let headers = HeaderMap::from_iter([(header, "bank".parse().expect("valid"))]);
            Caller::Token(Arc::new(TokenIdentity { principal, grant })).principal(1, &headers)
        };
        assert_eq!(principal("shop/*", true), fair_queue::Principal::Namespace("shop".into()));
        assert_eq!(principal("mail", false), fair_queue::Principal::Token("ci".into()));
    }

    #[test]
    fn sessions_of_one_subject_have_one_share_and_one_name() {
        let asked = dtask_proto::v1::CreateTokenRequest {
            name: "corp:alice".to_owned(),
            role: dtask_proto::v1::AccessRole::Read.into(),
            ..Default::default()
        };
        let mut grant = crate::convert::grant::requested_grant(&asked).expect("it is valid");
        let (kind, subject) = (dtask_core::grant::SessionKind::Cli, asked.name.into());
        grant.session = Some(Box::new(dtask_core::grant::Session { kind, subject, parent: None }));
        let principal = Arc::new(Principal { name: "corp:alice#1".into(), ..Principal::default() });
        let caller = Caller::Token(Arc::new(TokenIdentity { principal, grant }));
        let share = fair_queue::Principal::Token("corp:alice".into());
        assert_eq!(caller.principal(1, &HeaderMap::new()), share);
        assert_eq!(caller.name(), Some("corp:alice"));
    }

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
