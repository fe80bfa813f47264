//! The server's half of liveness on slow links: while bulk data arrives, it sends receipts.
//!
//! A client's PING waits behind the data that the client has already sent, so it cannot be answered
//! in time. TCP acknowledgements prove nothing, because a proxy or the kernel of a frozen process
//! sends them too. A receipt comes from the process that reads the data.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tonic::transport::server::Connected;

use super::frames::{FrameScanner, RECEIPT_FRAME};
use super::meter::BulkMeter;

/// An accepted connection that inserts receipts between the HTTP/2 frames written to it.
#[derive(Debug)]
pub struct Receipts<S> {
    stream: S,
    written: FrameScanner,
    received: BulkMeter,
    /// The rest of a receipt, which must precede any other write.
    unsent: &'static [u8],
}

impl<S: AsyncWrite + Unpin> Receipts<S> {
    /// Wraps a connection on which nothing has been written.
    pub fn new(stream: S) -> Self {
        Self { stream, written: FrameScanner::default(), received: BulkMeter::new(), unsent: &[] }
    }

    fn poll_unsent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.unsent = &self.unsent[length..],
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Receipts<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        // In the middle of a frame, the client is about to receive other bytes anyway.
        if self.received.count(Instant::now(), buffer.filled().len() - before)
            && self.written.is_between_frames()
            && self.unsent.is_empty()
        {
            self.unsent = RECEIPT_FRAME;
            // The next write or flush continues this one, or meets the same error.
            let _ = self.poll_flush(context);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Receipts<S> {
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
        ready!(self.poll_unsent(context))?;
        let length = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        self.written.scan_vectored(slices, length);
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: Connected> Connected for Receipts<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::super::frames::samples::{data, settings};
    use super::*;

    /// What the client gets when the server writes `before`, reads `bytes` and writes `after`.
    async fn exchange(before: &[u8], bytes: usize, after: &[u8]) -> io::Result<Vec<u8>> {
        let (mut client, server) = duplex(1 << 20);
        let mut server = Receipts::new(server);
        server.write_all(before).await?;
        client.write_all(&vec![0; bytes]).await?;
        server.read_exact(&mut vec![0; bytes]).await?;
        server.write_all(after).await?;
        drop(server);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await?;
        Ok(received)
    }

    #[tokio::test]
    async fn bulk_data_gets_a_receipt_but_only_between_frames() -> io::Result<()> {
        let (settings, data) = (settings(), data(20));
        let plain = [&settings[..], &data].concat();
        let with_receipt = [&settings, RECEIPT_FRAME, &data].concat();
        assert_eq!(exchange(&settings, 50_000, &data).await?, with_receipt);
        assert_eq!(exchange(&settings, 50, &data).await?, plain);
        assert_eq!(exchange(&plain[..25], 50_000, &plain[25..]).await?, plain);
        Ok(())
    }
}
