//! The API operations, implemented once over the protobuf messages for both gRPC and HTTP.
//!
//! An operation first asks this node. If only the leader can serve it, it is forwarded, at most
//! once (P3.6). Data that has left memory is read from the history database (P8.7).
//!
//! `reads` and `writes` have the operations on tasks and runs, `overview` summarizes them, and
//! `cluster` administers the cluster. `bulk`, `calendars`, `durable`, `search` and `workflows` each
//! have one feature, which their `mod.rs` explains.

mod bulk;
mod calendars;
mod cluster;
mod durable;
mod forward;
mod history_check;
mod idempotency;
mod levels;
mod names;
pub(crate) mod op;
mod overview;
#[doc(hidden)]
pub mod page;
mod reads;
mod replies;
mod scope;
mod search;
#[cfg(all(test, not(madsim)))]
mod tests;
mod workflows;
mod writes;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::grant::Principal;
use dtask_history::read::HistoryRead;
use futures_util::FutureExt as _;
use tokio::sync::Semaphore;

use forward::LeaderPool;
use replies::FromReply;

use crate::convert::rejected;
use crate::edge::account::Account;
use crate::edge::context::{Caller, RequestContext};
use crate::edge::gate::Gate;
use crate::edge::turns::{self, Party, TURN_BYTES};
use crate::host::inbox::{NodeHandle, NodeStopped};
use crate::host::memory;
use crate::host::status::NodeStatus;

pub use bulk::REQUEST_ID_OF_BULK_MAX;
#[doc(hidden)]
pub use bulk::fuzzing::{reread_bulk_token, reread_seen};
pub(crate) use calendars::revision_mismatch;
pub use cluster::backup::BackupReader;
pub use idempotency::{ID_MAX, REQUEST_ID_OF_BATCH_MAX, fresh_id};
pub(crate) use names::Localize;
pub use reads::events::EventReader;
pub use reads::logs::LogReader;
#[doc(hidden)]
pub use search::fuzzing::search_selects;
pub(crate) use writes::order::BatchOrder;
pub(crate) use writes::submit::batch_bytes;

/// Concurrent requests that scan all schedules. Each holds many parsed cron expressions of 4 KiB.
const SCANS_MAX: u64 = 2;

/// The state that the API requests to one port of a node share, on all I/O threads.
pub struct Service {
    node: NodeHandle,
    status: Arc<NodeStatus>,
    history: Option<Arc<dyn HistoryRead>>,
    history_identity: history_check::HistoryIdentity,
    counts: overview::counts::CountsCache,
    successes: overview::gauges::SuccessCache,
    leaders: LeaderPool,
    /// Requests that scan all schedules.
    scans: Gate,
    event_readers: Arc<Semaphore>,
}

/// The API operations, bound to the context of one request. They cannot be called without a
/// context, and a clone that moves into a stream or a spawned task keeps it.
#[derive(Clone)]
pub struct Api {
    service: Arc<Service>,
    /// Shadows the handle of the service, so that every request is charged to the caller.
    node: NodeHandle,
    context: RequestContext,
    /// The history reader that queues as the caller's principal, created on first use.
    limited_history: OnceLock<Option<Arc<dyn HistoryRead>>>,
}

impl Deref for Api {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// Why this node did not serve a request.
enum NotServed {
    Refused(ApiError),
    /// The request should be forwarded to the leader at this address.
    Forward(Box<str>),
}

impl From<ApiError> for NotServed {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

impl NotServed {
    /// The error for a request that is not forwarded.
    fn into_error(self) -> ApiError {
        match self {
            Self::Refused(error) => error,
            Self::Forward(_) => ApiError::no_leader(),
        }
    }

    /// Appends `remedy` to the error message if the request was refused for `reason`.
    fn with_remedy(mut self, reason: Reason, remedy: &str) -> Self {
        if let Self::Refused(ApiError(error)) = &mut self
            && error.reason == reason.word()
        {
            error.detail = format!("{}; {remedy}", error.detail);
        }
        self
    }
}

impl Service {
    /// Without `history`, finished tasks can be read only while they are in memory.
    pub fn new(
        node: NodeHandle,
        status: Arc<NodeStatus>,
        history: Option<Arc<dyn HistoryRead>>,
    ) -> Self {
        let client = status.authenticator().client().clone();
        let leaders =
            LeaderPool::new(node.clone(), client, Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)));
        let event_readers = Arc::new(Semaphore::new(reads::events::READERS_MAX));
        let (history_identity, counts) =
            (history_check::HistoryIdentity::default(), overview::counts::CountsCache::default());
        let successes = overview::gauges::SuccessCache::default();
        Self {
            node,
            status,
            history,
            history_identity,
            counts,
            successes,
            leaders,
            scans: Gate::new(SCANS_MAX, 1),
            event_readers,
        }
    }

    /// Limits the connections that are opened to proxy streams from the leader.
    #[must_use]
    pub fn with_streams(self, permits: Arc<Semaphore>) -> Self {
        let client = self.status.authenticator().client().clone();
        Self { leaders: LeaderPool::new(self.node.clone(), client, permits), ..self }
    }

    pub fn status(&self) -> &NodeStatus {
        &self.status
    }

    pub const fn node(&self) -> &NodeHandle {
        &self.node
    }

    pub fn api(self: &Arc<Self>, context: RequestContext) -> Api {
        let node = self.node.charged_to(context.principal());
        Api { service: self.clone(), node, context, limited_history: OnceLock::new() }
    }

