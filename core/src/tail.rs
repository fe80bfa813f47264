//! The stored tail of a finished attempt's output. If the output was truncated, the first line of
//! the tail says how many bytes are missing, so every reader sees that.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::limits::{self, OUTPUT_TAIL_BYTES_MAX};

const NOTICE_PREFIX: &str = "[";
const NOTICE_SUFFIX: &str = " bytes before this were not kept]\n";

/// Builds the tail of an output of `written` bytes. `last` holds the newest bytes: all of them, or
/// at least a full tail.
pub(super) fn truncate(written: u64, mut last: Vec<u8>) -> Bytes {
    if written <= OUTPUT_TAIL_BYTES_MAX as u64 {
        return last.into();
    }
    // The notice displaces output, which changes the number in the notice. Start with the longest
    // possible notice and shrink it until its length is stable.
    let mut line = notice(written);
    loop {
        let fits = notice(written - (OUTPUT_TAIL_BYTES_MAX - line.len()) as u64);
        let settled = fits.len() == line.len();
        line = fits;
        if settled {
            break;
        }
    }
    let room = OUTPUT_TAIL_BYTES_MAX - line.len();
    let surplus = last.len().saturating_sub(room);
    last.splice(..surplus, line.into_bytes());
    last.into()
}

/// Splits a stored tail into its offset in the full output and the output from that offset on.
pub fn read(tail: &Bytes) -> (u64, Bytes) {
    let cut = (tail.len() == OUTPUT_TAIL_BYTES_MAX).then(|| missing(tail)).flatten();
    cut.map_or_else(|| (0, tail.clone()), |(missing, len)| (missing, tail.slice(len..)))
}

/// The first line of a truncated tail.
pub fn notice(missing: u64) -> String {
    format!("{NOTICE_PREFIX}{missing}{NOTICE_SUFFIX}")
}

/// Parses the notice, and returns the number of missing bytes and the line's length.
fn missing(tail: &[u8]) -> Option<(u64, usize)> {
    let digits = tail.strip_prefix(NOTICE_PREFIX.as_bytes())?;
    let len = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let missing = core::str::from_utf8(&digits[..len]).ok()?.parse().ok()?;
    let has_suffix = digits[len..].starts_with(NOTICE_SUFFIX.as_bytes());
    // A handler can print a fake notice. The limit keeps later sums from overflowing.
    (has_suffix && missing < limits::NUMBER_MAX)
        .then_some((missing, NOTICE_PREFIX.len() + len + NOTICE_SUFFIX.len()))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn truncated_tail_has_a_notice_and_round_trips() {
        // Around the lengths at which the number gains a digit.
        for written in [65_537_u64, 66_535, 75_500, 75_501, 75_502, 165_499, 165_500, 1 << 40] {
            let last: Vec<u8> = (0..OUTPUT_TAIL_BYTES_MAX).map(|at| (at % 251) as u8).collect();
            let tail = truncate(written, last.clone());
            assert_eq!(tail.len(), OUTPUT_TAIL_BYTES_MAX);
            let (begin, data) = read(&tail);
            assert_eq!(begin + data.len() as u64, written);
            assert!(last.ends_with(&data));
            assert!(tail.starts_with(notice(begin).as_bytes()));
        }
    }

    #[test]
    fn short_output_is_stored_unchanged() {
        for output in
            [vec![], b"[5 bytes before this were not kept]\n".to_vec(), vec![b'a'; 65_536]]
        {
            let tail = truncate(output.len() as u64, output.clone());
            assert_eq!((&tail[..], read(&tail)), (&output[..], (0, tail.clone())));
        }
    }
}
