//! Copies stdout and stderr of a process to the attempt's log, with masking and flow control.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dtask_core::frame::Pipe;
use dtask_core::worker::write_cost;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;

use super::secrets::SecretMask;
use crate::runner::AttemptLog;

const READ_BYTES: usize = 16 << 10;
/// The read size while a client is attached, which is the capacity of a pipe.
const READ_ATTACHED_BYTES: usize = 64 << 10;
/// How long to wait for a pipe that a daemon keeps open after the session has exited.
const PIPE_GRACE: Duration = Duration::from_secs(2);
/// How much is read from a pipe after the session has exited: the most that a pipe can buffer.
const PIPE_BYTES_MAX: usize = 1 << 20;

pub(super) struct OutputPump<'a> {
    log: &'a AttemptLog,
    mask: &'a SecretMask,
    /// The limit for `written`, which rises as an attached client reads.
    allowed: watch::Receiver<u64>,
    /// The number of pipes that wait for `allowed` to rise.
    pub(super) blocked: watch::Sender<u8>,
    /// The total size of the output that has been logged.
    written: AtomicU64,
    /// Becomes true when the session has exited.
    over: watch::Receiver<bool>,
    read_bytes: usize,
}

/// How the data that was passed on differs from the data that was written to a pipe.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PipeEnd {
    pub(super) is_masked: bool,
    /// The pipe was abandoned, because a process outside the session holds it open.
    pub(super) is_cut_off: bool,
}

impl<'a> OutputPump<'a> {
    pub(super) fn new(
        log: &'a AttemptLog,
        mask: &'a SecretMask,
        allowed: watch::Receiver<u64>,
        over: watch::Receiver<bool>,
        is_attached: bool,
    ) -> Self {
        let read_bytes = if is_attached { READ_ATTACHED_BYTES } else { READ_BYTES };
        let (blocked, written) = (watch::Sender::new(0), AtomicU64::new(0));
        Self { log, mask, allowed, blocked, written, over, read_bytes }
    }

    /// Reads a pipe to its end, passes the masked data to `keep`, and logs it if `shown` is set.
    pub(super) async fn read(
        &self,
        pipe: Option<impl AsyncRead + Unpin>,
        shown: Option<Pipe>,
        mut keep: impl FnMut(&[u8]),
    ) -> PipeEnd {
        let mut end = PipeEnd::default();
        let Some(mut pipe) = pipe else { return end };
        let mut over = self.over.clone();
        let (mut left, mut grace) = (PIPE_BYTES_MAX, PIPE_GRACE);
        let (mut buffer, mut held) = (BytesMut::new(), Bytes::new());
        loop {
            // The rest of an allocation is used first, so that small writes share one.
            if buffer.capacity() < self.read_bytes / 4 {
                buffer.reserve(self.read_bytes);
            }
            let is_over = *over.borrow();
            let read = if is_over {
                let began = tokio::time::Instant::now();
                let read = tokio::time::timeout(grace, pipe.read_buf(&mut buffer)).await;
                grace = grace.saturating_sub(began.elapsed());
                read
            } else {
                tokio::select! {
                    biased;
                    read = pipe.read_buf(&mut buffer) => Ok(read),
                    _ = over.changed() => continue,
                }
            };
            end.is_cut_off = !matches!(read, Ok(Ok(_)));
            let count = if let Ok(Ok(count)) = read { count } else { 0 };
            let masked = self.mask.replace(&held, buffer.split().freeze(), count > 0);
            held = masked.held;
            end.is_masked |= masked.is_changed;
            keep(&masked.data);
            self.write(shown, masked.data).await;
            if count == 0 {
                return end;
            }
            if is_over {
                let Some(rest) = left.checked_sub(count) else {
                    return PipeEnd { is_cut_off: true, ..end };
                };
                left = rest;
            }
        }
    }

    /// Logs output once flow control allows it.
    async fn write(&self, pipe: Option<Pipe>, data: Bytes) {
        let Some(pipe) = pipe.filter(|_| !data.is_empty()) else { return };
        let written = self.written.load(Ordering::Relaxed);
        if *self.allowed.borrow() <= written {
            self.blocked.send_modify(|pipes| *pipes += 1);
            // An error means that the attempt has finished.
            let _ = self.allowed.clone().wait_for(|allowed| *allowed > written).await;
            self.blocked.send_modify(|pipes| *pipes -= 1);
        }
        self.written.fetch_add(write_cost(data.len()), Ordering::Relaxed);
        self.log.write_to(pipe, data).await;
    }
}
