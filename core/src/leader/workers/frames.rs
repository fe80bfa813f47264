//! Batches a turn's attempts and acknowledgements for one worker into few frames.

use alloc::vec::Vec;

use crate::frame::{Assignment, LeaderFrame};
use crate::id::Token;

/// The most attempts in one frame: enough to amortize the cost of a frame.
const OPENS_PER_FRAME_MAX: usize = 256;
/// The most payload bytes in one frame of attempts, well below `limits::MESSAGE_BYTES_MAX`.
const OPEN_BYTES_PER_FRAME_MAX: usize = 2 << 20;

/// Splits attempts into frames. An assignment is large, so each is moved at most once.
pub(super) fn open_frames(opens: Vec<Assignment>) -> Vec<LeaderFrame> {
    if !opens.is_empty() && first_frame_len(&opens) == opens.len() {
        return alloc::vec![LeaderFrame::Open(opens)];
    }
    let mut frames = Vec::new();
    let mut rest = opens.into_iter();
    while !rest.as_slice().is_empty() {
        let count = first_frame_len(rest.as_slice());
        frames.push(LeaderFrame::Open(rest.by_ref().take(count).collect()));
    }
    frames
}

/// The number of attempts that fit in the next frame, which is at least 1.
fn first_frame_len(opens: &[Assignment]) -> usize {
    let mut bytes = 0;
    let fitting = opens.iter().take(OPENS_PER_FRAME_MAX).take_while(|assignment| {
        bytes += assignment.size_bytes();
        bytes <= OPEN_BYTES_PER_FRAME_MAX
    });
    fitting.count().max(1)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of attempts in each frame, after checking that all arrive in order.
    fn frame_lengths(payload_sizes: &[usize]) -> Vec<usize> {
        let opens = payload_sizes.iter().zip(0..).map(|(size, token)| Assignment {
            token: Token(token),
            payload: alloc::vec![0; *size].into(),
            ..Assignment::default()
        });
        let opens: Vec<_> = opens.collect();
        let lists = open_frames(opens.clone()).into_iter().map(|frame| {
            let LeaderFrame::Open(list) = frame else { panic!("{frame:?} has no attempts") };
            list
        });
        let lists: Vec<_> = lists.collect();
        assert!(lists.concat() == opens);
        lists.iter().map(Vec::len).collect()
    }

    #[test]
    fn frames_are_limited_by_count_and_by_bytes() {
        assert_eq!(frame_lengths(&[]), [0; 0]);
        assert_eq!(frame_lengths(&[1; 256]), [256]);
        assert_eq!(frame_lengths(&[1; 513]), [256, 256, 1]);
        assert_eq!(frame_lengths(&[1 << 20, 1 << 20, 1, 3 << 20, 1]), [2, 1, 1, 1]);
    }
}
