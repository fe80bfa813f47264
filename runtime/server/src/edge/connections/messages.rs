//! Where the messages of a gRPC request begin. Each says in five bytes how long it is, and memory is set
//! aside for all of it at once: so it is weighed by that, and not by what has come.

/// How far a request has been read.
#[derive(Debug, Default)]
pub(super) struct Messages {
    /// A flag and a length, as far as they have come.
    head: [u8; 5],
    has: usize,
    /// What is still to come of the message behind it.
    rest: usize,
    /// All of that one.
    length: usize,
}

/// What some bytes of a request bring about.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Said {
    /// The length of the longest message that they announce.
    pub(super) longest: usize,
    /// That of all which they complete.
    pub(super) whole: usize,
}

impl Messages {
    /// Takes the next bytes in.
    pub(super) fn read(&mut self, mut bytes: &[u8]) -> Said {
        let mut said = Said::default();
        loop {
            let passed = self.rest.min(bytes.len());
            self.rest -= passed;
            if self.rest == 0 {
                said.whole += std::mem::take(&mut self.length);
            }
            let Some((&byte, more)) = bytes[passed..].split_first() else { return said };
            (self.head[self.has], bytes) = (byte, more);
            self.has = (self.has + 1) % self.head.len();
            if let (0, [_, length @ ..]) = (self.has, self.head) {
                self.length = u32::from_be_bytes(length) as usize;
                self.rest = self.length;
                said.longest = said.longest.max(self.length);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_found_wherever_the_bytes_are_cut() {
        let bytes =
            [&[0, 0, 0, 0, 0][..], &[0, 0, 0, 0, 6], &[0xff; 6], &[0, 0, 1, 0, 0], &[0xff; 9]]
                .concat();
        for size in 1..=bytes.len() {
            let mut messages = Messages::default();
            let said: Vec<_> = bytes.chunks(size).map(|piece| messages.read(piece)).collect();
            assert_eq!(said.iter().map(|it| it.longest).max(), Some(1 << 16), "by {size}");
            assert_eq!(said.iter().map(|it| it.whole).sum::<usize>(), 6, "by {size}");
        }
    }
}
