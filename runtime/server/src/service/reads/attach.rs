//! `AttachLogs`: streams an attempt's output with backpressure (P7.9). The client acknowledges the
//! offset that it has read, and the worker keeps everything after it.

use std::future::ready;

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::api::{Reply, Request};
use dtask_core::id::Token;
use dtask_core::tail;
use dtask_proto::v1;
use futures_util::{StreamExt as _, stream};
use tokio::sync::watch;
use tonic::Streaming;

use super::logs::chunk;
use crate::host::inbox::ReplyStream;
use crate::service::forward::{StreamConnection, TaskClient};
use crate::service::replies::{FromReply as _, Output};
use crate::service::{Api, NotServed, not_served};

/// The latest offset that the client has acknowledged.
type AckedOffset = watch::Receiver<u64>;

/// The output stream of an attached client.
pub enum Attachment {
    /// This node is the leader, and relays the worker's output.
    Local {
        pieces: ReplyStream,
        /// `None` once the client has closed its half of the stream.
        said: Option<AckedOffset>,
        /// The offset of the next byte to send.
        place: u64,
    },
    Leader(Box<(Streaming<v1::LogChunk>, StreamConnection)>),
    /// The attempt has finished, and at most this chunk remains.
    Finished(Option<v1::LogChunk>),
}

impl Api {
    pub async fn attach(
        &self,
        mut said: Streaming<v1::AttachLogsRequest>,
    ) -> Result<Attachment, ApiError> {
        let Ok(Some(mut first)) = said.message().await else {
            return Err(ApiError::invalid(
                "task_id",
                "is required in the first message of the stream",
                "",
            ));
        };
        let said = read_acks(said);
        self.qualify_id(&mut first.task_id);
        self.check_task_scope(&first.task_id).await?;
        let (token, place) = (first.execution_id.map(Token), first.offset);
        let id = first.task_id.as_str().into();
        let request = Request::Follow { id, token, offset: place, attached: true };
        let mut pieces = self.node.request_stream(request, self.context.quota.clone()).await?;
        // The first reply tells where the output is.
        match pieces.next().await {
            Some(Reply::Rejected(rejection)) => match not_served(self.context.forwarded, rejection)
            {
                NotServed::Forward(address) => {
                    let said = stream::unfold(said, |mut said| async move {
                        said.changed().await.ok()?;
                        let offset = *said.borrow_and_update();
                        Some((v1::AttachLogsRequest { offset, ..Default::default() }, said))
                    });
                    let said = stream::once(ready(first)).chain(said);
                    let read = |mut to: TaskClient| async move {
                        to.attach_logs(self.forwarded_request(said)).await
                    };
                    let stream = self.leaders.stream(&address, read).await?;
                    Ok(Attachment::Leader(Box::new(stream)))
                }
                NotServed::Refused(error) => Err(error),
            },
            Some(Reply::NotLive { .. }) => self.attach_finished(&first, token).await,
            Some(piece) => {
                // The task may have moved to another queue during the wait.
                self.check_task_scope(&first.task_id).await?;
                pieces.put_back(piece);
                Ok(Attachment::Local { pieces, said: Some(said), place })
            }
            None => Err(ApiError::stopping()),
        }
    }

    /// Attaches to an attempt that has left memory. History does not keep stdout and stderr apart,
    /// so the client only learns where the output ended, and thus what it has missed.
    async fn attach_finished(
        &self,
        first: &v1::AttachLogsRequest,
        token: Option<Token>,
    ) -> Result<Attachment, ApiError> {
        let view = match token {
            Some(token) => {
                let row = self.attempt(token, false).await?;
                self.check_attempt_scope(&row).await?;
                Some(row.view)
            }
            None => self.latest_attempt(&first.task_id, None).await?,
        };
        let Some(view) = view else {
            self.read_task(&first.task_id, false).await?;
            return Ok(Attachment::Finished(None));
        };
        let (begin, kept) = tail::read(&view.tail);
        let end = first.offset.max(begin + kept.len() as u64);
        let last = chunk(view.token, first.offset, (end, Bytes::new()));
        Ok(Attachment::Finished(Some(v1::LogChunk { end: true, ..last })))
    }
}

impl Attachment {
    pub async fn next(&mut self) -> Option<Result<v1::LogChunk, ApiError>> {
        let reply = match self {
            Self::Finished(last) => return last.take().map(Ok),
            Self::Leader(stream) => {
                return match stream.0.message().await {
                    Ok(piece) => piece.map(Ok),
                    Err(status) => Some(Err(
                        ApiError::from_status(&status).unwrap_or_else(ApiError::no_leader)
                    )),
                };
            }
            Self::Local { pieces, said, place } => next_piece(pieces, said, *place).await,
        };
        let Self::Local { place, .. } = self else { return None };
        let result = match reply.map(Output::from_reply) {
            Some(Ok(Output { token, offset, data, end, stderr })) => {
                let piece = chunk(token, *place, (offset, data));
                *place = offset + piece.data.len() as u64;
                if !end {
                    return Some(Ok(v1::LogChunk { stderr, ..piece }));
                }
                Ok(v1::LogChunk { stderr, end, ..piece })
            }
            Some(Err(error)) => Err(error),
            // The node is stopping, so the client resumes at another.
            None => Err(ApiError::no_leader()),
        };
        *self = Self::Finished(None);
        Some(result)
    }
}

/// Reads the client's acknowledgements continuously, even while it waits for an attempt or does not
/// read. Otherwise megabytes of them could pile up in the connection.
fn read_acks(mut reader: Streaming<v1::AttachLogsRequest>) -> AckedOffset {
    let (latest, said) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                biased;
                () = latest.closed() => return,
                progress = reader.message() => match progress {
                    Ok(Some(progress)) => _ = latest.send_replace(progress.offset),
                    Ok(None) | Err(_) => return,
                },
            }
            // One HTTP/2 frame can hold thousands of them.
            #[cfg(not(madsim))]
            tokio::task::coop::consume_budget().await;
        }
    });
    said
}

/// Waits for the next piece, and passes acknowledgements on to the node meanwhile.
async fn next_piece(
    pieces: &mut ReplyStream,
    text: &mut Option<AckedOffset>,
    place: u64,
) -> Option<Reply> {
    loop {
        let Some(more) = text else {
            // The client sends no more acknowledgements, so everything sent to it counts as read.
            pieces.acknowledge(place).await;
            return pieces.next().await;
        };
        tokio::select! {
            biased;
            progress = more.changed() => match progress.map(|()| *more.borrow_and_update()) {
                Ok(offset) => pieces.acknowledge(offset).await,
                Err(_) => *text = None,
            },
            piece = pieces.next() => return piece,
        }
    }
}
