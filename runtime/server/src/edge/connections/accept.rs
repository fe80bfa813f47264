//! Accepts connections within the limit, and performs their TLS handshake. The streams end when the
//! limiter evicts them, or when the client is too slow to begin.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dtask_client::admin_socket;
use dtask_core::limits::HEADERS_TIMEOUT;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;

use super::{Connection, ConnectionLimiter};

/// The length of the HTTP/2 preface. hyper applies no timeout until it is complete.
const PREFACE_BYTES: usize = 24;
/// The delay after a failed accept, for example when no file descriptor is available.
const RETRY: Duration = Duration::from_millis(100);

/// A TCP stream that counts against the connection limit until it is dropped.
#[derive(Debug)]
pub struct LimitedStream {
    stream: TcpStream,
    id: u64,
    connection: Arc<Connection>,
    /// The bytes received so far and the deadline, until the client has sent a preface's worth.
    preface: Option<(usize, Pin<Box<Sleep>>)>,
    /// Bytes received since they last counted as an unauthenticated request.
    uncounted_bytes: usize,
}

/// Waits until there is capacity, and accepts the next connection.
pub async fn accept(listener: &TcpListener, limiter: &Arc<ConnectionLimiter>) -> LimitedStream {
    loop {
        limiter.wait_for_capacity().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                // This fails if the socket is already closed, which the next read reports.
                let _ = stream.set_nodelay(true);
                let (id, connection) = limiter.register();
                let preface = Some((0, Box::pin(tokio::time::sleep(HEADERS_TIMEOUT))));
                return LimitedStream { stream, id, connection, preface, uncounted_bytes: 0 };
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
pub async fn accept_admin(
    listener: &UnixListener,
    limiter: &Arc<ConnectionLimiter>,
) -> AcceptedStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if admin_socket::is_trusted_peer(&stream) => {
                let (number, guest) = limiter.register();
                limiter.unregister(number);
                guest.is_node.store(true, Ordering::Relaxed);
                return AcceptedStream::Admin(stream, guest);
            }
            Ok(_) if limiter.may_log() => {
                tracing::warn!("rejected a connection to the admin socket from another user")
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

/// A connection that is ready for HTTP or gRPC.
#[derive(Debug)]
pub enum AcceptedStream {
    Plain(LimitedStream),
    Tls(Box<TlsStream<LimitedStream>>),
    Admin(UnixStream, Arc<Connection>),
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
const USE_HTTPS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
    this node requires TLS; use https://\n";

/// Performs the TLS handshake if the cluster is secured, and otherwise checks the client's user.
/// `None` if the handshake fails or times out.
pub async fn handshake(connection: LimitedStream) -> Option<AcceptedStream> {
    let guest = connection.connection.clone();
    let Some(tls) = guest.limiter.authenticator.tls() else {
        if let Some(users) = guest.limiter.authenticator.allowed_users.get()
            && let Some(refusal) = users.refusal(&connection.stream).await
        {
            guest.refusal.get_or_init(|| refusal);
        }
        return Some(AcceptedStream::Plain(connection));
    };
    let attempt = async {
        let first = poll_fn(|context| connection.poll_first(context)).await?;
        if first != TLS {
            reject_plaintext(connection).await?;
            return Err(io::Error::new(ErrorKind::InvalidData, "the client does not use TLS"));
        }
        tls.accept(connection).await
    };
    match tokio::time::timeout(HANDSHAKE_MAX, attempt).await {
        Ok(Ok((mut stream, is_node))) => {
            // The deadline for the preface starts after the handshake.
            stream.get_mut().0.restart_preface_deadline();
            guest.is_node.store(is_node, Ordering::Relaxed);
            Some(AcceptedStream::Tls(Box::new(stream)))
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
async fn reject_plaintext(connection: LimitedStream) -> io::Result<()> {
    let mut line = connection.take(UNENCRYPTED_BYTES_MAX);
    let mut begin = [0; HTTP2.len()];
    line.read_exact(&mut begin).await?;
    let reply = if begin == HTTP2 {
        line.get_mut().write_all(SETTINGS).await?;
        let (mut rest, mut head) = ((PREFACE_BYTES - HTTP2.len()) as u64, [0; 9]);
        while head[3] != HEADERS {
            tokio::io::copy(&mut (&mut line).take(rest), &mut tokio::io::sink()).await?;
            line.read_exact(&mut head).await?;
            rest = u32::from_be_bytes([0, head[0], head[1], head[2]]).into();
        }
        GO_AWAY
    } else {
        USE_HTTPS
    };
    line.get_mut().write_all(reply).await?;
    line.get_mut().shutdown().await?;
    tokio::io::copy(&mut line, &mut tokio::io::sink()).await.map(drop)
}

impl AcceptedStream {
    pub fn connection(&self) -> &Arc<Connection> {
        match self {
            Self::Plain(connection) => &connection.connection,
            Self::Tls(stream) => &stream.get_ref().0.connection,
            Self::Admin(_, guest) => guest,
        }
    }

    /// Whether the client may send Raft messages: it presented a node certificate, or the cluster
    /// has no key and serves the client's user.
    pub(crate) fn may_be_node(&self) -> bool {
        let connection = self.connection();
        (matches!(self, Self::Plain(_)) && connection.refusal.get().is_none())
            || connection.is_node.load(Ordering::Relaxed)
    }

    /// See [`LimitedStream::move_to_this_thread`]. A connection to the admin socket never moves.
    pub(crate) fn move_to_this_thread(&mut self) -> bool {
        match self {
            Self::Plain(stream) => stream.move_to_this_thread(),
            Self::Tls(stream) => stream.get_mut().0.move_to_this_thread(),
            Self::Admin(..) => false,
        }
    }
}

/// Delegates a method call to the stream of any variant.
macro_rules! either {
    ($line:expr, $stream:ident => $call:expr) => {
        match $line.get_mut() {
            AcceptedStream::Plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            AcceptedStream::Admin($stream, _) => {
                let $stream = Pin::new($stream);
                $call
            }
            AcceptedStream::Tls($stream) => {
                let $stream = Pin::new(&mut **$stream);
                $call
            }
        }
    };
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for AcceptedStream {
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

impl LimitedStream {
    /// Makes the current thread poll the socket and the deadline. Otherwise the previous thread
    /// would have to wake this one for every packet. If this fails, drop the connection.
    pub(crate) fn move_to_this_thread(&mut self) -> bool {
        let duplicate = self.stream.as_fd().try_clone_to_owned();
        match duplicate.and_then(|socket| TcpStream::from_std(socket.into())) {
            Ok(stream) => self.stream = stream,
            Err(error) => {
                if self.connection.limiter.may_log() {
                    tracing::warn!(%error, "cannot move a connection to its thread; closing it");
                }
                return false;
            }
        }
        if let Some((_, deadline)) = &mut self.preface {
            *deadline = Box::pin(tokio::time::sleep_until(deadline.deadline()));
        }
        true
    }

    fn restart_preface_deadline(&mut self) {
        self.preface = Some((0, Box::pin(tokio::time::sleep(HEADERS_TIMEOUT))));
    }

    /// Peeks at the first byte without consuming it.
    fn poll_first(&self, context: &mut Context<'_>) -> Poll<io::Result<u8>> {
        self.connection.waker.register(context.waker());
        if self.is_evicted() {
            return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
        }
        let mut first = [0];
        let received = ready!(self.stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
        Poll::Ready(if received == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(first[0]) })
    }

    fn is_evicted(&self) -> bool {
        self.connection.evicted.load(Ordering::Acquire)
    }

    /// Counts `received` more bytes, and returns whether the preface has missed its deadline.
    fn is_late(&mut self, received: usize, context: &mut Context<'_>) -> bool {
        let Some((sum, until)) = &mut self.preface else { return false };
        *sum += received;
        if *sum >= PREFACE_BYTES {
            self.preface = None;
            return false;
        }
        // A minimal HTTP/1.0 request is shorter than the preface, but is active or answered by now.
        until.as_mut().poll(context).is_ready()
            && self.connection.active.load(Ordering::Relaxed) == 0
    }
}

impl Drop for LimitedStream {
    fn drop(&mut self) {
        self.connection.limiter.unregister(self.id);
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Register before the check, so that an eviction after it wakes this task.
        this.connection.waker.register(context.waker());
        if this.is_evicted() {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        // Parsers buffer an unauthenticated client's bytes even if they never form a request.
        this.uncounted_bytes += buffer.filled().len() - before;
        if this.uncounted_bytes >= super::unauthenticated::BYTES_PER_REQUEST {
            this.uncounted_bytes = 0;
            this.connection.count_unauthenticated();
        }
        if this.is_late(buffer.filled().len() - before, context) {
            return Poll::Ready(Err(ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for LimitedStream {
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
        this.connection.waker.register(context.waker());
        if this.is_evicted() {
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
