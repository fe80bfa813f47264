//! Finds the message boundaries in a gRPC request body. tonic allocates a message's whole buffer
//! when it reads the 5-byte prefix, so a message is charged by its announced length.

/// An incremental parser of gRPC length prefixes.
#[derive(Debug, Default)]
pub struct PrefixParser {
    /// The current prefix: a flag byte and a length. `head_len` bytes of it have arrived.
    head: [u8; 5],
    head_len: usize,
    /// The bytes of the current message that have not arrived yet.
    remaining: usize,
    length: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct MessageLengths {
    /// The length of the longest message that the chunk announces.
    pub longest: usize,
    /// The total length of the messages that the chunk completes.
    pub completed: usize,
}

impl PrefixParser {
    /// The bytes that the current message has announced and that have not arrived yet.
    pub const fn remaining(&self) -> usize {
        self.remaining
    }

    pub fn read(&mut self, mut bytes: &[u8]) -> MessageLengths {
        let mut lengths = MessageLengths::default();
        loop {
            let passed = self.remaining.min(bytes.len());
            self.remaining -= passed;
            if self.remaining == 0 {
                lengths.completed += std::mem::take(&mut self.length);
            }
            let Some((&byte, more)) = bytes[passed..].split_first() else { return lengths };
            (self.head[self.head_len], bytes) = (byte, more);
            self.head_len = (self.head_len + 1) % self.head.len();
            if let (0, [_, length @ ..]) = (self.head_len, self.head) {
                self.length = u32::from_be_bytes(length) as usize;
                self.remaining = self.length;
                lengths.longest = lengths.longest.max(self.length);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_do_not_depend_on_chunk_boundaries() {
        let bytes =
            [&[0, 0, 0, 0, 0][..], &[0, 0, 0, 0, 6], &[0xff; 6], &[0, 0, 1, 0, 0], &[0xff; 9]]
                .concat();
        for size in 1..=bytes.len() {
            let mut messages = PrefixParser::default();
            let lengths: Vec<_> = bytes.chunks(size).map(|piece| messages.read(piece)).collect();
            assert_eq!(lengths.iter().map(|it| it.longest).max(), Some(1 << 16), "by {size}");
            assert_eq!(lengths.iter().map(|it| it.completed).sum::<usize>(), 6, "by {size}");
        }
    }
}
