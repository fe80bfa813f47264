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
pub struct FeatureLevels {
    pub min: u32,
    pub max: u32,
}

impl FeatureLevels {
    pub const SUPPORTED: Self = Self { min: LEVEL_1, max: LEVEL_5 };

    pub const fn supports(self, level: u32) -> bool {
        self.min <= level && level <= self.max
    }
}

/// The feature level of release 0.1.0.
pub const LEVEL_1: u32 = 1;

/// The feature level of release 0.2.0. docs/internals/feature-levels.md lists each level's changes.
pub const LEVEL_2: u32 = 2;

/// The feature level of release 0.3.0.
pub const LEVEL_3: u32 = 3;

/// The feature level of release 0.4.0.
pub const LEVEL_4: u32 = 4;

/// The feature level of release 0.5.0. The earlier levels are frozen, so any change to `apply` or
/// to stored bytes must check for this level.
pub const LEVEL_5: u32 = 5;

/// The lowest level at which a cluster serves requests, which is that of the previous release. A
/// leader that finds a lower level raises it before it does anything else (P15.4).
pub const LEVEL_FLOOR: u32 = LEVEL_4;

/// A level that no release has. Tests and simulators raise a cluster to it, to exercise upgrades
/// before the next real level exists. Its only difference is that the state counts the entries
/// applied at this level.
pub const TEST_LEVEL: u32 = FeatureLevels::SUPPORTED.max + 1;

/// The first release that supports `level`.
pub const fn release(level: u32) -> &'static str {
    match level {
        LEVEL_1 => "0.1.0",
        LEVEL_2 => "0.2.0",
        LEVEL_3 => "0.3.0",
        LEVEL_4 => "0.4.0",
        LEVEL_5 => "0.5.0",
        _ => "the next release",
    }
}

impl Default for FeatureLevels {
    fn default() -> Self {
        Self::SUPPORTED
    }
}

impl fmt::Display for FeatureLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "level {}", self.max)
        } else {
            write!(f, "levels {} to {}", self.min, self.max)
        }
    }
}

/// The addresses and feature levels that a node advertises to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// The gRPC address, as `host:port`.
    pub grpc: Box<str>,
    /// The HTTP address, as `host:port`. Empty if the node serves no HTTP.
    pub http: Box<str>,
    pub levels: FeatureLevels,
}
