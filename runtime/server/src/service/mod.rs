//! The API operations, implemented once over the protobuf messages for both gRPC and HTTP.
//!
//! An operation first asks this node. If only the leader can serve it, the client's message is
//! forwarded, at most once (P3.6). Data that has left memory is read from the history database
//! (P8.7).

mod cluster;
mod forward;
mod key;
mod names;
mod overview;
mod page;
mod reach;
mod reads;
#[cfg(all(test, not(madsim)))]
mod tests;

mod whose;
mod writes;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use dtask_client::api::{Fault, Reason};
use dtask_client::net::Channel;
use dtask_core::ask::{Mutation, Rejection, Reply, Request};
use dtask_core::pass::Asker;
use tokio::sync::Semaphore;
use tonic::{Response, Status};

use forward::{Kind, Leaders, Tasks, tasks};

use crate::convert::rejected;
use crate::edge::context::RequestContext;
use crate::edge::pacing::Turns;
use crate::edge::quota::Share;
use crate::host::inbox::{Gone, NodeHandle};
use crate::host::memory;
use crate::host::status::NodeStatus;
use crate::ports::HistoryRead;

pub use cluster::backup::BackupReader;
pub use key::{ID_MAX, REQUEST_ID_OF_BATCH_MAX, fresh_id};
pub use reads::events::EventReader;
pub use reads::logs::LogReader;
pub use writes::many::REQUEST_ID_OF_MANY_MAX;
pub(crate) use writes::order::BatchOrder;
pub(crate) use writes::submit::{batch_bytes, share_is_spent};

/// The state that API requests to one node share. Connections to the leader belong to the tokio
/// runtime that opened them, so each runtime has its own `Service`.
pub struct Service {
    node: NodeHandle,
    status: Arc<NodeStatus>,
    history: Option<Arc<dyn HistoryRead>>,
    whose: whose::Whose,
    counts: overview::counts::Kept,
    successes: overview::reading::Successes,
    leaders: Leaders,
    turns: Turns,
    /// Permits for event streams.
    event_readers: Arc<Semaphore>,
}

/// The API operations, bound to the context of one request. They cannot be called without a
/// context, and a clone that moves into a stream or a spawned task keeps it.
#[derive(Clone)]
pub struct Api {
    service: Arc<Service>,
    context: RequestContext,
    /// The history reader that is limited by the caller's quota, created on first use.
    limited_history: OnceLock<Option<Arc<dyn HistoryRead>>>,
}

