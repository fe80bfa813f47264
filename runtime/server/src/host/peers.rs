//! Streams to the other nodes (P3.8): one for log traffic, one for votes and introductions, one
//! for each snapshot on its way, so that none waits behind another.
//!
//! A stream carries messages one way; the answers of the other node's raft come as messages on
//! that node's own stream. Every queue is bounded, and what does not fit is dropped: raft repeats.

mod backlog;
pub(super) mod snapshot;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use dtask_client::cause::cause;
use dtask_client::net::{self, Activity, Channel};
use dtask_core::ask::{ClusterView, Reply, Request};
use dtask_core::consensus::{Body, Envelope, RaftMessage};
use dtask_core::effect::Links;
use dtask_core::id::NodeId;
use dtask_core::limits;
use dtask_core::node::Input;
use dtask_core::wire::peer;
use dtask_proto::v1;
use dtask_proto::v1::PeerEnvelope;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::peer_service_client::PeerServiceClient;
use futures_util::Stream;
use tokio::sync::mpsc;
use tonic::{Response, Status};

use self::backlog::Backlog;
use self::snapshot::transfer;
use super::inbox::NodeHandle;
use super::status::NodeStatus;
use crate::ports::SnapshotRead;

/// Envelopes that wait for a log stream: more than raft keeps in flight.
const APPEND_ENVELOPES_MAX: usize = 1_024;
/// Envelopes that wait for a vote stream: some elections' worth.
const VOTE_ENVELOPES_MAX: usize = 64;
/// The wait before the first new try of a broken stream; it doubles up to the longest.
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// The longest wait between tries: an election's length, so that a node that came back is heard
/// within one.
const RETRY_LONGEST: Duration = Duration::from_millis(500);
/// A stream that has held for so long is well, and what was wrong before is over.
const SETTLED: Duration = Duration::from_secs(1);

/// The streams to every other node.
pub struct Peers {
    links: BTreeMap<NodeId, Link>,
    node: NodeHandle,
    status: Arc<NodeStatus>,
    /// Group, cluster and sender as the node last wrote them: a snapshot's pieces carry the same.
    stamp: Option<Envelope>,
}

/// One other node. Its streams end when this is dropped.
struct Link {
    addresses: Arc<Addresses>,
    append: mpsc::Sender<Envelope>,
    vote: mpsc::Sender<Envelope>,
    backlog: Backlog,
}

/// Where a node may be reached, the likeliest first. Each try takes the next one.
#[derive(Debug, Default)]
struct Addresses(Mutex<Vec<Arc<str>>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Append,
    Vote,
}

impl Addresses {
    fn list(&self) -> Vec<Arc<str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, addresses: &[Box<str>]) {
        let addresses = addresses.iter().map(|address| Arc::from(&**address)).collect();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    /// Where to try for the `turn`th time.
    fn get(&self, turn: usize) -> Arc<str> {
        let list = self.list();
        list.get(turn % list.len().max(1)).cloned().unwrap_or_default()
    }
}

impl Peers {
    /// Nobody yet: the node says whom.
    pub const fn new(node: NodeHandle, status: Arc<NodeStatus>) -> Self {
        Self { links: BTreeMap::new(), node, status, stamp: None }
    }

    /// Keeps streams open to these and to nobody else; must be called inside the runtime.
    pub fn keep(&mut self, links: &Links) {
        self.links.retain(|id, _| links.contains_key(id));
        for (id, addresses) in links {
            let link = self.links.entry(*id);
            link.or_insert_with(|| open(*id, &self.node, &self.status)).addresses.set(addresses);
        }
    }

