//! A connection as an open file: taken in when there is room, and closed from this side when its
//! place is needed or nothing is heard.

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
use crate::edge::tls::Locks;

/// What HTTP/2 begins with. Until it is whole nobody else counts the time.
const PREFACE_BYTES: usize = 24;
/// Between tries when the system gives no file.
const RETRY: Duration = Duration::from_millis(100);

/// A connection with its place in the room.
#[derive(Debug)]
pub struct Guarded {
    stream: TcpStream,
    number: u64,
    guest: Arc<Guest>,
    /// What was heard before it counts as begun, and until when that may take.
    opening: Option<(usize, Pin<Box<Sleep>>)>,
    /// Bytes that have not counted as a knock yet.
    heard: usize,
}

/// Waits for the next connection, and for room for it.
pub async fn accept(listener: &TcpListener, room: &Arc<Room>) -> Guarded {
    loop {
        // P11.5: a crowd waits outside. Taken in, each would be answered when he has given up.
        drop(Locks::turn().await);
        room.make_room().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                // A socket that is closed already refuses; the next read tells.
                let _ = stream.set_nodelay(true);
                let (number, guest) = room.enter();
                let opening = Some((0, Box::pin(tokio::time::sleep(HEADERS_MAX))));
                return Guarded { stream, number, guest, opening, heard: 0 };
            }
            // The caller has left before it was let in.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Waits for the next administrator at the socket. He takes no place in the room, so no crowd keeps him out.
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

/// A connection on which both sides have agreed how to speak.
#[derive(Debug)]
pub enum Line {
    /// Through an open door.
    Plain(Guarded),
    /// Through a closed one.
    Encrypted(Box<TlsStream<Guarded>>),
    /// Through the admin socket.
    Admin(UnixStream, Arc<Guest>),
}

/// How long both sides may take to agree.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// How every TLS connection begins.
const TLS: u8 = 0x16;
/// How gRPC begins without it; no request of HTTP/1 does.
const HTTP2: [u8; 3] = *b"PRI";
/// Empty settings, before which some callers say nothing.
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
/// The kind of frame that begins a call.
const HEADERS: u8 = 1;
/// A farewell for the reason INADEQUATE_SECURITY.
const GO_AWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0c";
/// What is read of a caller who does not encrypt.
const UNENCRYPTED_BYTES_MAX: u64 = 128 << 10;
const GO_BY_HTTPS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
    this node requires TLS; use https://\n";

/// Greets whoever has connected as the node's door does; `None` when they do not come to terms.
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
            // What it has to say begins now.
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

/// Tells a caller that he must encrypt. He hears the reason only when a call of his is under way, and a
/// connection that is closed with bytes unread is reset: so he speaks first, and last.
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
    /// Whose calls these are.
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

/// Hands a call on to whichever stream it is.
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
    /// From now on it has to begin in time.
    fn opens(&mut self) {
        self.opening = Some((0, Box::pin(tokio::time::sleep(HEADERS_MAX))));
    }

    /// The first byte that is heard, which stays to be read.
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

    /// Whether it took too long to begin. `heard` bytes more have come.
    fn is_late(&mut self, heard: usize, context: &mut Context<'_>) -> bool {
        let Some((sum, until)) = &mut self.opening else { return false };
        *sum += heard;
        if *sum >= PREFACE_BYTES {
            self.opening = None;
            return false;
        }
        // The shortest requests of HTTP/1.0 are shorter, and are answered by then.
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
        // Before the look: whoever says "leave" after it wakes this task.
        this.guest.reader.register(context.waker());
        if this.leaves() {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        // Parsers keep what a stranger says, whether it becomes a request or not.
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
        // It may never read again, and must still hear that it is to leave.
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
