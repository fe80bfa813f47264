//! Single-threaded tests of [`Consensus`](super::Consensus) with seeded delays, message loss,
//! crashes and slow disks.

mod bootstrap;
mod cluster;
mod elections;
mod member;
mod members;
mod model_check;
mod persistence;
mod random_faults;
mod single_voter;
mod snapshots;
