//! Raft consensus. This is the only module that uses raft-rs, and it exposes none of its types.
//!
//! [`Consensus`] receives peer messages, completed writes and the time. At the end of each turn
//! (event-loop iteration), [`Consensus::drain`] returns the resulting work as a [`Turn`]. It
//! performs no I/O and treats entries as opaque bytes, which `state` interprets.

pub mod config;
pub mod turn;

mod bootstrap;
mod convert;
mod drain;
mod group;
mod inbound;
mod leadership;
mod liveness;
mod machine;
pub mod membership;
pub mod message;
mod outbound;
mod progress;
mod reads;
pub mod record;
mod senders;
mod storage;
mod suspicion;
mod timeout;
mod unsynced;
mod validate;

#[cfg(test)]
mod tests;

pub use bootstrap::{cluster_id, incarnation_mismatch_message};
pub use config::ConsensusConfig;
pub use group::ElectionDelay;
pub use machine::Consensus;
pub use membership::{ConfChangeEntry, MemberStatus, Membership, MembershipChange, Place, quorum};
pub use message::{
    DigestCheckpoint, Envelope, EnvelopeBody, HardState, LogEntry, RaftMessage, RaftRole,
    SnapshotChunk, SnapshotMeta, Vitals,
};
pub use record::{LogMetadata, Persist, Recovered};
pub use turn::{PeerProgress, ProposeError, ReadId, RoleState, SendSnapshot, Turn};
