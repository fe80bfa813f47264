//! The worker's connection to one node, which carries frames in both directions.

mod outgoing;

use dtask_client::{ClientConfig, net};
use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::id::SessionId;
use dtask_core::limits;
use dtask_core::wire::worker::{decode_leader_frame, encode_worker_frame};
use dtask_core::worker::{ConnectionId, Input};
use dtask_proto::v1::worker_service_client::WorkerServiceClient;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::Status;
use tracing::debug;

use self::outgoing::FrameQueue;
use super::search::ConnectResults;

/// A connection and the task that drives it. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct NodeConnection {
    connection: ConnectionId,
    outgoing: FrameQueue,
    task: JoinHandle<()>,
}

impl NodeConnection {
    /// Starts connecting. `inbox` receives `Connected`, the frames, and finally `Disconnected`.
    pub(super) fn open(
        connection: ConnectionId,
        client: ClientConfig,
        server: Box<str>,
        findings: ConnectResults,
        inbox: mpsc::Sender<Input>,
    ) -> Self {
        let outgoing = FrameQueue::default();
        let queue = outgoing.clone();
        let task = tokio::spawn(async move {
            findings.record(&server, "no response");
            let activity = net::Activity::ignoring_unblocked_writes();
            let ended = tokio::select! {
                biased;
                ended = exchange_frames(connection, &client, &server, queue, &activity, &findings, &inbox) => ended,
                () = report_transfers(connection, &activity, &inbox) => Ok(()),
            };
            if let Err(status) = ended {
                findings.record(&server, net::status_text(&status));
                debug!(%server, code = ?status.code(), "connection ended: {}", status.message());
            }
            let _ = inbox.send(Input::Disconnected { connection }).await;
        });
        Self { connection, outgoing, task }
    }

    pub(super) const fn connection(&self) -> ConnectionId {
        self.connection
    }

    /// Queues a frame. Returns false if the queue is full because the connection is stuck.
    pub(super) fn send(&self, session: Option<SessionId>, frame: WorkerFrame) -> bool {
        self.outgoing.push(session, frame)
    }
}

impl Drop for NodeConnection {
    fn drop(&mut self) {
        self.outgoing.close();
        self.task.abort();
    }
}

/// Tells the worker whenever bulk data moves, until the worker is gone.
async fn report_transfers(
    connection: ConnectionId,
    activity: &net::Activity,
    inbox: &mpsc::Sender<Input>,
) {
    loop {
        activity.next().await;
        if inbox.send(Input::Transferring { connection }).await.is_err() {
            return;
        }
    }
}

async fn exchange_frames(
    connection: ConnectionId,
    client: &ClientConfig,
    server: &str,
    queue: FrameQueue,
    activity: &net::Activity,
    findings: &ConnectResults,
    inbox: &mpsc::Sender<Input>,
) -> Result<(), Status> {
    let channel = client.connect_with(server, activity.clone()).await?;
    let mut client = WorkerServiceClient::new(channel)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX);
    // This precedes the call, because a server may send its headers only after reading the Hello.
    let _ = inbox.send(Input::Connected { connection }).await;
    let outgoing = futures_util::stream::poll_fn(move |context| {
        let next = queue.poll_next(context);
        next.map(|next| next.map(|(session, frame)| encode_worker_frame(session, frame)))
    });
    let mut incoming = client.session(outgoing).await?.into_inner();
    while let Some(message) = incoming.message().await? {
        let frame = decode_leader_frame(message)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if let LeaderFrame::NotLeader { leader } = &frame {
            findings.record(
                server,
                match leader {
                    Some((leader, address)) => {
                        format!("not the leader (the leader is node {leader} at {address})")
                    }
                    None => "no leader is known".to_owned(),
                },
            );
        }
        if inbox.send(Input::Frame { connection, frame }).await.is_err() {
            break;
        }
    }
    Ok(())
}
