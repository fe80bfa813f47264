//! Sends a snapshot file to another node, in pieces and on a connection of its own (P3.8).

use std::time::Duration;

use dtask_client::net::{Activity, Channel, ClientConfig};
use dtask_core::consensus::{Envelope, EnvelopeBody, SnapshotChunk};
use dtask_core::id::NodeId;
use dtask_core::limits;
use dtask_core::wire::peer;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::peer_service_client::PeerServiceClient;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::{AddressRotation, CloneHead as _};
use crate::ports::SnapshotRead;

/// Pieces read ahead for a snapshot stream.
const PIECES_AHEAD: usize = 2;
/// How long the receiver may take for one piece, or for all that are buffered at the end. The
/// transfer as a whole has no limit. The connection itself notices a dead receiver much sooner.
const STALL_MAX: Duration = Duration::from_secs(600);

/// Returns the channel if the expected node responds on it. The address may belong to another node,
/// which would silently drop the snapshot.
async fn verify_peer(node: NodeId, channel: Channel) -> Result<Channel, Status> {
    let mut there = ClusterServiceClient::new(channel.clone());
    match there.get_cluster(v1::GetClusterRequest {}).await?.into_inner().node_id {
        id if id == node.0 => Ok(channel),
        other => Err(Status::unavailable(format!("found node {other} at the peer's address"))),
    }
}

/// Sends a snapshot file, and waits until the receiver has accepted its last piece.
pub(super) async fn transfer(
    client: &ClientConfig,
    addresses: &AddressRotation,
    head: Envelope,
    index: u64,
    term: u64,
    mut file: Box<dyn SnapshotRead>,
) -> Result<(), Status> {
    let mut channel = Err(Status::unavailable("the peer's address is unknown"));
    for address in addresses.list() {
        channel = match client.connect_peer(&address, Activity::default()).await {
            Ok(channel) => verify_peer(head.to, channel).await,
            Err(error) => Err(error),
        };
        if channel.is_ok() {
            break;
        }
    }
    let mut client = PeerServiceClient::new(channel?)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX);
    let (pieces, queue) = mpsc::channel(PIECES_AHEAD);
    let reader = async move {
        let mut offset = 0;
        let (mut file_back, mut data) = read_piece(file).await?;
        loop {
            file = file_back;
            let next;
            (file_back, next) = read_piece(file).await?;
            let last = next.is_empty();
            let size = data.len() as u64;
            let body = EnvelopeBody::Snapshot(SnapshotChunk { index, term, offset, data, last });
            let envelope = Envelope { body, ..head.clone_head() };
            let sent = timeout(STALL_MAX, pieces.send(peer::encode_envelope(envelope))).await;
            if sent.map_err(|_| stalled())?.is_err() || last {
                return Ok::<(), Status>(());
            }
            offset += size;
            data = next;
        }
    };
    let call = client.install_snapshot(tokio_stream::wrappers::ReceiverStream::new(queue));
    let mut call = std::pin::pin!(call);
    tokio::select! {
        biased;
        read = reader => read?,
        ended = &mut call => return ended.map(drop),
    }
    timeout(STALL_MAX, call).await.map_err(|_| stalled())?.map(drop)
}

fn stalled() -> Status {
    let seconds = STALL_MAX.as_secs();
    Status::deadline_exceeded(format!(
        "the snapshot transfer made no progress for {seconds} seconds"
    ))
}

pub(in crate::host) type FileAndPiece = (Box<dyn SnapshotRead>, bytes::Bytes);

pub(in crate::host) async fn read_piece(
    file: Box<dyn SnapshotRead>,
) -> Result<FileAndPiece, Status> {
    let (file, piece) = read_in_background(file).await?;
    let failed = |error| Status::internal(format!("cannot read the snapshot file: {error}"));
    Ok((file, piece.map_err(failed)?))
}

type ReadResult = (Box<dyn SnapshotRead>, std::io::Result<bytes::Bytes>);

/// Reads on another thread: a cold file would stall every connection of the node (P10.1).
#[cfg(not(madsim))]
async fn read_in_background(mut file: Box<dyn SnapshotRead>) -> Result<ReadResult, Status> {
    let read = move || {
        let piece = file.next(limits::SNAPSHOT_CHUNK_BYTES);
        (file, piece)
    };
    let joined = tokio::task::spawn_blocking(read).await;
    joined.map_err(|error| Status::internal(error.to_string()))
}

/// The simulator has no other thread, and its disk never blocks one.
#[cfg(madsim)]
async fn read_in_background(mut file: Box<dyn SnapshotRead>) -> Result<ReadResult, Status> {
    let piece = file.next(limits::SNAPSHOT_CHUNK_BYTES);
    Ok((file, piece))
}