    /// The API for readiness checks and other public requests, which have no caller.
    pub fn anonymous(self: &Arc<Self>) -> Api {
        self.api(RequestContext::anonymous())
    }
}

impl Api {
    pub(crate) const fn context(&self) -> &RequestContext {
        &self.context
    }

    /// Fails if the caller's access token has been revoked or has expired. Call it after a read:
    /// the node may have applied the revocation together with the data.
    pub(crate) fn recheck_token(&self) -> Result<(), ApiError> {
        self.status.authenticator().recheck(&self.context.caller)
    }

    /// Waits for the caller's turn at expensive work. Parsing a cron expression or a workflow, or
    /// suggesting a time zone, can take milliseconds, and a batch can have 10,000 of them.
    async fn take_turn(&self) {
        turns::take_turn(Party::Clients(self.context.principal()), TURN_BYTES).await;
    }

    /// The caller as the Raft log records it. Fails for an anonymous write on a secured cluster.
    fn checked_principal(&self, request: &Request) -> Result<Option<Arc<Principal>>, ApiError> {
        if self.context.caller == Caller::Anonymous
            && request.is_write()
            && self.status.authenticator().tls().is_some()
        {
            return Err(ApiError::internal(
                "internal error: a write request on a secured cluster has no authenticated \
                 identity",
            ));
        }
        Ok(self.context.actor())
    }

    /// Sends a request under one of the token's permits, because a request of 100 bytes can make
    /// the event loop build a reply of 1 MB.
    async fn ask_with_permit(
        &self,
        account: &Account,
        by: Option<Arc<Principal>>,
        request: Request,
    ) -> Result<Reply, NodeStopped> {
        let turn = account.replies.acquire().await;
        if !matches!(request, Request::Wait { .. }) {
            return self.node.request_as(by, request).await;
        }
        // A wait gives its permit back as soon as the node has registered it.
        let registered = async {
            let _or_nobody_leads = self.node.request(Request::Barrier).await;
            drop(turn);
        };
        futures_util::future::join(self.node.request_as(by, request), registered).await.0
    }

    /// Sends a request that any node can serve to this node.
    fn ask_local<T: FromReply>(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<T, ApiError>> {
        let asked = self.ask_as(self.context.forwarded, request);
        asked.map(|reply| T::from_reply(reply.map_err(NotServed::into_error)?))
    }

    /// The leader's address, if another node leads.
    async fn leader_address(&self) -> Option<Box<str>> {
        // Only the leader serves this request, so a follower replies with the leader's address.
        match self.ask_as(false, Request::Workers).await {
            Err(NotServed::Forward(address)) => Some(address),
            Ok(_) | Err(NotServed::Refused(_)) => None,
        }
    }

    /// Sends a request to this node as the caller, and checks that the caller may see the reply.
    fn ask<T: FromReply>(&self, request: Request) -> impl Future<Output = Result<T, NotServed>> {
        self.ask_as(self.context.forwarded, request).map(|reply| Ok(T::from_reply(reply?)?))
    }

    /// Holds a write back while a dead leader is about to be replaced (P3.10).
    async fn wait_for_election(&self) {
        if self.status.election().is_pending() {
            Box::pin(self.status.election().wait()).await;
        }
    }

    /// Like [`Self::ask`], with an untyped reply. If `forwarded`, the result is never a redirect.
    async fn ask_as(&self, forwarded: bool, request: Request) -> Result<Reply, NotServed> {
        has_memory_for(&request)?;
        let (by, reads) = (self.checked_principal(&request)?, !request.is_write());
        if !reads {
            self.wait_for_election().await;
        }
        // The replies to these are small.
        let is_light = match &request {
            Request::Mutate(Mutation::Claim { .. }) | Request::Cluster => true,
            Request::Mutate(mutation) => mutation.archived().is_some_and(|it| {
                it.view.payload.len() <= dtask_history::read::SMALL_PAYLOAD_BYTES
            }),
            _ => false,
        };
        let copy = match &request {
            Request::Mutate(mutation) => self.context.token().map(|_| Box::new(mutation.clone())),
            _ => None,
        };
        let reply = match self.context.quota.as_ref().filter(|_| !is_light) {
            Some(quota) => Box::pin(self.ask_with_permit(&quota.account, by, request)).await,
            None => self.node.request_as(by, request).await,
        };
        if reads {
            self.recheck_token()?;
        }
        match (reply.map_err(|gone| NotServed::Refused(gone.into()))?, copy) {
            (Reply::Rejected(Rejection::Forbidden), Some(mutation)) => {
                Err(Box::pin(self.explain_denial(&mutation)).await.into())
            }
            (Reply::Rejected(rejection), _) => Err(not_served(forwarded, rejection)),
            (reply, _) => {
                if let Reply::Task(task) | Reply::Attempts { task, .. } = &reply {
                    self.context.check_visible(task)?;
                }
                Ok(reply)
            }
        }
    }
}

/// Refuses a request that adds work while the process is short of memory.
fn has_memory_for(request: &Request) -> Result<(), ApiError> {
    memory::refusal(request).map_or(Ok(()), |full| Err(rejected(full)))
}

/// Turns a rejection into a redirect to the leader, or into an error. A request that was already
/// forwarded is never redirected, so its sender retries.
fn not_served(forwarded: bool, rejection: Rejection) -> NotServed {
    match rejection {
        Rejection::NotLeader { leader: Some((_, address)) }
            if !forwarded && !address.is_empty() =>
        {
            NotServed::Forward(address)
        }
        rejection => NotServed::Refused(rejected(rejection)),
    }
}
