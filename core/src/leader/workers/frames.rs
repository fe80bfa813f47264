//! Batches a turn's attempts and acknowledgements for one worker into few frames.

use alloc::vec::Vec;

use crate::frame::{Assignment, LeaderFrame};
use crate::id::Token;

/// The most attempts in one frame: enough to amortize the cost of a frame.
const OPENS_PER_FRAME_MAX: usize = 256;
/// The most payload bytes in one frame of attempts, well below `limits::MESSAGE_BYTES_MAX`.
const OPEN_BYTES_PER_FRAME_MAX: usize = 2 << 20;

pub(super) fn open_frames(opens: Vec<Assignment>) -> Vec<LeaderFrame> {
    let mut frames = Vec::new();
    let mut frame = Vec::new();
    let mut bytes = 0;
    for assignment in opens {
        let size = assignment.size_bytes();
        let full = frame.len() >= OPENS_PER_FRAME_MAX || bytes + size > OPEN_BYTES_PER_FRAME_MAX;
        if full && !frame.is_empty() {
            frames.push(LeaderFrame::Open(core::mem::take(&mut frame)));
            bytes = 0;
        }
        bytes += size;
        frame.push(assignment);
    }
    if !frame.is_empty() {
        frames.push(LeaderFrame::Open(frame));
    }
    frames
}

/// Merges consecutive fencing tokens into inclusive ranges.
pub(super) fn ranges(mut tokens: Vec<Token>) -> Vec<(Token, Token)> {
    tokens.sort_unstable();
    let mut ranges: Vec<(Token, Token)> = Vec::new();
    for token in tokens {
        match ranges.last_mut() {
            Some((_, last)) if token.0 <= last.0.saturating_add(1) => *last = token,
            _ => ranges.push((token, token)),
        }
    }
    ranges
}
