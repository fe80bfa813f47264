//! Authentication (P11, P12). Without a cluster key every request is anonymous, and only
//! `allowed_users` may send one. With a key, a client must present it, as nodes do, or an access
//! token.
//!
//! The node that receives a request checks it, and the leader checks a forwarded request again,
//! because the follower may not have applied a revocation yet.

mod admit;
#[cfg(not(madsim))]
pub(crate) mod allowed_users;
mod catch_up;
mod errors;
pub(crate) mod local;
pub(crate) mod rate;
mod usage;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::grant::{Principal, TokenGrant, TokenGrants};
use tokio::sync::watch;

#[cfg(not(madsim))]
pub(crate) use self::admit::RequestSource;
pub use self::admit::{COOKIE, cookies, presented_hash};
pub(crate) use self::catch_up::Freshness;
pub use self::errors::unauthenticated;
use super::context::TokenIdentity;
use super::tls::ServerTls;

/// Checks the credentials of incoming requests against the replicated access tokens.
#[derive(Debug)]
pub struct Authenticator {
    /// `None` on an unauthenticated cluster.
    tls: Option<ServerTls>,
    /// The node's own credentials, for its connections to other nodes.
    client: ClientConfig,
    known: RwLock<KnownTokens>,
    /// Signals that access tokens were created or revoked.
    changed: watch::Sender<()>,
    barriers: catch_up::Barriers,
    usage: usage::Usage,
    local: local::LocalSessions,
    /// The new sessions of each subject, each of which adds an audit record. The leader counts all.
    pub(crate) logins: rate::LoginRate,
    /// Held while a session is created in a table that is nearly full.
    pub(crate) crowded_login: tokio::sync::Mutex<()>,
    /// Set when the node starts, if it has single sign-on.
    #[cfg(not(madsim))]
    pub(crate) sso: std::sync::OnceLock<super::sso::Sso>,
    /// Set when the node starts, if it has neither credentials nor `--insecure`.
    #[cfg(not(madsim))]
    pub(crate) allowed_users: std::sync::OnceLock<allowed_users::AllowedUsers>,
}

/// The access tokens in the replicated state, as far as this node has applied it.
#[derive(Debug, Default)]
struct KnownTokens {
    by_name: TokenGrants,
    by_hash: HashMap<[u8; 32], Arc<TokenIdentity>>,
}

impl Authenticator {
    pub fn unauthenticated() -> Arc<Self> {
        Arc::new(Self::new())
    }

    fn new() -> Self {
        Self {
            tls: None,
            client: ClientConfig::default(),
            known: RwLock::default(),
            changed: watch::Sender::new(()),
            barriers: catch_up::Barriers::default(),
            usage: usage::Usage::default(),
            local: local::LocalSessions::default(),
            // The burst lets all jobs of a CI pipeline start together.
            logins: rate::LoginRate::new(100, Duration::from_secs(1)),
            crowded_login: tokio::sync::Mutex::new(()),
            #[cfg(not(madsim))]
            sso: std::sync::OnceLock::new(),
            #[cfg(not(madsim))]
            allowed_users: std::sync::OnceLock::new(),
        }
    }

    pub fn secured(tls: ServerTls, client: ClientConfig) -> Arc<Self> {
        let usage = usage::Usage::new(tls.serial_numbers());
        Arc::new(Self { tls: Some(tls), client, usage, ..Self::new() })
    }

    pub const fn client(&self) -> &ClientConfig {
        &self.client
    }

    pub const fn tls(&self) -> Option<&ServerTls> {
        self.tls.as_ref()
    }

    pub(crate) fn set_grants(&self, grants: TokenGrants) {
        let mut by_hash = HashMap::new();
        for (name, grant) in &grants {
            // An earlier secret is like a token that expires at the end of its overlap.
            let former = grant.former.iter().map(|it| {
                (it.hash, Some(grant.expires_at.map_or(it.until, |end| end.min(it.until))))
            });
            for (hash, expires_at) in former.chain([(grant.hash, grant.expires_at)]) {
                let principal =
                    Arc::new(Principal { name: name.clone(), hash: Some(hash), bulk: None });
                // A worker's instance id is derived from the hash, and must survive a rotation.
                let grant = TokenGrant { hash, expires_at, ..grant.clone() };
                by_hash.insert(hash, Arc::new(TokenIdentity { principal, grant }));
            }
        }
        let known = KnownTokens { by_hash, by_name: grants };
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = known;
        self.changed.send_replace(());
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn grants(&self) -> TokenGrants {
        self.known.read().unwrap_or_else(PoisonError::into_inner).by_name.clone()
    }

    pub(crate) fn has_grant(&self, name: &str) -> bool {
        self.known.read().unwrap_or_else(PoisonError::into_inner).by_name.contains_key(name)
    }

    /// Looks up an access token or a replicated session by its hash. It may have expired.
    pub(crate) fn holder(&self, hash: &[u8; 32]) -> Option<Arc<TokenIdentity>> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.by_hash.get(hash).cloned()
    }
}
