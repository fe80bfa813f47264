//! The causes of a node's halts and warnings, for code that must tell them apart.

/// Why a node cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HaltCause {
    /// A peer has refused to let the node join.
    Rejected,
    Removed,
    /// This binary does not support the cluster's feature level.
    Level,
    /// The node's log or snapshot is incomplete or cannot be read.
    Damage,
}

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    InvalidMessage,
    /// A peer and this node disagree about who they are.
    Identity,
    /// The history database is not where the log expects it to be.
    HistoryCursor,
    /// A restored cluster has taken over the history database.
    Superseded,
    CannotFire,
    /// The voters' states differ, and no majority agrees.
    NoMajority,
    /// The node's state does not match its own digest.
    CorruptState,
    UnreadableSnapshot,
}
