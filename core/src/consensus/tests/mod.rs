//! Single-threaded tests of [`Consensus`](super::Consensus) with seeded delays, message loss,
//! crashes and slow disks.

mod cluster;
mod elections;
mod formation;
mod member;
mod members;
mod persistence;
mod snapshots;
mod sole;
mod steps;
mod traces;
