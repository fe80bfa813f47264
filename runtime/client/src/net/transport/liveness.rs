//! The client's half of liveness on slow links: a connection fails when the server is silent, not
//! when the reply to a PING is late.
//!
//! hyper still sends the PINGs. While one is unanswered or a write is blocked, any byte from the
//! server counts as a sign of life: download data, or the [receipts](super::receipts) of an upload.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::frames::FrameScanner;
use super::meter::BulkMeter;
use crate::net::activity::Activity;
use crate::net::settings::{KEEP_ALIVE_AFTER, KEEP_ALIVE_WAIT, WINDOW_BYTES};

/// The limit of [`Monitored::ahead`]. Flow control stops a correct server before it.
const AHEAD_BYTES_MAX: usize = 2 * WINDOW_BYTES as usize;

/// An outgoing HTTP/2 connection that fails with `TimedOut` when its server goes silent.
pub(super) struct Monitored<S> {
    stream: S,
    activity: Activity,
    incoming: (FrameScanner, BulkMeter),
    outgoing: (FrameScanner, BulkMeter),
    /// Bytes that were read during a blocked write, when h2 itself may not read.
    ahead: BytesMut,
    last_read: Instant,
    awaits_pong: bool,
    is_blocked: bool,
    /// When to check for silence. It counts only while a reply is awaited.
    timer: Pin<Box<Sleep>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Monitored<S> {
    /// Wraps a connection on which nothing has been written.
    pub(super) fn new(stream: S, activity: Activity) -> Self {
        Self {
            stream,
            activity,
            incoming: (FrameScanner::default(), BulkMeter::new()),
            outgoing: (FrameScanner::of_client(), BulkMeter::new()),
            ahead: BytesMut::new(),
            last_read: Instant::now(),
            awaits_pong: false,
            is_blocked: false,
            timer: Box::pin(tokio::time::sleep(KEEP_ALIVE_WAIT)),
        }
    }

    const fn awaits_reply(&self) -> bool {
        self.awaits_pong || self.is_blocked
    }

    /// Starts the reply timeout, unless a reply is already awaited.
    fn start_timer(&mut self, context: &mut Context<'_>) {
        if !self.awaits_reply() {
            self.timer.as_mut().reset(Instant::now() + KEEP_ALIVE_WAIT);
            let _registers_the_waker = self.timer.as_mut().poll(context);
        }
    }

    /// Reads from the stream, and fails if the server has been silent for too long.
    fn poll_stream(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if Pin::new(&mut self.stream).poll_read(context, buffer)?.is_pending() {
            return self.poll_silence(context).map(Err);
        }
        let bytes = &buffer.filled()[before..];
        self.last_read = Instant::now();
        let (frames, meter) = &mut self.incoming;
        let seen = frames.scan(bytes);
        self.awaits_pong &= !seen.pong;
        if meter.count(self.last_read, bytes.len()) || seen.receipt {
            self.activity.record();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        while self.awaits_reply() {
            ready!(self.timer.as_mut().poll(context));
            let limit = KEEP_ALIVE_AFTER + KEEP_ALIVE_WAIT;
            if self.last_read.elapsed() >= limit {
                let text = format!("no response for {} seconds", limit.as_secs());
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            self.timer.as_mut().reset(self.last_read + limit);
        }
        Poll::Pending
    }

    /// Passes on the result of a write or flush. While that is blocked, reads from the server.
    fn after_write<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.is_blocked = false;
            return result;
        }
        self.start_timer(context);
        self.is_blocked = true;
        let mut chunk = [0; 4 << 10];
        while self.ahead.len() < AHEAD_BYTES_MAX {
            let mut buffer = ReadBuf::new(&mut chunk);
            ready!(self.poll_stream(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                // The server has closed its side. The bytes before that may say why.
                return self.poll_silence(context).map(Err);
            }
            self.ahead.extend_from_slice(buffer.filled());
            context.waker().wake_by_ref();
        }
        self.poll_silence(context).map(Err)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Monitored<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return self.poll_stream(context, buffer);
        }
        let length = self.ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.ahead[..length]);
        self.ahead.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Monitored<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let was_blocked = self.is_blocked;
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        let length = ready!(self.after_write(context, result))?;
        if self.outgoing.0.scan_vectored(slices, length).ping {
            self.start_timer(context);
            self.awaits_pong = true;
        }
        if self.outgoing.1.count(Instant::now(), length) {
            self.activity.record_write(was_blocked);
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(context);
        self.after_write(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(context);
        self.after_write(context, result)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::{sleep, timeout};

    use super::super::frames::RECEIPT_FRAME;
    use super::super::frames::samples::{client_start, data, ping, pong, settings};
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);
    /// How long the server of a test sends receipts before it freezes.
    const ALIVE: Duration = Duration::from_secs(1);
    const RECEIPTS: u32 = 4;

    async fn pair() -> io::Result<(Monitored<DuplexStream>, DuplexStream)> {
        let (client, mut server) = duplex(1 << 10);
        let mut client = Monitored::new(client, Activity::default());
        client.write_all(&client_start()).await?;
        server.write_all(&settings()).await?;
        Ok((client, server))
    }

    async fn send_receipts(server: &mut DuplexStream) -> io::Result<()> {
        for _ in 0..RECEIPTS {
            sleep(ALIVE / RECEIPTS).await;
            server.write_all(RECEIPT_FRAME).await?;
        }
        Ok(())
    }

    fn assert_timed_out<T>(result: io::Result<T>, start: Instant, after: Duration) {
        assert_eq!(result.err().map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
        assert!(start.elapsed() >= after, "it failed after {:?}", start.elapsed());
    }

    #[tokio::test]
    async fn unanswered_ping_fails_the_connection_2_seconds_after_the_last_byte() -> io::Result<()>
    {
        let ((mut client, mut server), start) = (pair().await?, Instant::now());
        client.write_all(&ping()).await?;
        let mut received = Vec::new();
        let (read, sent) =
            tokio::join!(client.read_to_end(&mut received), send_receipts(&mut server));
        assert_timed_out(read, start, ALIVE + LIMIT);
        sent
    }

    #[tokio::test]
    async fn blocked_write_notices_receipts_and_silence_and_loses_no_bytes() -> io::Result<()> {
        let ((mut client, mut server), start) = (pair().await?, Instant::now());
        let upload = data(1 << 20);
        let (written, sent) = tokio::join!(client.write_all(&upload), send_receipts(&mut server));
        assert_timed_out(written, start, ALIVE + LIMIT);
        assert!(client.activity.is_within(start.elapsed()));
        let expected = [settings(), RECEIPT_FRAME.repeat(RECEIPTS as usize)].concat();
        let mut received = vec![0; expected.len()];
        client.read_exact(&mut received).await?;
        assert_eq!(received, expected);
        sent
    }

    #[tokio::test]
    async fn writes_that_a_proxy_absorbs_are_no_sign_of_a_slow_link() -> io::Result<()> {
        for (activity, counts) in
            [(Activity::default(), true), (Activity::ignoring_unblocked_writes(), false)]
        {
            let (client, _proxy) = duplex(1 << 20);
            let mut client = Monitored::new(client, activity.clone());
            client.write_all(&[&client_start()[..], &data(8 << 10)].concat()).await?;
            assert_eq!(activity.is_within(Duration::MAX), counts);
        }
        Ok(())
    }

    #[tokio::test]
    async fn server_that_owes_no_reply_may_stay_silent() -> io::Result<()> {
        let (mut client, mut server) = pair().await?;
        client.write_all(&ping()).await?;
        server.write_all(&pong()).await?;
        assert!(timeout(ALIVE + LIMIT, client.read_to_end(&mut Vec::new())).await.is_err());
        Ok(())
    }
}
