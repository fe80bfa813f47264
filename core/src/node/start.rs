//! Creates a node from the data recovered from its disk.

use alloc::string::String;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::announcer::Announcer;
use super::config::NodeConfig;
use super::digests::DigestChecker;
use super::fitness::Fitness;
use super::pushes::Pushes;
use super::reads::Reads;
use super::snapshots::Snapshots;
use super::vitals::PeerVitals;
use super::waits::Waits;
use super::{Lifecycle, Node};
use crate::consensus::{Consensus, ConsensusConfig, RoleState, Turn};
use crate::effect::HaltCause;
use crate::id::{Incarnation, IndexKey, NodeId};
use crate::log::Recovered;
use crate::state::{Changes, State};
use crate::time::Now;

impl Node {
    /// Resumes from `recovered`. If that fails, the first step emits `Halt` with the reason.
    pub fn new(config: NodeConfig, recovered: Recovered) -> Self {
        let mut consensus_config = ConsensusConfig::new(
            config.group,
            config.id,
            config.voters.clone(),
            config.incarnation,
            config.seed,
        );
        consensus_config.uncommitted_bytes_max = config.inflight_bytes_max;
        consensus_config.addresses.clone_from(&config.peers);
        let consensus = Consensus::new(consensus_config, &recovered);
        let snapshots = Snapshots::new(&config, &recovered);
        let boot_count = recovered.boot_count;
        let (state, lifecycle) = match initial_state(&config, recovered) {
            Ok(state) => (state, Lifecycle::Running),
            Err((cause, reason)) => {
                (State::new(IndexKey::default()), Lifecycle::Failed(cause, reason))
            }
        };
        let digest_every = config.digest_every.max(1);
        let role = RoleState { role: crate::consensus::RaftRole::Follower, term: 0, leader: None };
        Self {
            config,
            consensus,
            state,
            leader: None,
            role,
            reads: Reads::default(),
            waits: Waits::default(),
            pushes: Pushes::default(),
            failures: crate::api::RecentFailures::default(),
            sampler: super::samples::Sampler::default(),
            snapshots,
            lag: super::Lag::default(),
            memory: crate::leader::MemoryBudget::default(),
            fitness: Fitness::new(PeerVitals::new(boot_count), DigestChecker::new(digest_every)),
            announcer: Announcer::default(),
            membership_requests: super::MembershipRequests::default(),
            lifecycle,
            now: Now::default(),
            changes: Changes::default(),
            turn: Turn::default(),
        }
    }
}

fn initial_state(config: &NodeConfig, recovered: Recovered) -> Result<State, (HaltCause, String)> {
    if let Some(meta) = &recovered.meta {
        // Each piece is freed once it is decoded, so that the state reuses the file's memory.
        return super::snapshots::decode(config.levels, meta.index, recovered.snapshot);
    }
    let voters = recovered.formed.as_ref().map(|(_, voters)| &**voters);
    let state = new_state(config, voters.unwrap_or_default());
    state.check_level_supported().map_err(|error| (HaltCause::Level, alloc::format!("{error}")))?;
    Ok(state)
}

/// The initial state of a cluster that these voters have formed.
pub(super) fn new_state(config: &NodeConfig, voters: &[(NodeId, Incarnation)]) -> State {
    let state = State::new(index_key(voters)).with_levels(config.levels);
    state.with_dedup_capacity(config.finished_ids_max)
}

/// The secret key for a new cluster's index, digest and jitter. It is derived from the founders'
/// random incarnations, so every voter computes the same key.
pub fn index_key(voters: &[(NodeId, Incarnation)]) -> IndexKey {
    const SEED: u64 = 0x6b65_7920_6f66_2069;
    let mut bytes = alloc::vec::Vec::with_capacity(voters.len() * 16);
    for (id, incarnation) in voters {
        bytes.extend_from_slice(&id.0.to_le_bytes());
        bytes.extend_from_slice(&incarnation.0.to_le_bytes());
    }
    IndexKey(xxh3_128_with_seed(&bytes, SEED).to_le_bytes())
}
