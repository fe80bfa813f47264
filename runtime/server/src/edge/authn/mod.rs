//! Authentication (P11, P12). Without a cluster key every request is anonymous. With one, a client
//! must present the key, as nodes do, or an access token.
//!
//! The node that receives a request checks it, and the leader checks a forwarded request again,
//! because the follower may not have applied a revocation yet.

mod admit;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use dtask_client::ClientConfig;
use dtask_core::pass::{Asker, Pass, Passes};
use tokio::sync::watch;

pub use self::admit::{COOKIE, unauthenticated};
use super::context::Holder;
use super::listener::ServerTls;

/// Checks the credentials of incoming requests against the replicated access tokens, and holds the
/// node's own credentials.
#[derive(Debug)]
pub struct Authenticator {
    /// `None` on an unauthenticated cluster.
    locks: Option<ServerTls>,
    /// The node's own credentials, for its connections to other nodes.
    client: ClientConfig,
    known: RwLock<Known>,
    /// Signals that access tokens were created or revoked.
    changed: watch::Sender<()>,
}

/// The access tokens in the replicated state, as far as this node has applied it.
#[derive(Debug, Default)]
struct Known {
    by_name: Passes,
    by_hash: HashMap<[u8; 32], Arc<Holder>>,
    /// False until the node has loaded the tokens for the first time.
    learned: bool,
}

impl Authenticator {
    /// The authenticator of an unauthenticated cluster, which admits everything.
    pub fn unauthenticated() -> Arc<Self> {
        Arc::new(Self {
            locks: None,
            client: ClientConfig::default(),
            known: RwLock::default(),
            changed: watch::Sender::new(()),
        })
    }

    /// The authenticator of a secured cluster.
    pub fn closed(locks: ServerTls, client: ClientConfig) -> Arc<Self> {
        let (known, changed) = (RwLock::default(), watch::Sender::new(()));
        Arc::new(Self { locks: Some(locks), client, known, changed })
    }

    pub const fn client(&self) -> &ClientConfig {
        &self.client
    }

    pub const fn locks(&self) -> Option<&ServerTls> {
        self.locks.as_ref()
    }

    /// Replaces the set of valid access tokens.
    pub(crate) fn learn(&self, passes: Passes) {
        let holder = |name: &str, pass: &Pass| {
            let asker = Arc::new(Asker { name: name.into(), hash: Some(pass.hash) });
            (pass.hash, Arc::new(Holder { asker, pass: pass.clone() }))
        };
        let known = Known {
            by_hash: passes.iter().map(|(name, pass)| holder(name, pass)).collect(),
            by_name: passes,
            learned: true,
        };
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = known;
        self.changed.send_replace(());
    }

    fn has_learned(&self) -> bool {
        self.known.read().unwrap_or_else(PoisonError::into_inner).learned
    }

    /// A receiver that is notified whenever the set of access tokens is replaced.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn passes(&self) -> Passes {
        self.known.read().unwrap_or_else(PoisonError::into_inner).by_name.clone()
    }

    /// Looks up an access token by its hash. It may have expired.
    pub(crate) fn holder(&self, hash: &[u8; 32]) -> Option<Arc<Holder>> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.by_hash.get(hash).cloned()
    }
}
