//! A node's advertised addresses and supported feature levels (P15.2).
//!
//! A feature level defines everything that `apply` may do and that encoders may write. The
//! cluster's level is part of the replicated state. A newer release behaves like the older ones
//! until all members support the next level, which allows rolling upgrades and rollbacks.

use alloc::boxed::Box;
use core::fmt;

/// The advice in errors about a disk that has lost acknowledged data. Such a node must not vote
/// again under the same identity.
pub const REPLACE: &str = "repair the disk (never put back an older copy of the data directory), or replace the node: \
     run `dtask cluster remove`, then start it with an empty data directory to join as a new \
     member";

/// The inclusive range of feature levels that a release supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    pub from: u32,
    pub to: u32,
}

impl Levels {
    /// The levels that this release supports.
    pub const OWN: Self = Self { from: FIRST, to: SECOND };

    pub const fn know(self, level: u32) -> bool {
        self.from <= level && level <= self.to
    }
}

/// The feature level of release 0.1.0.
pub const FIRST: u32 = 1;

/// The level of release 0.2.0. docs/operations/upgrades.md lists what it changes. Level 1 is frozen: any change to
/// `apply` or to stored bytes must check for this level.
pub const SECOND: u32 = 2;

/// A level that no release has. Tests and simulators raise a cluster to it, to exercise upgrades
/// before the next real level exists. Its only difference is that the state counts the entries
/// applied at this level.
pub const REHEARSAL: u32 = Levels::OWN.to + 1;

/// The first release that supports `level`.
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

/// The addresses and feature levels that a node advertises to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The gRPC address, as `host:port`.
    pub grpc: Box<str>,
    /// The HTTP address, as `host:port`. Empty if the node serves no HTTP.
    pub http: Box<str>,
    pub levels: Levels,
}
