//! The door of a node: who comes in, and as whom (P11, P12).
//!
//! Without a cluster key it stands open, to this machine alone. With one, all that is said is encrypted,
//! and whoever comes shows the key, as nodes do, or a token that the cluster knows. A call is judged where
//! it arrives, and once more by the leader when another node passes it on: that one may not have heard yet
//! that a token was taken back.

mod admit;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use dtask_client::ClientConfig;
use dtask_core::pass::{Asker, Pass, Passes};
use tokio::sync::watch;

pub use self::admit::{COOKIE, unauthenticated};
use super::context::Holder;
use super::listener::Locks;

/// Who comes in to one node.
#[derive(Debug)]
pub struct Door {
    /// `None`: it stands open.
    locks: Option<Locks>,
    /// The node's own credentials, for its connections to other nodes.
    client: ClientConfig,
    known: RwLock<Known>,
    /// Told when somebody is turned away, or let in.
    changed: watch::Sender<()>,
}

/// The passes that the cluster has agreed on, as this node last heard.
#[derive(Debug, Default)]
struct Known {
    by_name: Passes,
    /// The same by the hashes of their tokens.
    by_hash: HashMap<[u8; 32], Arc<Holder>>,
    /// Something was heard.
    learned: bool,
}

impl Door {
    /// One that stands open.
    pub fn open() -> Arc<Self> {
        Arc::new(Self {
            locks: None,
            client: ClientConfig::default(),
            known: RwLock::default(),
            changed: watch::Sender::new(()),
        })
    }

    /// One that asks everybody.
    pub fn closed(locks: Locks, client: ClientConfig) -> Arc<Self> {
        let (known, changed) = (RwLock::default(), watch::Sender::new(()));
        Arc::new(Self { locks: Some(locks), client, known, changed })
    }

    pub const fn client(&self) -> &ClientConfig {
        &self.client
    }

    pub const fn locks(&self) -> Option<&Locks> {
        self.locks.as_ref()
    }

    /// From now on the holders of these passes come in, and nobody else.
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

    /// Resolves when passes have changed since the receiver looked.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// All passes.
    pub(crate) fn passes(&self) -> Passes {
        self.known.read().unwrap_or_else(PoisonError::into_inner).by_name.clone()
    }

    /// Whoever has the token of this hash.
    pub(crate) fn holder(&self, hash: &[u8; 32]) -> Option<Arc<Holder>> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.by_hash.get(hash).cloned()
    }
}