    /// Whether there is no other node.
    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Queues an envelope, its raft messages split by stream. A recipient that is not known, or
    /// whose queue is full, does not get it.
    pub fn send(&mut self, mut envelope: Envelope) {
        self.stamp = Some(envelope.clone_head());
        let Some(link) = self.links.get_mut(&envelope.to) else { return };
        if let Body::Raft(messages) = &mut envelope.body {
            let mut votes: Vec<RaftMessage> = messages.extract_if(.., |m| is_vote(m)).collect();
            votes.extend(link.backlog.relieve(tokio::time::Instant::now(), messages));
            let vitals = envelope.vitals.take_if(|_| link.backlog.is_busy());
            if !votes.is_empty() || vitals.is_some() {
                let body = Body::Raft(votes);
                let head = envelope.clone_head();
                drop(link.vote.try_send(Envelope { body, vitals, ..head }));
            }
        }
        let queue = match &envelope.body {
            Body::Raft(messages) if messages.is_empty() && envelope.vitals.is_none() => return,
            Body::Raft(_) | Body::Snapshot(_) => &link.append,
            Body::Introduce { .. }
            | Body::Founded { .. }
            | Body::Reject { .. }
            | Body::Farewell { .. }
            | Body::Announce { .. } => &link.vote,
        };
        if queue.try_send(envelope).is_err() {
            link.backlog.overflowed();
        }
    }

    /// Sends a snapshot file in pieces on a stream of its own, then says how it went.
    pub fn send_snapshot(
        &self,
        to: NodeId,
        index: u64,
        term: u64,
        file: Option<Box<dyn SnapshotRead>>,
    ) {
        let parts = (self.links.get(&to), &self.stamp, file);
        let (Some(link), Some(stamp), Some(file)) = parts else {
            let node = self.node.clone();
            let input = Input::SnapshotSent { to, delivered: false };
            tokio::spawn(async move { node.tell(input).await });
            return;
        };
        let head = Envelope { to, ..stamp.clone_head() };
        let (addresses, node) = (link.addresses.clone(), self.node.clone());
        let client = self.status.door().client().clone();
        tokio::spawn(async move {
            let result = transfer(&client, &addresses, head, index, term, file).await;
            if let Err(error) = &result {
                tracing::warn!(to = to.0, index, %error, "cannot send a snapshot to a peer");
            }
            node.tell(Input::SnapshotSent { to, delivered: result.is_ok() }).await
        });
    }
}

/// Begins to keep the streams to a node open.
fn open(id: NodeId, node: &NodeHandle, status: &Arc<NodeStatus>) -> Link {
    let addresses = Arc::new(Addresses::default());
    let (append, append_queue) = mpsc::channel(APPEND_ENVELOPES_MAX);
    let (vote, vote_queue) = mpsc::channel(VOTE_ENVELOPES_MAX);
    let appending = Activity::default();
    let backlog = Backlog::new(appending.clone());
    let lanes =
        [(Lane::Append, append_queue, appending), (Lane::Vote, vote_queue, Activity::default())];
    for (lane, queue, activity) in lanes {
        let queue = Outgoing(Arc::new(Mutex::new(queue)));
        let (node, status) = (node.clone(), status.clone());
        tokio::spawn(run_lane(lane, id, addresses.clone(), queue, activity, node, status));
    }
    Link { addresses, append, vote, backlog }
}

/// An envelope's head, without copying its body.
trait CloneHead {
    fn clone_head(&self) -> Envelope;
}

impl CloneHead for Envelope {
    fn clone_head(&self) -> Envelope {
        let (group, cluster, from, to) = (self.group, self.cluster, self.from, self.to);
        Envelope { group, cluster, from, to, body: Body::Raft(Vec::new()), vitals: None }
    }
}

/// raft-rs's numbers of the messages that elections are made of: request vote and its response,
/// pre-vote and its response, time out now.
const fn is_vote(message: &RaftMessage) -> bool {
    matches!(message.kind, 5 | 6 | 14 | 17 | 18)
}