impl Deref for Api {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// Why this node did not serve a request.
enum No {
    Refused(Fault),
    /// The request should be forwarded to the leader at this address.
    AskLeader(Box<str>),
}

impl From<Fault> for No {
    fn from(fault: Fault) -> Self {
        Self::Refused(fault)
    }
}

impl No {
    /// Appends `remedy` to the error message if the request was refused for `reason`.
    fn with(mut self, reason: Reason, remedy: &str) -> Self {
        if let Self::Refused(Fault(error)) = &mut self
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
        let client = status.door().client().clone();
        let leaders =
            Leaders::new(node.clone(), client, Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)));
        let event_readers = Arc::new(Semaphore::new(reads::events::READERS_MAX));
        let (whose, counts) = (whose::Whose::default(), overview::counts::Kept::default());
        let (successes, turns) = (overview::reading::Successes::default(), Turns::default());
        Self { node, status, history, whose, counts, successes, leaders, turns, event_readers }
    }

    /// Limits the connections that are opened to proxy streams from the leader.
    #[must_use]
    pub fn with_streams(self, places: Arc<Semaphore>) -> Self {
        let client = self.status.door().client().clone();
        Self { leaders: Leaders::new(self.node.clone(), client, places), ..self }
    }

    pub fn status(&self) -> &NodeStatus {
        &self.status
    }

    pub const fn node(&self) -> &NodeHandle {
        &self.node
    }

    /// The API for a request that the edge has admitted.
    pub fn api(self: &Arc<Self>, context: RequestContext) -> Api {
        Api { service: self.clone(), context, limited_history: OnceLock::new() }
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
    pub(crate) fn still_welcome(&self) -> Result<(), Fault> {
        self.status.door().look_again(&self.context.caller)
    }

    /// Wraps a message for forwarding to the leader on the caller's behalf.
    fn signed<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        self.context.mark_forwarded(request.metadata_mut());
        request
    }

    /// Returns this node's result for a write to a task, or forwards the write to the leader with
    /// `forward`.
    async fn or_leader<T, F>(
        &self,
        here: Result<T, No>,
        forward: impl FnOnce(Tasks) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.or_leader_over(here, |channel| forward(tasks(channel))).await
    }

    /// Like [`Self::or_leader`], for gRPC services other than `TaskService`.
    async fn or_leader_over<T, F>(
        &self,
        here: Result<T, No>,
        forward: impl FnOnce(Channel) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match here {
            Ok(answer) => Ok(answer),
            Err(No::Refused(fault)) => Err(self.refused(fault)),
            Err(No::AskLeader(leader)) => {
                self.leaders.call_over(&leader, Kind::Write, forward).await
            }
        }
    }

    /// The caller as the Raft log records it. A write can be anonymous only on an unauthenticated
    /// cluster.
    fn who(&self, request: &Request) -> Result<Option<Arc<Asker>>, Fault> {
        let by = self.context.principal();
        if by.is_none() && request.is_change() && self.status.door().locks().is_some() {
            return Err(Fault::internal(
                "internal error: a write request on a secured cluster has no authenticated \
                 identity",
            ));
        }
        Ok(by)
    }

    /// Sends a request under one of the token's permits, because a request of 100 bytes can make
    /// the event loop build a reply of 1 MB.
    async fn ask_in_turn(
        &self,
        share: &Share,
        by: Option<Arc<Asker>>,
        request: Request,
    ) -> Result<Reply, Gone> {
        let turn = share.turn().await;
        if !matches!(request, Request::Wait { .. }) {
            return self.node.ask_for(by, request).await;
        }
        // A wait gives its permit back as soon as the node has registered it.
        let looked = async {
            let _or_nobody_leads = self.node.ask(Request::Barrier).await;
            drop(turn);
        };
        futures_util::future::join(self.node.ask_for(by, request), looked).await.0
    }

    /// Sends a request that any node can serve to this node.
    async fn ask_here(&self, request: Request) -> Result<Reply, Fault> {
        self.put(request).await.map_err(|no| match no {
            No::Refused(fault) => fault,
            No::AskLeader(_) => Fault::no_leader(),
        })
    }

    /// The leader's address, if another node leads.
    async fn leader_address(&self) -> Option<Box<str>> {
        // Only the leader serves this request, so a follower replies with the leader's address.
        match self.put_as(false, Request::Workers).await {
            Err(No::AskLeader(address)) => Some(address),
            Ok(_) | Err(No::Refused(_)) => None,
        }
    }

    /// Sends a request to this node on the caller's behalf, and checks that the caller may see the
    /// reply.
    fn put(&self, request: Request) -> impl Future<Output = Result<Reply, No>> {
        self.put_as(self.context.forwarded, request)
    }

    /// Like [`Self::put`]. If `forwarded`, the result is never a redirect to the leader.
    async fn put_as(&self, forwarded: bool, request: Request) -> Result<Reply, No> {
        has_memory_for(&request)?;
        let (by, reads) = (self.who(&request)?, !request.is_change());
        // The replies to these are small.
        let is_light =
            matches!(request, Request::Mutate(Mutation::Claim { .. }) | Request::Cluster);
        let reply = match self.context.quota.as_ref().filter(|_| !is_light) {
            Some(tab) => Box::pin(self.ask_in_turn(&tab.share, by, request)).await,
            None => self.node.ask_for(by, request).await,
        };
        if reads {
            self.still_welcome()?;
        }
        match reply.map_err(|gone| No::Refused(gone.into()))? {
            Reply::Rejected(rejection) => Err(refusal(forwarded, rejection)),
            reply => {
                if let Reply::Task(task) | Reply::Attempts { task, .. } = &reply {
                    self.context.check_visible(task)?;
                }
                Ok(reply)
            }
        }
    }
}

/// Refuses a request that adds work while the process is short of memory.
fn has_memory_for(request: &Request) -> Result<(), Fault> {
    memory::refusal(request).map_or(Ok(()), |full| Err(rejected(full)))
}

/// Turns a rejection into a redirect to the leader, or into an error. A request that was already
/// forwarded is never redirected, so its sender retries.
fn refusal(forwarded: bool, rejection: Rejection) -> No {
    match rejection {
        Rejection::NotLeader { leader: Some((_, address)) }
            if !forwarded && !address.is_empty() =>
        {
            No::AskLeader(address)
        }
        rejection => No::Refused(rejected(rejection)),
    }
}

/// The error for a reply whose type does not fit the request.
fn odd(reply: &Reply) -> Fault {
    tracing::error!(?reply, "internal error: unexpected type of reply to a request");
    Fault::internal("internal error: the node returned an unexpected type of reply")
}
