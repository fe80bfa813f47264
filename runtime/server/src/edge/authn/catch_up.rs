//! Makes sure that this node knows every access token before it refuses one permanently (P12.12).
//!
//! Workers exit on `UNAUTHENTICATED`, and a node that is behind lacks the newest tokens. An unknown
//! token therefore waits for a read barrier. Requests share barriers, and only one is in flight, so
//! a flood of bad tokens costs the leader little.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dtask_client::api::{ApiError, when};
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::{Authenticator, unauthenticated};
use crate::edge::context::TokenIdentity;

/// After this time, the client had better try another node.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How this node's tokens relate to the cluster's, as of a request's arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Unchecked,
    Current,
    /// The node has no leader, or is far behind it.
    Unknown,
}

/// Asks the node for a read barrier. The result says whether it has passed.
type Barrier = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

#[derive(Default)]
pub(super) struct Barriers {
    node: OnceLock<Barrier>,
    /// When the latest successful barrier began.
    passed: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Barriers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Barriers").finish_non_exhaustive()
    }
}

impl Authenticator {
    /// Connects this authenticator to the node whose state it follows.
    pub(crate) fn attach(&self, barrier: Barrier) {
        self.barriers.node.get_or_init(|| barrier);
    }

    /// Waits until this node has applied every token that exists now.
    pub(crate) async fn catch_up(&self) -> Freshness {
        let (asked, Barriers { node, passed }) = (Instant::now(), &self.barriers);
        let barrier = async {
            let mut passed = passed.lock().await;
            if passed.is_none_or(|began| began <= asked) {
                let began = Instant::now();
                node.get()?().await.then_some(())?;
                *passed = Some(began);
            }
            Some(Freshness::Current)
        };
        timeout(WAIT_MAX, barrier).await.ok().flatten().unwrap_or(Freshness::Unknown)
    }

    /// The valid token or session with this hash. For an unknown one, the error is `NO_LEADER`,
    /// which clients retry, unless this node's tokens are current.
    pub(super) fn valid_holder(
        &self,
        hash: &[u8; 32],
        freshness: Freshness,
    ) -> Result<Arc<TokenIdentity>, ApiError> {
        match self.identify(hash) {
            Some(holder) if holder.grant.is_valid(when::now()) => Ok(holder),
            None if freshness != Freshness::Current => Err(ApiError::no_leader()),
            Some(_) | None => Err(unauthenticated()),
        }
    }

    /// Checks a token as a listener does. Simulated listeners have no credentials, so their
    /// checker calls this.
    #[cfg(madsim)]
    pub async fn check_token(&self, hash: &[u8; 32]) -> Result<(), ApiError> {
        match self.valid_holder(hash, Freshness::Unchecked) {
            Err(error) if error.is(dtask_client::api::Reason::NoLeader) => {
                self.valid_holder(hash, self.catch_up().await).map(drop)
            }
            checked => checked.map(drop),
        }
    }
}
