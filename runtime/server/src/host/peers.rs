//! The Raft transport: outgoing gRPC streams to the other nodes (P3.8). Each peer gets one stream
//! for log traffic, one for votes and introductions, and one for each snapshot transfer, so that
//! none waits behind another.
//!
//! A stream is one-way, and the peer's responses arrive on its own streams. Every queue is bounded.
//! A message that does not fit is dropped, because Raft sends it again.

mod backlog;
mod heartbeats;
mod redial;
pub(super) mod snapshot;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use dtask_client::cause::cause;
use dtask_client::net::{self, Activity, Channel};
use dtask_core::api::{ClusterView, Reply, Request};
use dtask_core::consensus::{Envelope, EnvelopeBody, RaftMessage};
use dtask_core::effect::PeerAddresses;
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

use self::backlog::LogStreamState;
use self::heartbeats::LastHeartbeat;
use self::redial::Redial;
use self::snapshot::transfer;
use super::inbox::{NodeHandle, NodeStopped};
use super::status::NodeStatus;
use crate::ports::SnapshotRead;
use crate::threads::{Spawner, WakeBatcher};

/// The capacity of a log stream's queue. It is more than Raft keeps in flight.
const APPEND_ENVELOPES_MAX: usize = 1_024;
/// The capacity of a vote stream's queue, enough for several elections.
const VOTE_ENVELOPES_MAX: usize = 64;
/// A stream that has lasted this long counts as healthy, and its earlier problems are cleared.
const HEALTHY_AFTER: Duration = Duration::from_secs(1);

/// The outgoing streams to all other nodes. The event loop queues messages, and the peers thread
/// encodes and sends them.
pub struct Peers {
    links: BTreeMap<NodeId, PeerLink>,
    node: NodeHandle,
    status: Arc<NodeStatus>,
    thread: Spawner,
    /// The header (group, cluster and sender) of the last envelope. Snapshot pieces reuse it.
    header: Option<Envelope>,
}

/// The queues of the streams to one peer. Dropping it closes them.
struct PeerLink {
    addresses: Arc<AddressRotation>,
    append: mpsc::Sender<Envelope>,
    vote: mpsc::Sender<Envelope>,
    backlog: LogStreamState,
}

/// The known addresses of a peer, most likely first. Connection attempts rotate through them.
#[derive(Debug, Default)]
struct AddressRotation(Mutex<Vec<Arc<str>>>);

/// Which of a peer's two permanent streams carries a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Append,
    Vote,
}

impl AddressRotation {
    fn list(&self) -> Vec<Arc<str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, addresses: &[Box<str>]) {
        let addresses = addresses.iter().map(|address| Arc::from(&**address)).collect();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    fn get(&self, attempt: usize) -> Arc<str> {
        let list = self.list();
        list.get(attempt % list.len().max(1)).cloned().unwrap_or_default()
    }
}

impl Peers {
    /// Starts without peers. The node lists them in `Effect::Links`.
    pub const fn new(node: NodeHandle, status: Arc<NodeStatus>, thread: Spawner) -> Self {
        Self { links: BTreeMap::new(), node, status, thread, header: None }
    }

