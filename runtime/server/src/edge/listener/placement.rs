//! Decides whether a connection to the gRPC port stays on its I/O thread or moves to the peers
//! thread. It moves only after its TLS handshake, so strangers never reach that thread (P11.6).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use dtask_client::net::{ANNOUNCEMENT_BYTES_MAX, is_peer_announcement};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::transport::server::Connected;

use crate::edge::connections::{AcceptedStream, Connection};

/// The most connections on the peers thread. Each peer needs three, and those of a lost peer stay
/// for 30 seconds. Further ones are served on their I/O thread.
pub(super) const PEER_CONNECTIONS_MAX: usize = 64;
/// How long a connection may take to announce itself, which is enough for a lost packet.
const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(2);

/// A connection whose thread has been chosen.
#[derive(Debug)]
pub(super) struct PlacedStream {
    /// The bytes that were read in order to choose. They are read again first.
    start: Bytes,
    stream: AcceptedStream,
    /// Held by a connection of the peers thread.
    peer_permit: Option<OwnedSemaphorePermit>,
}

impl PlacedStream {
    /// A connection that stays on the current thread.
    pub(super) const fn here(stream: AcceptedStream) -> Self {
        Self { start: Bytes::new(), stream, peer_permit: None }
    }

    /// Reads the start of a connection, and takes one of `peer_permits` if it announces a peer.
    /// `None` if the connection has failed.
    pub(super) async fn place(mut stream: AcceptedStream, permits: Arc<Semaphore>) -> Option<Self> {
        if !stream.may_be_node() {
            return Some(Self::here(stream));
        }
        let mut start = Vec::with_capacity(ANNOUNCEMENT_BYTES_MAX);
        let read = async {
            while stream.read_buf(&mut start).await.ok()? > 0 {
                if let Some(is_peer) = is_peer_announcement(&start) {
                    return Some(is_peer);
                }
            }
            None
        };
        let is_peer = tokio::time::timeout(ANNOUNCEMENT_WAIT, read).await.unwrap_or(Some(false))?;
        let peer_permit = is_peer.then(|| permits.try_acquire_owned().ok()).flatten();
        Some(Self { start: start.into(), stream, peer_permit })
    }

    pub(super) const fn is_for_peers_thread(&self) -> bool {
        self.peer_permit.is_some()
    }

    /// Makes the current thread poll the socket. `None` if that fails.
    pub(super) fn moved_to_this_thread(mut self) -> Option<Self> {
        self.stream.move_to_this_thread().then_some(self)
    }
}

impl Connected for PlacedStream {
    type ConnectInfo = Arc<Connection>;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connection().clone()
    }
}

impl AsyncRead for PlacedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.start.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let length = self.start.len().min(buffer.remaining());
        buffer.put_slice(&self.start[..length]);
        self.start.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PlacedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
