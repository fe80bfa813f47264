//! Accepts connections within the limit, and performs their TLS handshake. The streams end when the
//! limiter evicts them, or when the client is too slow to begin.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dtask_client::admin_socket;
use dtask_core::limits::HEADERS_MAX;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::{Guest, Room};
use crate::edge::tls::ServerTls;

/// The length of the HTTP/2 preface. hyper applies no timeout until it is complete.
const PREFACE_BYTES: usize = 24;
/// The delay after a failed accept, for example when no file descriptor is available.
const RETRY: Duration = Duration::from_millis(100);

/// A TCP stream that counts against the connection limit until it is dropped.
#[derive(Debug)]
pub struct Guarded {
    stream: TcpStream,
    number: u64,
    guest: Arc<Guest>,
    /// The bytes received so far and the deadline, until the client has sent a preface's worth.
    opening: Option<(usize, Pin<Box<Sleep>>)>,
    /// Bytes received since they last counted as an unauthenticated request.
    heard: usize,
}

/// Waits until there is capacity, and accepts the next connection.
pub async fn accept(listener: &TcpListener, room: &Arc<Room>) -> Guarded {
    loop {
        // P11.5: while handshakes are queued, new clients wait in the kernel's backlog. If they
        // were accepted, each would get its reply after it had given up.
        drop(ServerTls::turn().await);
        room.make_room().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                // This fails if the socket is already closed, which the next read reports.
                let _ = stream.set_nodelay(true);
                let (number, guest) = room.enter();
                let opening = Some((0, Box::pin(tokio::time::sleep(HEADERS_MAX))));
                return Guarded { stream, number, guest, opening, heard: 0 };
            }
            // The client disconnected before it was accepted.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Accepts the next connection on the admin socket. It does not count against the connection limit,
/// so overload cannot lock an administrator out.
pub async fn accept_admin(listener: &UnixListener, room: &Arc<Room>) -> Line {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if admin_socket::is_own(&stream) => {
                let (number, guest) = room.enter();
                room.leave(number);
                guest.shows_key.store(true, Ordering::Relaxed);
                return Line::Admin(stream, guest);
            }
            Ok(_) if room.may_tell() => {
                tracing::warn!("rejected a connection to the admin socket from another user")
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

/// A connection that is ready for HTTP or gRPC.
#[derive(Debug)]
pub enum Line {
    /// On an unauthenticated cluster.
    Plain(Guarded),
    /// On a secured cluster.
    Encrypted(Box<TlsStream<Guarded>>),
    Admin(UnixStream, Arc<Guest>),
}

const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// The first byte of a TLS connection.
const TLS: u8 = 0x16;
/// The first bytes of cleartext HTTP/2. No HTTP/1 request starts with them.
const HTTP2: [u8; 3] = *b"PRI";
/// An empty SETTINGS frame. Some clients send no request before they get one.
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
/// The type of the HTTP/2 frame that starts a request.
const HEADERS: u8 = 1;
/// A GOAWAY frame with the code INADEQUATE_SECURITY.
const GO_AWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0c";
/// The most that is read from a client that does not use TLS.
const UNENCRYPTED_BYTES_MAX: u64 = 128 << 10;
const GO_BY_HTTPS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
    this node requires TLS; use https://\n";

/// Performs the TLS handshake if the cluster is secured. `None` if it fails or times out.
pub async fn greet(connection: Guarded) -> Option<Line> {
    let guest = connection.guest.clone();
    let Some(locks) = guest.room.door.locks() else { return Some(Line::Plain(connection)) };
    let greeting = async {
        let first = poll_fn(|context| connection.poll_first(context)).await?;
        if first != TLS {
            send_away(connection).await?;
            return Err(io::Error::new(ErrorKind::InvalidData, "the client does not use TLS"));
        }
        locks.open(connection).await
    };
    match tokio::time::timeout(HANDSHAKE_MAX, greeting).await {
        Ok(Ok((mut stream, shows_key))) => {
            // The deadline for the preface starts after the handshake.
            stream.get_mut().0.opens();
            guest.shows_key.store(shows_key, Ordering::Relaxed);
            Some(Line::Encrypted(Box::new(stream)))
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "TLS handshake failed");
            None
        }
        Err(_) => None,
    }
}

/// Tells a client that it must use TLS. A gRPC client reports the reason only if it has a request
/// in progress, so this waits for one. It then reads to the end, because closing a socket with
/// unread bytes resets the connection.
async fn send_away(connection: Guarded) -> io::Result<()> {
    let mut line = connection.take(UNENCRYPTED_BYTES_MAX);
    let mut begin = [0; HTTP2.len()];
    line.read_exact(&mut begin).await?;
    let word = if begin == HTTP2 {
        line.get_mut().write_all(SETTINGS).await?;
        let (mut rest, mut head) = ((PREFACE_BYTES - HTTP2.len()) as u64, [0; 9]);
        while head[3] != HEADERS {
            tokio::io::copy(&mut (&mut line).take(rest), &mut tokio::io::sink()).await?;
            line.read_exact(&mut head).await?;
            rest = u32::from_be_bytes([0, head[0], head[1], head[2]]).into();
        }
        GO_AWAY
    } else {
        GO_BY_HTTPS
    };
    line.get_mut().write_all(word).await?;
    line.get_mut().shutdown().await?;
    tokio::io::copy(&mut line, &mut tokio::io::sink()).await.map(drop)
}

impl Line {
    pub fn guest(&self) -> &Arc<Guest> {
        match self {
            Self::Plain(connection) => &connection.guest,
            Self::Encrypted(stream) => &stream.get_ref().0.guest,
            Self::Admin(_, guest) => guest,
        }
    }
}

impl Connected for Line {
    type ConnectInfo = Arc<Guest>;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.guest().clone()
    }
}

/// Delegates a method call to the stream of any variant.
macro_rules! either {
    ($line:expr, $stream:ident => $call:expr) => {
        match $line.get_mut() {
            Line::Plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            Line::Admin($stream, _) => {
                let $stream = Pin::new($stream);
                $call
            }
            Line::Encrypted($stream) => {
                let $stream = Pin::new(&mut **$stream);
                $call
            }
        }
    };
}

impl AsyncRead for Line {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for Line {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(self, stream => stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self, stream => stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_shutdown(context))
    }
}

impl Guarded {
    fn opens(&mut self) {
        self.opening = Some((0, Box::pin(tokio::time::sleep(HEADERS_MAX))));
    }

    /// Peeks at the first byte.
    fn poll_first(&self, context: &mut Context<'_>) -> Poll<io::Result<u8>> {
        self.guest.reader.register(context.waker());
        if self.leaves() {
            return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
        }
        let mut first = [0];
        let heard = ready!(self.stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
        Poll::Ready(if heard == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(first[0]) })
    }

    fn leaves(&self) -> bool {
        self.guest.leaves.load(Ordering::Acquire)
    }

    /// Counts `received` more bytes, and returns whether the client has missed the deadline for the
    /// preface.
    fn is_late(&mut self, heard: usize, context: &mut Context<'_>) -> bool {
        let Some((sum, until)) = &mut self.opening else { return false };
        *sum += heard;
        if *sum >= PREFACE_BYTES {
            self.opening = None;
            return false;
        }
        // A minimal HTTP/1.0 request is shorter than the preface, but is active or answered by now.
        until.as_mut().poll(context).is_ready() && self.guest.calls.load(Ordering::Relaxed) == 0
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.guest.room.leave(self.number);
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Register before the check, so that an eviction after it wakes this task.
        this.guest.reader.register(context.waker());
        if this.leaves() {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        // Parsers buffer an unauthenticated client's bytes even if they never form a request.
        this.heard += buffer.filled().len() - before;
        if this.heard >= super::strangers::KNOCK_BYTES {
            this.heard = 0;
            this.guest.knocks();
        }
        if this.is_late(buffer.filled().len() - before, context) {
            return Poll::Ready(Err(ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // The task may never read again, and must still be woken by an eviction.
        this.guest.reader.register(context.waker());
        if this.leaves() {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        Pin::new(&mut this.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}