    /// Opens streams to these peers and closes all others.
    pub fn set_links(&mut self, links: &PeerAddresses) {
        self.links.retain(|id, _| links.contains_key(id));
        for (id, addresses) in links {
            let link = self.links.entry(*id);
            let open = || open(*id, addresses, &self.node, &self.status, &self.thread);
            link.or_insert_with(open).addresses.set(addresses);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Queues an envelope, and splits its Raft messages between the streams. It is dropped if the
    /// recipient is unknown or its queue is full.
    pub fn send(&mut self, mut envelope: Envelope) {
        self.header = Some(envelope.clone_head());
        let Some(link) = self.links.get_mut(&envelope.to) else { return };
        if let EnvelopeBody::Raft(messages) = &mut envelope.body {
            let mut votes: Vec<RaftMessage> = messages.extract_if(.., |m| is_vote(m)).collect();
            votes.extend(link.backlog.relieve(tokio::time::Instant::now(), messages));
            let vitals = envelope.vitals.take_if(|_| link.backlog.is_busy());
            if !votes.is_empty() || vitals.is_some() {
                let body = EnvelopeBody::Raft(votes);
                let head = envelope.clone_head();
                drop(link.vote.try_send(Envelope { body, vitals, ..head }));
            }
        }
        let queue = match &envelope.body {
            EnvelopeBody::Raft(messages) if messages.is_empty() && envelope.vitals.is_none() => {
                return;
            }
            EnvelopeBody::Raft(_)
            | EnvelopeBody::Snapshot(_)
            | EnvelopeBody::HistoryWanted { .. } => &link.append,
            EnvelopeBody::Introduce { .. }
            | EnvelopeBody::Founders { .. }
            | EnvelopeBody::Reject { .. }
            | EnvelopeBody::Removed { .. }
            | EnvelopeBody::Announce { .. } => &link.vote,
        };
        if queue.try_send(envelope).is_err() {
            link.backlog.overflowed();
        }
    }

    /// Sends a snapshot file on a new stream, and reports the outcome to the node.
    pub fn send_snapshot(
        &self,
        to: NodeId,
        index: u64,
        term: u64,
        file: Option<Box<dyn SnapshotRead>>,
    ) {
        let parts = (self.links.get(&to), &self.header, file);
        let (Some(link), Some(stamp), Some(file)) = parts else {
            let node = self.node.clone();
            let input = Input::SnapshotSent { to, delivered: false };
            self.thread.spawn(async move { node.send(input).await });
            return;
        };
        let head = Envelope { to, ..stamp.clone_head() };
        let (addresses, node) = (link.addresses.clone(), self.node.clone());
        let client = self.status.authenticator().client().clone();
        self.thread.spawn(async move {
            let result = transfer(&client, &addresses, head, index, term, file).await;
            if let Err(error) = &result {
                tracing::warn!(to = to.0, index, %error, "cannot send a snapshot to a peer");
            }
            node.send(Input::SnapshotSent { to, delivered: result.is_ok() }).await
        });
    }
}

/// Spawns the tasks that keep the streams to a peer connected.
fn open(
    id: NodeId,
    known: &[Box<str>],
    node: &NodeHandle,
    status: &Arc<NodeStatus>,
    thread: &Spawner,
) -> PeerLink {
    let addresses = Arc::new(AddressRotation::default());
    // The tasks may start before this function returns.
    addresses.set(known);
    let (append, append_queue) = mpsc::channel(APPEND_ENVELOPES_MAX);
    let (vote, vote_queue) = mpsc::channel(VOTE_ENVELOPES_MAX);
    let appending = Activity::default();
    let backlog = LogStreamState::new(appending.clone());
    let lanes =
        [(Lane::Append, append_queue, appending), (Lane::Vote, vote_queue, Activity::default())];
    let heartbeat = Arc::new(LastHeartbeat::default());
    for (lane, queue, activity) in lanes {
        let queue =
            LaneQueue { envelopes: Arc::new(Mutex::new(queue)), heartbeat: heartbeat.clone() };
        let (node, status) = (node.clone(), status.clone());
        let addresses = addresses.clone();
        thread.spawn_essential(run_lane(lane, id, addresses, queue, activity, node, status));
    }
    PeerLink { addresses, append, vote, backlog }
}

trait CloneHead {
    fn clone_head(&self) -> Envelope;
}

impl CloneHead for Envelope {
    fn clone_head(&self) -> Envelope {
        let (group, cluster, from, to) = (self.group, self.cluster, self.from, self.to);
        Envelope { group, cluster, from, to, body: EnvelopeBody::Raft(Vec::new()), vitals: None }
    }
}

/// Whether a message belongs to an election. The numbers are raft-rs's vote request and response,
/// `MsgTimeoutNow`, and pre-vote request and response.
const fn is_vote(message: &RaftMessage) -> bool {
    matches!(message.kind, 5 | 6 | 14 | 17 | 18)
}

/// Keeps one stream connected until its link is dropped.
async fn run_lane(
    lane: Lane,
    to: NodeId,
    addresses: Arc<AddressRotation>,
    queue: LaneQueue,
    activity: Activity,
    node: NodeHandle,
    status: Arc<NodeStatus>,
) {
    let mut redial = Redial::new();
    // Set when the loss of a healthy connection has been logged.
    let mut broken = false;
    let mut attempt = 0;
    while !queue.is_closed() {
        let address = addresses.get(attempt);
        // The prefix of all trouble messages about this address.
        let prefix = format!("node {to} at {address}: ");
        let began = tokio::time::Instant::now();
        let result =
            match status.authenticator().client().connect_peer(&address, activity.clone()).await {
                Ok(channel) => {
                    status.election().end_for(to);
                    if std::mem::take(&mut broken) {
                        tracing::info!(peer = to.0, %address, ?lane, "reconnected to peer");
                    }
                    let detected = detect_wrong_peer(to, channel.clone(), &node, &status, &prefix);
                    tokio::select! {
                        biased;
                        wrong_peer = detected => Err(wrong_peer),
                        ended = forward(lane, channel, queue.clone(), status.clone()) => ended,
                    }
                }
                Err(status) => Err(status),
            };
        let Err(error) = result else { continue };
        attempt += 1;
        if began.elapsed() > HEALTHY_AFTER {
            redial.on_healthy_connection_lost();
        }
        redial.on_failure(net::was_refused(&error));
        let error = match net::status_text(&error) {
            "" => cause(&error),
            message => message.to_owned(),
        };
        if !broken && began.elapsed() > HEALTHY_AFTER {
            broken = true;
            tracing::info!(peer = to.0, %address, ?lane, error, "lost connection to peer");
        }
        if lane == Lane::Vote {
            status.troubles().report(&format!("{prefix}{error}"));
        }
        // The queued messages are stale. Raft sends new ones from its current state.
        queue.clear();
        activity.clear();
        let is_dead = redial.finds_no_listener(addresses.list().len()) && !status.streams().has(to);
        if lane == Lane::Append && report_failure(to, is_dead, &node, &status).await.is_err() {
            return;
        }
        tokio::time::sleep(redial.next_delay()).await;
    }
    status.election().end_for(to);
    // The peer was removed, so its troubles no longer apply.
    for address in addresses.list() {
        status.troubles().clear(&format!("node {to} at {address}: "));
    }
}

/// Tells the node that a connection to `to` failed, and whether that peer's process seems dead.
async fn report_failure(
    to: NodeId,
    is_dead: bool,
    node: &NodeHandle,
    status: &NodeStatus,
) -> Result<(), NodeStopped> {
    node.send(Input::PeerUnreachable { to }).await?;
    if !is_dead {
        status.election().end_for(to);
        return Ok(());
    }
    status.on_peer_dead(to);
    node.send(Input::PeerRefused { to }).await
}

/// Resolves if the address belongs to another node than `to`. Each node silently drops messages
/// that are not for it, so a wrong address or id would otherwise go unnoticed. Once the right node
/// has been connected for a while, this clears the troubles that start with `prefix`.
async fn detect_wrong_peer(
    to: NodeId,
    channel: Channel,
    node: &NodeHandle,
    status: &NodeStatus,
    prefix: &str,
) -> Status {
    let found = ClusterServiceClient::new(channel).get_cluster(v1::GetClusterRequest {}).await;
    let Ok(found) = found.map(Response::into_inner) else { return std::future::pending().await };
    while let Ok(Reply::Cluster(own)) = node.request(Request::Cluster).await {
        if let Some(why) = wrong_peer_reason(to, &found, &own) {
            return Status::not_found(why);
        }
        status.set_peer_version(to, &found.version);
        tokio::time::sleep(HEALTHY_AFTER).await;
        match duplicate_id_reason(&found, &own) {
            Some(why) => status.troubles().report(&format!("{prefix}{why}")),
            None => {
                status.troubles().clear(prefix);
                break;
            }
        }
    }
    std::future::pending().await
}

/// Explains why the node that responded is not the peer `to`, or returns `None` if it is.
fn wrong_peer_reason(to: NodeId, found: &v1::Cluster, own: &ClusterView) -> Option<String> {
    let who = NodeId(found.node_id);
    if who != to {
        // Two nodes with the same id may both connect, so do not say which of them is wrong.
        let is_gone = !found.nodes.is_empty() && found.nodes.iter().all(|node| node.id != to.0);
        return Some(match address_of(who, own) {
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
        // Not every member knows a new node yet, so the same cluster id is enough.
        let (cluster, found) = (format!("{:016x}", cluster.0), &found.cluster_id);
        return (cluster != *found).then(|| {
            format!("found a node of cluster {found}, but this node is in cluster {cluster}")
        });
    }
    if found.nodes.iter().all(|node| node.id != own.node.0) {
        // That node cannot connect to this one, so it cannot report the problem itself.
        let nodes: Vec<String> = found.nodes.iter().map(|node| node.id.to_string()).collect();
        return Some(format!(
            "that node's cluster has the members {} and does not include node {}",
            nodes.join(", "),
            own.node
        ));
    }
    None
}

/// Explains that the peer's cluster has this node's id at another address, if so. The cluster sends
/// its responses there, so this node never hears from it.
fn duplicate_id_reason(found: &v1::Cluster, own: &ClusterView) -> Option<String> {
    let formed = !found.cluster_id.is_empty() && own.cluster.is_none();
    let there = found.nodes.iter().find(|node| formed && node.id == own.node.0)?;
    let (there, here) = (&there.grpc, address_of(own.node, own));
    (!there.is_empty() && there != here).then(|| {
        let id = own.node;
        format!(
            "that node's cluster already has node {id} at {there}, but this node, at {here}, also \
             has id {id}; give each node a unique --id"
        )
    })
}

/// Returns a node's address, or an empty string if it is unknown.
fn address_of(id: NodeId, own: &ClusterView) -> &str {
    own.nodes.iter().find(|node| node.id == id).map_or("", |node| &node.grpc)
}

/// Sends the queued messages until the stream fails or the link is dropped.
async fn forward(
    lane: Lane,
    channel: Channel,
    queue: LaneQueue,
    status: Arc<NodeStatus>,
) -> Result<(), Status> {
    let mut client = PeerServiceClient::new(channel)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX);
    let stream = LaneStream { queue, status, wakes: WakeBatcher::default() };
    match lane {
        Lane::Append => client.append_entries(stream).await?,
        Lane::Vote => client.vote(stream).await?,
    };
    Ok(())
}

/// A lane's queue. It outlives each connection.
#[derive(Clone)]
struct LaneQueue {
    envelopes: Arc<Mutex<mpsc::Receiver<Envelope>>>,
    heartbeat: Arc<LastHeartbeat>,
}

impl LaneQueue {
    fn is_closed(&self) -> bool {
        let queue = self.envelopes.lock().unwrap_or_else(PoisonError::into_inner);
        queue.is_closed() && queue.is_empty()
    }

    fn clear(&self) {
        self.heartbeat.forget();
        let mut queue = self.envelopes.lock().unwrap_or_else(PoisonError::into_inner);
        while queue.try_recv().is_ok() {}
    }
}

/// A lane's queue as the gRPC request stream of one connection.
struct LaneStream {
    queue: LaneQueue,
    status: Arc<NodeStatus>,
    wakes: WakeBatcher,
}

impl Stream for LaneStream {
    type Item = PeerEnvelope;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<PeerEnvelope>> {
        let Self { queue, status, wakes } = self.get_mut();
        let mut envelopes = queue.envelopes.lock().unwrap_or_else(PoisonError::into_inner);
        let envelope = std::task::ready!(wakes.poll(context, |it| envelopes.poll_recv(it)));
        if let Some(gap) = envelope.as_ref().and_then(|it| queue.heartbeat.gap_before(it)) {
            status.metrics().heartbeat_gap(gap);
        }
        Poll::Ready(envelope.map(peer::encode_envelope))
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
    fn new_member_is_accepted_by_its_cluster_id() {
        let them = found(4, &[1, 4]);
        assert_eq!(wrong_peer_reason(NodeId(4), &them, &own(5, Some(7))), None);
        let why = wrong_peer_reason(NodeId(4), &them, &own(5, Some(8)));
        assert!(why.is_some_and(|why| why.contains("a node of cluster")));
        let why = wrong_peer_reason(NodeId(4), &them, &own(5, None));
        assert!(why.is_some_and(|why| why.contains("has the members 1, 4")));
    }

    #[test]
    fn other_node_at_the_address_is_reported() {
        let why = wrong_peer_reason(NodeId(3), &found(4, &[1, 4]), &own(1, Some(7)));
        assert_eq!(why.as_deref(), Some("found node 4 instead, whose cluster has no node 3"));
    }
}
