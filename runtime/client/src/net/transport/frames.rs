//! Finds the frame boundaries in one direction of an HTTP/2 connection (RFC 9113, section 4.1).

use std::io::IoSlice;

const HEADER_BYTES: usize = 9;
/// The length of the text that a client sends before its first frame.
const CLIENT_PREFACE_BYTES: usize = 24;

const HEADERS: u8 = 0x1;
const SETTINGS: u8 = 0x4;
const PUSH_PROMISE: u8 = 0x5;
const PING: u8 = 0x6;
const CONTINUATION: u8 = 0x9;
/// An unassigned frame type. Every HTTP/2 implementation must ignore it (RFC 9113, section 5.5).
const RECEIPT: u8 = 0xf4;

const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;

/// An empty frame on stream 0 by which a server reports that it is receiving bulk data.
pub(super) const RECEIPT_FRAME: &[u8] = &[0, 0, 0, RECEIPT, 0, 0, 0, 0, 0];

/// The frames of interest that began in some bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FramesSeen {
    pub ping: bool,
    pub pong: bool,
    pub receipt: bool,
}

/// The position in a stream of frames. The default is the start of a server's stream.
#[derive(Debug, Default)]
pub struct FrameScanner {
    header: [u8; HEADER_BYTES],
    /// How much of `header` has been seen.
    filled: usize,
    /// Bytes before the next header.
    remaining: usize,
    /// Whether the first frame was SETTINGS. The port also answers HTTP/1.
    is_http2: Option<bool>,
    /// A header block is open, which no other frame may interrupt.
    in_header_block: bool,
}

impl FrameScanner {
    /// The start of a client's stream.
    pub fn of_client() -> Self {
        Self { remaining: CLIENT_PREFACE_BYTES, ..Self::default() }
    }

    /// Whether another frame may be inserted at this position.
    pub fn is_between_frames(&self) -> bool {
        self.is_http2 == Some(true)
            && self.filled == 0
            && self.remaining == 0
            && !self.in_header_block
    }

    /// Advances over the next bytes of the stream, and reports the frames that they contain.
    pub fn scan(&mut self, bytes: &[u8]) -> FramesSeen {
        self.scan_vectored(&[IoSlice::new(bytes)], bytes.len())
    }

    /// Advances over the first `length` bytes of `slices`.
    pub fn scan_vectored(&mut self, slices: &[IoSlice<'_>], mut length: usize) -> FramesSeen {
        let mut seen = FramesSeen::default();
        for slice in slices {
            let mut bytes = &slice[..slice.len().min(length)];
            length -= bytes.len();
            loop {
                let skipped = self.remaining.min(bytes.len());
                self.remaining -= skipped;
                let Some((&byte, rest)) = bytes[skipped..].split_first() else { break };
                (self.header[self.filled], bytes) = (byte, rest);
                self.filled = (self.filled + 1) % HEADER_BYTES;
                if self.filled == 0 {
                    self.begin_frame(&mut seen);
                }
            }
        }
        seen
    }

    fn begin_frame(&mut self, seen: &mut FramesSeen) {
        let [high, middle, low, kind, flags, ..] = self.header;
        self.remaining = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.is_http2.get_or_insert(kind == SETTINGS);
        self.in_header_block =
            matches!(kind, HEADERS | PUSH_PROMISE | CONTINUATION) && flags & END_HEADERS == 0;
        seen.ping |= kind == PING && flags & ACK == 0;
        seen.pong |= kind == PING && flags & ACK != 0;
        seen.receipt |= kind == RECEIPT;
    }
}

/// Encoded frames for the tests of this module's users.
#[cfg(test)]
pub(super) mod samples {
    use super::*;

    pub(in crate::net) fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 0], payload].concat()
    }

    pub(in crate::net) fn settings() -> Vec<u8> {
        frame(SETTINGS, 0, &[])
    }

    pub(in crate::net) fn data(bytes: usize) -> Vec<u8> {
        frame(0, 0, &vec![0; bytes])
    }

    pub(in crate::net) fn client_start() -> Vec<u8> {
        [&[b'P'; CLIENT_PREFACE_BYTES][..], &settings()].concat()
    }

    pub(in crate::net) fn ping() -> Vec<u8> {
        frame(PING, 0, &[0; 8])
    }

    pub(in crate::net) fn pong() -> Vec<u8> {
        frame(PING, ACK, &[0; 8])
    }
}

#[cfg(test)]
mod tests {
    use super::samples::{frame, pong, settings};
    use super::*;

    #[test]
    fn frames_are_found_wherever_the_bytes_are_split() {
        // The payload looks like a receipt and must not be taken for one.
        let bytes = [settings(), frame(0, 0, RECEIPT_FRAME), pong()].concat();
        for size in 1..=bytes.len() {
            let mut frames = FrameScanner::default();
            let seen: Vec<FramesSeen> =
                bytes.chunks(size).map(|chunk| frames.scan(chunk)).collect();
            assert_eq!(seen.iter().filter(|it| it.pong).count(), 1, "chunks of {size}");
            assert!(seen.iter().all(|it| !it.receipt && !it.ping), "chunks of {size}");
            assert!(frames.is_between_frames() && frames.scan(RECEIPT_FRAME).receipt);
        }
    }

    #[test]
    fn only_the_written_part_of_a_vectored_write_counts() {
        let (mut frames, settings, pong) = (FrameScanner::default(), settings(), pong());
        let slices = [IoSlice::new(&settings), IoSlice::new(&pong)];
        assert!(!frames.scan_vectored(&slices, settings.len() + 3).pong);
        assert!(!frames.is_between_frames());
        assert!(frames.scan(&pong[3..]).pong && frames.is_between_frames());
    }

    #[test]
    fn nothing_is_inserted_before_settings_in_a_header_block_or_into_http1() {
        let mut frames = FrameScanner::default();
        assert!(!frames.is_between_frames());
        frames.scan(&[settings(), frame(HEADERS, 0, b"ab")].concat());
        assert!(!frames.is_between_frames());
        frames.scan(&frame(CONTINUATION, END_HEADERS, b"c"));
        assert!(frames.is_between_frames());

        let mut frames = FrameScanner::default();
        frames.scan(b"HTTP/1.1 ");
        frames.scan(&vec![b' '; frames.remaining]);
        assert!(!frames.is_between_frames());
    }
}
