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
    ATTACHED_FRAMES_MAX, ATTACHED_HELD_MAX, ATTACHED_PIECE_BYTES, ATTACHED_SENT_BYTES,
    ATTACHED_SENT_FRAMES, WRITE_WEIGHT,
};
use crate::frame::Pipe;
use crate::time::Instant;

/// The output of one attempt that its attached reader has not acknowledged yet.
#[derive(Debug)]
pub(super) struct Attached {
    /// One chunk per write, oldest first.
    held: VecDeque<Piece>,
    /// The cost of the buffered chunks (see [`write_cost`]).
    buffered_cost: u64,
    /// The cost of all writes so far.
    weight_written: u64,
    /// The offset of the next write.
    written: u64,
    /// The reader has acknowledged all output before this offset.
    taken: u64,
    reader: Option<Reader>,
    /// Since when there has been a session with the leader but no reader.
    pub(super) alone_since: Option<Instant>,
}

/// A chunk of output from one pipe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) offset: u64,
    pub(super) pipe: Pipe,
    pub(super) data: Bytes,
}

#[derive(Debug)]
struct Reader {
    /// The offset of the next chunk to send.
    next: u64,
    /// The end offsets of the chunks in flight.
    sent: VecDeque<u64>,
}

/// One attempt's limit on unacknowledged output in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    bytes: u64,
    frames: usize,
}

impl Share {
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
pub const fn weight(len: usize) -> u64 {
    len as u64 + WRITE_WEIGHT
}

impl Attached {
    /// Starts buffering after `written` bytes of the given cost, which are lost to the reader.
    pub(super) const fn new(written: u64, weight: u64, alone_since: Option<Instant>) -> Self {
        Self {
            held: VecDeque::new(),
            buffered_cost: 0,
            weight_written: weight,
            written,
            taken: written,
            reader: None,
            alone_since,
        }
    }

    pub(super) fn write(&mut self, pipe: Pipe, data: Bytes) {
        let offset = self.written;
        self.written += data.len() as u64;
        self.buffered_cost += weight(data.len());
        self.weight_written += weight(data.len());
        self.held.push_back(Piece { offset, pipe, data });
        // If a handler ignores backpressure, drop its oldest output. The reader sees the gap.
        while self.buffered_cost > 2 * ATTACHED_HELD_MAX && self.held.len() > 1 {
            self.drop_first();
        }
    }

    /// The cumulative cost up to which the handler may write.
    pub(super) const fn allowed(&self) -> u64 {
        self.weight_written - self.buffered_cost + ATTACHED_HELD_MAX
    }

    /// The offset from which all output can be resent.
    pub(super) fn kept_from(&self) -> u64 {
        self.held.front().map_or(self.written, |piece| piece.offset)
    }

    pub(super) const fn is_owing(&self) -> bool {
        self.taken < self.written
    }

    pub(super) const fn is_read(&self) -> bool {
        self.reader.is_some()
    }

    /// Starts sending to a reader from `offset`.
    pub(super) fn follow(&mut self, offset: u64) {
        self.reader = Some(Reader { next: offset, sent: VecDeque::new() });
        self.alone_since = None;
    }

    /// Stops sending, because the reader or the session is gone.
    pub(super) fn unfollow(&mut self, alone_since: Option<Instant>) {
        self.reader = None;
        self.alone_since = alone_since;
    }

    /// Drops the output before `offset`, which the reader has acknowledged.
    pub(super) fn take(&mut self, offset: u64) {
        self.taken = self.taken.max(offset.min(self.written));
        while self.held.front().is_some_and(|piece| piece.end() <= offset) {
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
    pub(super) fn send(&mut self, share: Share, mut send: impl FnMut(Piece)) {
        let Some(reader) = &mut self.reader else { return };
        let little = self.written.saturating_sub(reader.next) < ATTACHED_PIECE_BYTES as u64 / 4;
        if little && !reader.sent.is_empty() {
            return;
        }
        while reader.next < self.written {
            let under_way = reader.next.saturating_sub(self.taken);
            let spent = under_way >= share.bytes || reader.sent.len() >= share.frames;
            if spent && !reader.sent.is_empty() {
                return;
            }
            let first = self.held.partition_point(|piece| piece.end() <= reader.next);
            let Some(piece) = join(self.held.range(first..), reader.next) else { return };
            reader.next = piece.end();
            reader.sent.push_back(piece.end());
            send(piece);
        }
    }

    fn drop_first(&mut self) {
        if let Some(piece) = self.held.pop_front() {
            self.buffered_cost -= weight(piece.data.len());
        }
    }
}

impl Piece {
    fn end(&self) -> u64 {
        self.offset + self.data.len() as u64
    }
}

/// Joins consecutive writes to the same pipe, from offset `next`, into one frame's worth.
fn join<'a>(mut held: impl Iterator<Item = &'a Piece>, next: u64) -> Option<Piece> {
    let first = held.next()?;
    let offset = first.offset.max(next);
    let skip = usize::try_from(offset - first.offset).unwrap_or(usize::MAX);
    let data = first.data.slice(skip.min(first.data.len())..);
    let data = data.slice(..data.len().min(ATTACHED_PIECE_BYTES));
    let mut joined = Vec::new();
    if offset + data.len() as u64 == first.end() {
        for piece in held {
            let len = if joined.is_empty() { data.len() } else { joined.len() };
            if piece.pipe != first.pipe || len + piece.data.len() > ATTACHED_PIECE_BYTES {
                break;
            }
            if joined.is_empty() {
                joined.extend_from_slice(&data);
            }
            joined.extend_from_slice(&piece.data);
        }
    }
    let data = if joined.is_empty() { data } else { joined.into() };
    Some(Piece { offset, pipe: first.pipe, data })
}
