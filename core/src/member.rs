//! What a scheduler node says of itself, and has agreed: where it is reached, and which feature
//! levels its program knows (P15.2).
//!
//! A level names everything that `apply` may do and that encoders may write. The cluster agrees on
//! one, in the replicated state, and that one alone decides: a newer program behaves as the older
//! ones do until all members know the next level. So programs can be changed one by one, and back.

use alloc::boxed::Box;
use core::fmt;

/// What helps a node whose disk has lost what it confirmed: as the one that it was it must not vote again.
pub const REPLACE: &str = "repair the disk (never put back an older copy of the data directory), or replace the node: \
     run `dtask cluster remove`, then start it with an empty data directory to join as a new \
     member";

/// The feature levels that a program knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// The oldest state that it can go on from.
    pub from: u32,
    /// The newest one.
    pub to: u32,
}

impl Levels {
    /// Those of this program.
    pub const OWN: Self = Self { from: FIRST, to: SECOND };

    /// Whether a state at `level` can be gone on from.
    pub const fn know(self, level: u32) -> bool {
        self.from <= level && level <= self.to
    }
}

/// The level at which a new cluster begins.
pub const FIRST: u32 = 1;

/// The level of release 0.2.0. docs/operations/upgrades.md lists what it changes. Level 1 is frozen: any change to
/// `apply` or to stored bytes must check for this level.
pub const SECOND: u32 = 2;

/// A level that no program has: tests and simulators raise a cluster to it, so that raising is
/// exercised before the next real level exists. Its one difference is that the state counts the entries
/// that it applied at this level.
pub const REHEARSAL: u32 = Levels::OWN.to + 1;

/// The first release that knows a level.
pub const fn release(level: u32) -> &'static str {
    match level {
        FIRST => "0.1.0",
        SECOND => "0.2.0",
        _ => "the next release",
    }
}

impl Default for Levels {
    fn default() -> Self {
        Self::OWN
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.from == self.to {
            write!(f, "level {}", self.to)
        } else {
            write!(f, "levels {} to {}", self.from, self.to)
        }
    }
}

/// What a node says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// gRPC `host:port`.
    pub grpc: Box<str>,
    /// HTTP `host:port`; empty if it serves none.
    pub http: Box<str>,
    /// What its program knows.
    pub levels: Levels,
}
