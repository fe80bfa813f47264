//! The ring buffer for one attempt's live output, which serves its reader and the stored tail.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::attached::write_cost;
use super::config::{LIVE_BYTES_MAX, OUTPUT_CHUNK_BYTES};
use crate::limits::OUTPUT_TAIL_BYTES_MAX;
use crate::tail;

/// The most recent output of an attempt, and its reader's position.
#[derive(Debug, Default)]
pub(super) struct LiveOutput {
    buffer: VecDeque<u8>,
    /// The total bytes written by the attempt.
    written: u64,
    /// The total cost of all writes, for flow control.
    total_cost: u64,
    /// The offset of the next byte to send, if there is a reader.
    reader: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct LiveChunk {
    pub(super) offset: u64,
    pub(super) data: Bytes,
}

impl LiveOutput {
    pub(super) fn write(&mut self, data: &[u8]) {
        self.written += data.len() as u64;
        self.total_cost += write_cost(data.len());
        // A followed attempt gets a larger ring, so that the reader misses nothing in a burst.
        let max = if self.reader.is_some() { LIVE_BYTES_MAX } else { OUTPUT_TAIL_BYTES_MAX };
        let data = &data[data.len().saturating_sub(max)..];
        let surplus = (self.buffer.len() + data.len()).saturating_sub(max);
        self.buffer.drain(..surplus);
        self.buffer.extend(data);
    }

    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    pub(super) const fn total_cost(&self) -> u64 {
        self.total_cost
    }

    pub(super) const fn follow(&mut self, offset: u64) {
        self.reader = Some(offset);
    }

    pub(super) const fn unfollow(&mut self) {
        self.reader = None;
    }

    pub(super) const fn is_followed(&self) -> bool {
        self.reader.is_some()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.reader.is_some_and(|at| at < self.written)
    }

    /// The next unsent chunk. Its `offset` skips any output that was overwritten.
    pub(super) fn next_chunk(&mut self) -> Option<LiveChunk> {
        let reader = self.reader.filter(|&at| at < self.written)?;
        let begin = self.written - self.buffer.len() as u64;
        let offset = reader.max(begin);
        let skip = usize::try_from(offset - begin).unwrap_or(usize::MAX);
        let data: Bytes = self.buffer.iter().skip(skip).take(OUTPUT_CHUNK_BYTES).copied().collect();
        self.reader = Some(offset + data.len() as u64);
        Some(LiveChunk { offset, data })
    }

    pub(super) fn tail(&self) -> Bytes {
        let skip = self.buffer.len().saturating_sub(OUTPUT_TAIL_BYTES_MAX);
        tail::truncate(self.written, self.buffer.range(skip..).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn tail_holds_the_newest_output() {
        let mut live = LiveOutput::default();
        live.write(&vec![b'a'; OUTPUT_TAIL_BYTES_MAX]);
        live.write(b"end");
        let tail = live.tail();
        assert_eq!(tail.len(), OUTPUT_TAIL_BYTES_MAX);
        assert!(tail.ends_with(b"aaaend"));
        let (begin, data) = tail::read(&tail);
        assert_eq!(begin + data.len() as u64, live.written());
        assert_eq!(live.written(), OUTPUT_TAIL_BYTES_MAX as u64 + 3);
    }

    #[test]
    fn one_write_larger_than_the_ring_keeps_its_end() {
        let mut live = LiveOutput::default();
        let mut data = vec![b'a'; 3 * OUTPUT_TAIL_BYTES_MAX];
        data.extend_from_slice(b"end");
        live.write(&data);
        assert_eq!(live.tail().len(), OUTPUT_TAIL_BYTES_MAX);
        assert!(live.tail().ends_with(b"end"));
    }

    #[test]
    fn a_reader_resumes_at_its_offset() {
        let mut live = LiveOutput::default();
        live.write(b"hello world");
        live.follow(6);
        assert_eq!(
            live.next_chunk(),
            Some(LiveChunk { offset: 6, data: Bytes::from_static(b"world") })
        );
        assert_eq!(live.next_chunk(), None);
        live.write(b"!");
        assert_eq!(
            live.next_chunk(),
            Some(LiveChunk { offset: 11, data: Bytes::from_static(b"!") })
        );
    }

    #[test]
    fn reader_skips_overwritten_output() {
        let mut live = LiveOutput::default();
        live.write(&vec![b'a'; OUTPUT_TAIL_BYTES_MAX + 10]);
        live.follow(0);
        let chunk = live.next_chunk().expect("there is output");
        assert_eq!(chunk.offset, 10);
        assert_eq!(chunk.data.len(), OUTPUT_CHUNK_BYTES);
    }

    #[test]
    fn followed_burst_larger_than_the_tail_is_delivered_completely() {
        let mut live = LiveOutput::default();
        live.follow(0);
        live.write(&vec![b'a'; 3 * OUTPUT_TAIL_BYTES_MAX]);
        let mut got = 0;
        while let Some(chunk) = live.next_chunk() {
            assert_eq!(chunk.offset, got);
            got += chunk.data.len() as u64;
        }
        assert_eq!(got, live.written());
    }

    #[test]
    fn a_reader_ahead_of_the_writer_waits() {
        let mut live = LiveOutput::default();
        live.write(b"abc");
        live.follow(5);
        assert!(!live.has_unsent());
        live.write(b"defg");
        assert_eq!(
            live.next_chunk(),
            Some(LiveChunk { offset: 5, data: Bytes::from_static(b"fg") })
        );
    }
}
