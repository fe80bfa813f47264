//! Fuzzes the scanners of HTTP/2 frames, peer announcements and gRPC length prefixes. However the
//! stream is split, each must agree with a simple parser that sees all of it at once.

use std::io::IoSlice;

use dtask_client::net::{ANNOUNCEMENT_BYTES_MAX, FrameScanner, FramesSeen, is_peer_announcement};
use dtask_server::edge::connections::messages::{MessageLengths, PrefixParser};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_BYTES: usize = 9;
const PREFIX_BYTES: usize = 5;

/// The first 3 bytes give the sizes of the reads, which repeat. The rest is the stream.
pub(crate) fn run(data: &[u8]) {
    let Some((sizes, stream)) = data.split_first_chunk::<3>() else { return };
    let mut reads = Vec::new();
    // The first size is never 0, so that the stream advances.
    let sizes = [usize::from(sizes[0]) + 1, sizes[1].into(), sizes[2].into()];
    let (mut start, mut sizes) = (0, sizes.into_iter().cycle());
    while let Some(size) = sizes.next().filter(|_| start < stream.len()) {
        let end = stream.len().min(start + size);
        reads.push((start, end));
        start = end;
    }
    check_frames(FrameScanner::default(), 0, stream, &reads);
    check_frames(FrameScanner::of_client(), PREFACE.len(), stream, &reads);
    check_announcement(stream);
    check_prefixes(stream, &reads);
}

/// A frame or a gRPC message whose header has arrived.
struct Unit<'a> {
    header: &'a [u8],
    /// The offsets of its payload. The end may be beyond the stream.
    start: usize,
    end: usize,
}

/// Splits a stream from `at`, given the size of a header and the part of it that is the length.
fn split(stream: &[u8], mut at: usize, size: usize, length: fn(&[u8]) -> &[u8]) -> Vec<Unit<'_>> {
    let mut units = Vec::new();
    while let Some(header) = stream.get(at..at + size) {
        let start = at + size;
        at = start + length(header).iter().fold(0, |sum, byte| sum * 256 + usize::from(*byte));
        units.push(Unit { header, start, end: at });
    }
    units
}

fn frames(stream: &[u8], from: usize) -> Vec<Unit<'_>> {
    split(stream, from, HEADER_BYTES, |header| &header[..3])
}

/// The type and flag numbers are those of RFC 9113, section 6.
fn check_frames(mut scanner: FrameScanner, from: usize, stream: &[u8], reads: &[(usize, usize)]) {
    let frames = frames(stream, from);
    let is_http2 = frames.first().is_some_and(|frame| frame.header[3] == 4);
    for &(start, end) in reads {
        // A vectored write offers the whole rest of the stream, of which a part is taken.
        let (first, second) = stream[start..].split_at((end - start) / 2);
        let seen = match start % 2 {
            0 => scanner.scan(&stream[start..end]),
            _ => scanner.scan_vectored(&[first, &[], second].map(IoSlice::new), end - start),
        };
        let [before, after] = [start, end].map(|at| frames.partition_point(|it| it.start <= at));
        let began = |is: fn(u8, u8) -> bool| {
            frames[before..after].iter().any(|frame| is(frame.header[3], frame.header[4]))
        };
        let expected = FramesSeen {
            ping: began(|kind, flags| kind == 6 && flags & 1 == 0),
            pong: began(|kind, flags| kind == 6 && flags & 1 != 0),
            receipt: began(|kind, _| kind == 0xf4),
        };
        assert_eq!(seen, expected, "bytes {start} to {end}");
        let is_boundary =
            frames[..after].last().is_some_and(|Unit { header, end: last, .. }| {
                *last == end && (![1, 5, 9].contains(&header[3]) || header[4] & 4 != 0)
            });
        assert_eq!(scanner.is_between_frames(), is_http2 && is_boundary, "after {end} bytes");
    }
}

/// The decision is made within the limit, and more bytes never change it.
fn check_announcement(stream: &[u8]) {
    let decision = is_peer_announcement(stream);
    for end in 0..=stream.len().min(ANNOUNCEMENT_BYTES_MAX) {
        let early = is_peer_announcement(&stream[..end]);
        assert!(early.map_or(end < ANNOUNCEMENT_BYTES_MAX, |_| early == decision), "{end} bytes");
    }
    let announces = frames(stream, PREFACE.len()).first().is_some_and(|frame| {
        let settings = stream.get(frame.start..frame.end).unwrap_or_default();
        stream.starts_with(PREFACE)
            && frame.header[3] == 4
            && frame.end <= ANNOUNCEMENT_BYTES_MAX
            && settings.chunks(6).any(|setting| setting == b"\0\x06\0\0DT")
    });
    assert_eq!(decision == Some(true), announces);
}

fn check_prefixes(stream: &[u8], reads: &[(usize, usize)]) {
    let messages = split(stream, 0, PREFIX_BYTES, |prefix| &prefix[1..]);
    let length = |message: &Unit<'_>| message.end - message.start;
    let mut parser = PrefixParser::default();
    for &(start, end) in reads {
        let announced = [start, end].map(|at| messages.partition_point(|it| it.start <= at));
        let completed = [start, end].map(|at| messages.partition_point(|it| it.end <= at));
        let expected = MessageLengths {
            longest: messages[announced[0]..announced[1]].iter().map(length).max().unwrap_or(0),
            completed: messages[completed[0]..completed[1]].iter().map(length).sum(),
        };
        assert_eq!(parser.read(&stream[start..end]), expected, "bytes {start} to {end}");
        let current = messages[..announced[1]].last();
        assert_eq!(parser.remaining(), current.map_or(0, |it| it.end.saturating_sub(end)));
    }
}
