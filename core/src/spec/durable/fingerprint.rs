//! Identifies the input of a call, so that a replay can tell two calls with one name apart. Every
//! SDK computes the same numbers, as docs/internals/durable-functions.md defines them.

use sha2::{Digest, Sha256};

/// A hash of a task's type in 16 bits, and then one of a call's input in 32. An unknown part is 0.
/// A step or a loop has a fixed number in place of the type. See [`StepInput`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(u64);

/// Identifies the input of a step or a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepInput {
    fingerprint: Fingerprint,
    /// The hash that release 0.4.0 recorded for the same call, or 0 if it cannot be computed.
    earlier: u32,
}

/// The type in the fingerprint of a step or a loop. Release 0.4.0 stored 0 there, or the hash of
/// other data.
const STEP_TYPE: u16 = u16::MAX;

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

    /// Whether a child or an undo with this fingerprint may take an entry with `recorded`.
    pub const fn matches(self, recorded: Self) -> bool {
        let has_type = recorded.kind() == 0 || recorded.kind() == self.kind();
        self.input() == 0 || recorded.input() == 0 || has_type && self.input() == recorded.input()
    }

    const fn kind(self) -> u16 {
        (self.0 >> 32) as u16
    }

    const fn input(self) -> u32 {
        self.0 as u32
    }
}

impl StepInput {
    /// Opts out, and so matches every entry.
    pub const ANY: Self = Self { fingerprint: Fingerprint::NONE, earlier: 0 };

    /// `earlier` is what release 0.4.0 recorded for the same call. With [`Fingerprint::NONE`] for
    /// it, the call matches every entry of that release.
    pub const fn new(input: Fingerprint, earlier: Fingerprint) -> Self {
        if input.input() == 0 {
            return Self::ANY;
        }
        let fingerprint = Fingerprint((STEP_TYPE as u64) << 32 | input.input() as u64);
        Self { fingerprint, earlier: earlier.input() }
    }

    /// The fingerprint that the call records.
    pub const fn fingerprint(self) -> Fingerprint {
        self.fingerprint
    }

    /// Whether the call may take the result or the idempotency key of an entry with `recorded`.
    pub const fn matches(self, recorded: Fingerprint) -> bool {
        if self.fingerprint.0 == 0 || recorded.input() == 0 || self.fingerprint.0 == recorded.0 {
            return true;
        }
        if self.earlier == 0 {
            recorded.kind() != STEP_TYPE
        } else {
            recorded.input() == self.earlier
        }
    }
}

/// The first bytes of a hash, as a number that is not 0.
pub(super) fn leading(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)).max(1)
}
