//! The output buffer for an attached reader, which receives every byte once and in order, with
//! stdout and stderr kept apart (P7.9).
//!
//! Output stays buffered until the reader acknowledges it, so it can be resent after a session,
//! leader or connection fails. A full buffer blocks the handler. `attempts` decides how long to
//! wait for an absent reader.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::config::{
    ATTACHED_CHUNK_BYTES, ATTACHED_FRAMES_MAX, ATTACHED_HELD_MAX, ATTACHED_SENT_BYTES,
    ATTACHED_SENT_FRAMES, WRITE_OVERHEAD,
};
use crate::frame::Pipe;
use crate::time::Instant;

/// The output of one attempt that its attached reader has not acknowledged yet.
#[derive(Debug)]
pub(super) struct AttachedOutput {
    /// One chunk per write, oldest first.
    chunks: VecDeque<PipeChunk>,
    /// The cost of the buffered chunks (see [`write_cost`]).
    buffered_cost: u64,
    /// The cost of all writes so far.
    total_cost: u64,
    /// The offset of the next write.
    written: u64,
    /// The reader has acknowledged all output before this offset.
    acked: u64,
    reader: Option<AttachedReader>,
    /// Since when there has been a session with the leader but no reader.
    pub(super) no_reader_since: Option<Instant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PipeChunk {
    pub(super) offset: u64,
    pub(super) pipe: Pipe,
    pub(super) data: Bytes,
}

#[derive(Debug)]
struct AttachedReader {
    /// The offset of the next chunk to send.
    next: u64,
    /// The end offsets of the chunks in flight.
    sent: VecDeque<u64>,
}

/// One attempt's limit on unacknowledged output in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendWindow {
    bytes: u64,
    frames: usize,
}

impl SendWindow {
    /// Divides the worker's limit evenly among `attempts` attached attempts.
    pub(super) fn of(attempts: usize) -> Self {
        let attempts = attempts.max(1);
        Self {
            bytes: ATTACHED_SENT_BYTES / attempts as u64,
            frames: (ATTACHED_SENT_FRAMES / attempts).clamp(1, ATTACHED_FRAMES_MAX),
        }
    }
}

/// The cost of a write, which counts against [`ATTACHED_HELD_MAX`].
pub const fn write_cost(len: usize) -> u64 {
    len as u64 + WRITE_OVERHEAD
}

impl AttachedOutput {
    /// Starts buffering after `written` bytes of the given cost, which are lost to the reader.
    pub(super) const fn new(written: u64, cost: u64, no_reader_since: Option<Instant>) -> Self {
        Self {
            chunks: VecDeque::new(),
            buffered_cost: 0,
            total_cost: cost,
            written,
            acked: written,
            reader: None,
            no_reader_since,
        }
    }

    pub(super) fn write(&mut self, pipe: Pipe, data: Bytes) {
        let offset = self.written;
        self.written += data.len() as u64;
        self.buffered_cost += write_cost(data.len());
        self.total_cost += write_cost(data.len());
        self.chunks.push_back(PipeChunk { offset, pipe, data });
        // If a handler ignores backpressure, drop its oldest output. The reader sees the gap.
        while self.buffered_cost > 2 * ATTACHED_HELD_MAX && self.chunks.len() > 1 {
            self.drop_first();
        }
    }

    /// The cumulative cost up to which the handler may write.
    pub(super) const fn allowed(&self) -> u64 {
        self.total_cost - self.buffered_cost + ATTACHED_HELD_MAX
    }

    /// The offset from which all output can be resent.
    pub(super) fn retained_from(&self) -> u64 {
        self.chunks.front().map_or(self.written, |chunk| chunk.offset)
    }

    pub(super) const fn has_unacked(&self) -> bool {
        self.acked < self.written
    }

    pub(super) const fn has_reader(&self) -> bool {
        self.reader.is_some()
    }

    pub(super) fn follow(&mut self, offset: u64) {
        self.reader = Some(AttachedReader { next: offset, sent: VecDeque::new() });
        self.no_reader_since = None;
    }

    /// Stops sending, because the reader or the session is gone.
    pub(super) fn unfollow(&mut self, no_reader_since: Option<Instant>) {
        self.reader = None;
        self.no_reader_since = no_reader_since;
    }

    /// Drops the output before `offset`, which the reader has acknowledged.
    pub(super) fn acknowledge(&mut self, offset: u64) {
        self.acked = self.acked.max(offset.min(self.written));
        while self.chunks.front().is_some_and(|chunk| chunk.end() <= offset) {
            self.drop_first();
        }
        if let Some(reader) = &mut self.reader {
            while reader.sent.front().is_some_and(|end| *end <= offset) {
                reader.sent.pop_front();
            }
        }
    }

    /// Sends unsent output, as far as the window allows. Like Nagle's algorithm, it holds back a
    /// small remainder while data is in flight, so a chatty handler costs one frame per round trip
    /// instead of one per line.
    pub(super) fn send(&mut self, window: SendWindow, mut send: impl FnMut(PipeChunk)) {
        let Some(reader) = &mut self.reader else { return };
        let little = self.written.saturating_sub(reader.next) < ATTACHED_CHUNK_BYTES as u64 / 4;
        if little && !reader.sent.is_empty() {
            return;
        }
        while reader.next < self.written {
            let in_flight = reader.next.saturating_sub(self.acked);
            let spent = in_flight >= window.bytes || reader.sent.len() >= window.frames;
            if spent && !reader.sent.is_empty() {
                return;
            }
            let first = self.chunks.partition_point(|chunk| chunk.end() <= reader.next);
            let Some(chunk) = join(self.chunks.range(first..), reader.next) else { return };
            reader.next = chunk.end();
            reader.sent.push_back(chunk.end());
            send(chunk);
        }
    }

    fn drop_first(&mut self) {
        if let Some(chunk) = self.chunks.pop_front() {
            self.buffered_cost -= write_cost(chunk.data.len());
        }
    }
}

impl PipeChunk {
    fn end(&self) -> u64 {
        self.offset + self.data.len() as u64
    }
}

/// Joins consecutive writes to the same pipe, from offset `next`, into one frame's worth.
fn join<'a>(mut held: impl Iterator<Item = &'a PipeChunk>, next: u64) -> Option<PipeChunk> {
    let first = held.next()?;
    let offset = first.offset.max(next);
    let skip = usize::try_from(offset - first.offset).unwrap_or(usize::MAX);
    let data = first.data.slice(skip.min(first.data.len())..);
    let data = data.slice(..data.len().min(ATTACHED_CHUNK_BYTES));
    let mut joined = Vec::new();
    if offset + data.len() as u64 == first.end() {
        for chunk in held {
            let len = if joined.is_empty() { data.len() } else { joined.len() };
            if chunk.pipe != first.pipe || len + chunk.data.len() > ATTACHED_CHUNK_BYTES {
                break;
            }
            if joined.is_empty() {
                joined.extend_from_slice(&data);
            }
            joined.extend_from_slice(&chunk.data);
        }
    }
    let data = if joined.is_empty() { data } else { joined.into() };
    Some(PipeChunk { offset, pipe: first.pipe, data })
}
