//! Identifies the input of a call, so that a replay can tell two calls with one name apart. Every
//! SDK computes the same numbers, as docs/internals/durable-functions.md defines them.

use sha2::{Digest, Sha256};

/// A hash of a task's type in 16 bits, and then one of a call's input in 32. An unknown part is 0.
/// A step or a loop has no type, and can use those bits for its
/// [surroundings](Self::surrounded_by).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(u64);

/// How a call differs from its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    Type,
    Input,
}

impl Fingerprint {
    /// Matches every entry.
    pub const NONE: Self = Self(0);

    /// Drops the bits that no fingerprint has.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits & ((1 << 48) - 1))
    }

    pub const fn bits(self) -> u64 {
        self.0
    }

    pub fn of_input(input: &[u8]) -> Self {
        Self(leading(&Sha256::digest(input)[..4]))
    }

    /// For an input of several parts, such as the arguments of a command.
    pub fn of_parts<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut hash = Sha256::new();
        for part in parts {
            hash.update((part.len() as u32).to_be_bytes());
            hash.update(part);
        }
        Self(leading(&hash.finalize()[..4]))
    }

    pub fn of_task(kind: &str, input: Option<&[u8]>) -> Self {
        Self(leading(&Sha256::digest(kind)[..2]) << 32 | input.map_or(0, |it| Self::of_input(it).0))
    }

    /// Adds the data that can reach the body of a step or a loop besides its input, such as the
    /// variables that a script has exported.
    #[must_use]
    pub fn surrounded_by(self, surroundings: &[u8]) -> Self {
        Self(leading(&Sha256::digest(surroundings)[..2]) << 32 | self.input_only().0)
    }

    #[must_use]
    pub const fn input_only(self) -> Self {
        Self(self.0 as u32 as u64)
    }

    /// Compares a call's fingerprint with that of its entry.
    pub const fn difference(self, recorded: Self) -> Option<Difference> {
        if self.0 as u32 == 0 {
            None
        } else if recorded.0 >> 32 != 0 && recorded.0 >> 32 != self.0 >> 32 {
            Some(Difference::Type)
        } else if recorded.0 as u32 != 0 && recorded.0 as u32 != self.0 as u32 {
            Some(Difference::Input)
        } else {
            None
        }
    }
}

/// The first bytes of a hash, as a number that is not 0.
pub(super) fn leading(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)).max(1)
}
