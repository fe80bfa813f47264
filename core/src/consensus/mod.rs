//! How nodes come to agree: the only user of raft-rs, whose types stay inside this directory.
//!
//! [`Consensus`] is told what arrived (peer envelopes, durable numbers, time) and, when a turn
//! ends, [`Consensus::drain`] says everything that follows in a [`Turn`]. It knows entries as
//! bytes; what they mean is `state`'s business. It does no input or output.

pub mod config;
pub mod turn;

mod bootstrap;
mod convert;
mod drain;
mod group;
mod guard;
mod heard;
mod inbound;
mod liveness;
mod machine;
pub mod membership;
pub mod message;
mod outbound;
mod progress;
mod reads;
pub mod record;
mod storage;
mod timeout;
mod unsynced;

#[cfg(test)]
mod tests;

pub use bootstrap::{cluster_id, other_disk};
pub use config::ConsensusConfig;
pub use machine::Consensus;
pub use membership::{Amendment, Membership, Place, Standing, Step, quorum};
pub use message::{
    Body, Envelope, HardState, LogEntry, Mark, RaftMessage, Role, SnapshotMeta, SnapshotPiece,
    Vitals,
};
pub use record::{LogFact, Persist, Recovered};
pub use turn::{PeerProgress, ProposeError, ReadId, RoleChange, SendSnapshot, Turn};