/// Keeps one stream open for as long as the link lives.
async fn run_lane(
    lane: Lane,
    to: NodeId,
    addresses: Arc<Addresses>,
    queue: Outgoing,
    activity: Activity,
    node: NodeHandle,
    status: Arc<NodeStatus>,
) {
    let mut wait = RETRY_FIRST;
    // One that held has broken, and was told.
    let mut broken = false;
    let mut turn = 0;
    while !queue.is_closed() {
        let address = addresses.get(turn);
        // What lines about its troubles begin with.
        let place = format!("node {to} at {address}: ");
        let began = tokio::time::Instant::now();
        let result = match status.door().client().connect_with(&address, activity.clone()).await {
            Ok(channel) => {
                if std::mem::take(&mut broken) {
                    tracing::info!(peer = to.0, %address, ?lane, "reconnected to peer");
                }
                let about = (&*status, &*place);
                tokio::select! {
                    biased;
                    stranger = stranger(to, channel.clone(), &node, about) => Err(stranger),
                    ended = forward(lane, channel, queue.clone()) => ended,
                }
            }
            Err(status) => Err(status),
        };
        let Err(error) = result else { continue };
        turn += 1;
        let error = match net::said(&error) {
            "" => cause(&error),
            said => said.to_owned(),
        };
        if !broken && began.elapsed() > SETTLED {
            broken = true;
            tracing::info!(peer = to.0, %address, ?lane, error, "lost connection to peer");
        }
        if lane == Lane::Vote {
            status.troubles().meet(&format!("{place}{error}"));
        }
        // What waited for the broken stream is stale: raft says it again, from what it then knows.
        queue.clear();
        activity.clear();
        if lane == Lane::Append && node.tell(Input::PeerUnreachable { to }).await.is_err() {
            return;
        }
        if began.elapsed() > RETRY_LONGEST * 2 {
            wait = RETRY_FIRST;
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(RETRY_LONGEST);
    }
    // Nobody looks for it any more.
    for address in addresses.list() {
        status.troubles().heal(&format!("node {to} at {address}: "));
    }
}

/// Resolves when whoever answers is not the node that was looked for: a list with a wrong address or
/// id, which else says nothing to anybody, since each node drops what is not for it. `place` is what the
/// lines about its troubles begin with: all is well when none has come for a while.
async fn stranger(
    to: NodeId,
    channel: Channel,
    node: &NodeHandle,
    (status, place): (&NodeStatus, &str),
) -> Status {
    let found = ClusterServiceClient::new(channel).get_cluster(v1::GetClusterRequest {}).await;
    let Ok(found) = found.map(Response::into_inner) else { return std::future::pending().await };
    while let Ok(Reply::Cluster(own)) = node.ask(Request::Cluster).await {
        if let Some(why) = why_stranger(to, &found, &own) {
            return Status::not_found(why);
        }
        tokio::time::sleep(SETTLED).await;
        match namesake(&found, &own) {
            Some(why) => status.troubles().meet(&format!("{place}{why}")),
            None => {
                status.troubles().heal(place);
                break;
            }
        }
    }
    std::future::pending().await
}

/// What is wrong with a node that answers where `to` was looked for.
fn why_stranger(to: NodeId, found: &v1::Cluster, own: &ClusterView) -> Option<String> {
    let who = NodeId(found.node_id);
    if who != to {
        // Of two nodes with one id both may ask: neither is told that the other one is wrong.
        let is_gone = !found.nodes.is_empty() && found.nodes.iter().all(|node| node.id != to.0);
        return Some(match home(who, own) {
            _ if is_gone => {
                format!("found node {who} instead, whose cluster has no node {to}")
            }
            "" => format!("found node {who} instead"),
            home => {
                format!("found node {who}, which should be at {home}; give each node a unique --id")
            }
        });
    }
    if found.cluster_id.is_empty() {
        return None;
    }
    if let Some(cluster) = own.cluster {
        // One that joined is not known to all yet: that they are of one cluster is enough.
        let (cluster, found) = (format!("{:016x}", cluster.0), &found.cluster_id);
        return (cluster != *found).then(|| {
            format!("found a node of cluster {found}, but this node is in cluster {cluster}")
        });
    }
    if found.nodes.iter().all(|node| node.id != own.node.0) {
        // It has no way to this node, and so cannot say it itself.
        let nodes: Vec<String> = found.nodes.iter().map(|node| node.id.to_string()).collect();
        return Some(format!(
            "that node's cluster has the members {} and does not include node {}",
            nodes.join(", "),
            own.node
        ));
    }
    None
}

/// What is wrong when a cluster has this node's id elsewhere and does not answer it: its answers go there.
fn namesake(found: &v1::Cluster, own: &ClusterView) -> Option<String> {
    let formed = !found.cluster_id.is_empty() && own.cluster.is_none();
    let there = found.nodes.iter().find(|node| formed && node.id == own.node.0)?;
    let (there, here) = (&there.grpc, home(own.node, own));
    (!there.is_empty() && there != here).then(|| {
        let id = own.node;
        format!(
            "that node's cluster already has node {id} at {there}, but this node, at {here}, also \
             has id {id}; give each node a unique --id"
        )
    })
}

/// Where a node is, as far as this one knows; empty when it does not.
fn home(id: NodeId, own: &ClusterView) -> &str {
    own.nodes.iter().find(|node| node.id == id).map_or("", |node| &node.grpc)
}

/// Sends what the queue holds until the stream breaks (an error) or the link ends.
async fn forward(lane: Lane, channel: Channel, queue: Outgoing) -> Result<(), Status> {
    let mut client = PeerServiceClient::new(channel)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX);
    match lane {
        Lane::Append => client.append_entries(queue).await?,
        Lane::Vote => client.vote(queue).await?,
    };
    Ok(())
}

