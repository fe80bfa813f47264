//! What callers may do, on any surface: gRPC (`crate::grpc`) and HTTP (`crate::http`) both render
//! these functions over the schema's messages.
//!
//! A call is put to this node; what only the leader may do is forwarded to it, once, with the
//! message as the caller sent it (P3.6). What is no longer in memory is read from history (P8.7).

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
mod turns;
mod whose;
mod writes;

use std::sync::Arc;

use dtask_client::api::{Fault, Reason};
use dtask_client::net::Channel;
use dtask_core::ask::{Rejection, Reply, Request};
use dtask_core::pass::Asker;
use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use forward::{Kind, Leaders, Tasks, tasks};

use crate::convert::rejected;
use crate::edge::auth::{self, Share};
use crate::host::inbox::{Gone, NodeHandle};
use crate::host::memory;
use crate::host::status::NodeStatus;
use crate::ports::HistoryRead;

pub use cluster::backup::BackupReader;
pub use key::{ID_MAX, REQUEST_ID_OF_BATCH_MAX};
pub use names::shortened;
pub use reads::events::EventReader;
pub use reads::logs::LogReader;
pub use writes::many::REQUEST_ID_OF_MANY_MAX;
pub(crate) use writes::order::BatchOrder;
pub use writes::submit::fresh_id;
pub(crate) use writes::submit::{batch_bytes, share_is_spent};

pub use crate::edge::auth::FORWARDED;

/// What is known of a call beside its message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// Another node forwarded it: it goes no further.
    pub forwarded: bool,
}

impl From<&MetadataMap> for Call {
    fn from(metadata: &MetadataMap) -> Self {
        Self { forwarded: metadata.get(FORWARDED).is_some_and(|mark| mark == "1") }
    }
}

/// The calls of one node. Connections to the leader belong to the runtime that first forwards:
/// each runtime has a `Calls` of its own.
pub struct Calls {
    node: NodeHandle,
    status: Arc<NodeStatus>,
    history: Option<Arc<dyn HistoryRead>>,
    whose: whose::Whose,
    counts: overview::counts::Kept,
    successes: overview::reading::Successes,
    leaders: Leaders,
    turns: turns::Turns,
    /// Places for readers of events.
    event_readers: Arc<Semaphore>,
}

/// Why a question has no answer here.
enum No {
    Refused(Fault),
    /// The leader at this address is to be asked.
    AskLeader(Box<str>),
}

impl From<Fault> for No {
    fn from(fault: Fault) -> Self {
        Self::Refused(fault)
    }
}

impl No {
    /// What to do about it, if it is refused for `reason`.
    fn with(mut self, reason: Reason, remedy: &str) -> Self {
        if let Self::Refused(Fault(error)) = &mut self
            && error.reason == reason.word()
        {
            error.detail = format!("{}; {remedy}", error.detail);
        }
        self
    }
}

impl Calls {
    /// The calls of the node behind `node`. Without `history` finished tasks are known only for
    /// as long as they are in memory.
    pub fn new(
        node: NodeHandle,
        status: Arc<NodeStatus>,
        history: Option<Arc<dyn HistoryRead>>,
    ) -> Self {
        let leaders = Leaders::new(node.clone(), Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)));
        let event_readers = Arc::new(Semaphore::new(reads::events::READERS_MAX));
        let (whose, counts) = (whose::Whose::default(), overview::counts::Kept::default());
        let (successes, turns) = (overview::reading::Successes::default(), turns::Turns::default());
        Self { node, status, history, whose, counts, successes, leaders, turns, event_readers }
    }

    /// Bounds the connections that it makes for streams.
    #[must_use]
    pub fn with_streams(self, places: Arc<Semaphore>) -> Self {
        Self { leaders: Leaders::new(self.node.clone(), places), ..self }
    }

    /// What the node last said of itself.
    pub fn status(&self) -> &NodeStatus {
        &self.status
    }

    /// The way into the node.
    pub const fn node(&self) -> &NodeHandle {
        &self.node
    }

    /// What became of a write to a task: this node's answer, or else the leader's, which is asked by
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

    /// The same for what is no call about tasks.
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

    /// Who asks, as the log names him. What changes something is nobody's only where the door stands open.
    #[cfg(not(madsim))]
    fn who(&self, request: &Request) -> Result<Option<Arc<Asker>>, Fault> {
        let by = auth::asker();
        if by.is_none() && request.is_change() && self.status.door().locks().is_some() {
            return Err(Fault::internal(
                "internal error: a write request on a secured cluster has no authenticated \
                 identity",
            ));
        }
        Ok(by)
    }

    #[cfg(madsim)]
    const fn who(&self, _: &Request) -> Result<Option<Arc<Asker>>, Fault> {
        Ok(None)
    }

    /// A question of a hundred bytes may be answered with a megabyte, which the node's thread puts together.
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
        // Its turn is over once the node has looked at the task.
        let looked = async {
            let _or_nobody_leads = self.node.ask(Request::Barrier).await;
            drop(turn);
        };
        futures_util::future::join(self.node.ask_for(by, request), looked).await.0
    }

    /// Puts a question to this node.
    async fn put(&self, call: Call, request: Request) -> Result<Reply, No> {
        has_memory_for(&request)?;
        let (by, reads) = (self.who(&request)?, !request.is_change());
        // The replies to these are small.
        let is_light = matches!(request, Request::Claim { .. } | Request::Cluster);
        let reply = match if is_light { None } else { auth::tab() } {
            Some(tab) => Box::pin(self.ask_in_turn(&tab.share, by, request)).await,
            None => self.node.ask_for(by, request).await,
        };
        if reads {
            self.still_welcome()?;
        }
        match reply.map_err(|gone| No::Refused(gone.into()))? {
            Reply::Rejected(rejection) => Err(refusal(call, rejection)),
            reply => {
                if let Reply::Task(task) | Reply::Attempts { task, .. } = &reply {
                    self.shown(task)?;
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

/// A forwarded call that meets no leader here goes no further: the sender tries again.
fn refusal(call: Call, rejection: Rejection) -> No {
    match rejection {
        Rejection::NotLeader { leader: Some((_, address)) }
            if !call.forwarded && !address.is_empty() =>
        {
            No::AskLeader(address)
        }
        rejection => No::Refused(rejected(rejection)),
    }
}

/// The node answered what the question does not have.
fn odd(reply: &Reply) -> Fault {
    tracing::error!(?reply, "internal error: unexpected type of reply to a request");
    Fault::internal("internal error: the node returned an unexpected type of reply")
}