/// A lane's queue as a stream of messages. It outlives each connection: the next one goes on.
#[derive(Clone)]
struct Outgoing(Arc<Mutex<mpsc::Receiver<Envelope>>>);

impl Outgoing {
    fn is_closed(&self) -> bool {
        let queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queue.is_closed() && queue.is_empty()
    }

    fn clear(&self) {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while queue.try_recv().is_ok() {}
    }
}

impl Stream for Outgoing {
    type Item = PeerEnvelope;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<PeerEnvelope>> {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queue.poll_recv(context).map(|envelope| envelope.map(peer::encode_envelope))
    }
}

#[cfg(test)]
mod tests {
    use dtask_core::id::ClusterId;

    use super::*;

    fn found(node_id: u64, nodes: &[u64]) -> v1::Cluster {
        let node = |id: &u64| v1::Node { id: *id, ..v1::Node::default() };
        let nodes = nodes.iter().map(node).collect();
        v1::Cluster { node_id, cluster_id: format!("{:016x}", 7), nodes, ..v1::Cluster::default() }
    }

    fn own(node: u64, cluster: Option<u64>) -> ClusterView {
        let (node, cluster) = (NodeId(node), cluster.map(ClusterId));
        ClusterView { node, cluster, ..ClusterView::default() }
    }

    #[test]
    fn whoever_joined_is_no_stranger_to_those_who_have_not_heard_of_it() {
        let them = found(4, &[1, 4]);
        assert_eq!(why_stranger(NodeId(4), &them, &own(5, Some(7))), None);
        let why = why_stranger(NodeId(4), &them, &own(5, Some(8)));
        assert!(why.is_some_and(|why| why.contains("a node of cluster")));
        let why = why_stranger(NodeId(4), &them, &own(5, None));
        assert!(why.is_some_and(|why| why.contains("has the members 1, 4")));
    }

    #[test]
    fn another_node_in_its_place_is_one() {
        let why = why_stranger(NodeId(3), &found(4, &[1, 4]), &own(1, Some(7)));
        assert_eq!(why.as_deref(), Some("found node 4 instead, whose cluster has no node 3"));
    }
}
