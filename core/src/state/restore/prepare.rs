//! Prepares the state of a backup to start a new cluster (P14).

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::NodeId;
use crate::member::FeatureLevels;
use crate::seeded_bugs::Bug;
use crate::state::command::entry::EntryBuilder;
use crate::state::{Changes, Command, State};
use crate::time::Timestamp;

/// The minimum by which fencing tokens and serials are advanced. A cluster issues fewer in a day.
const AHEAD: u64 = 1 << 32;
/// The further advance for each second since the backup. A cluster issues fewer per second.
const AHEAD_PER_SECOND: u64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "this machine's clock ({now}) is earlier than the time of the backup ({then}); correct \
         the clock first"
    )]
    Clock { now: Timestamp, then: Timestamp },
    /// The restored cluster's first entry cannot be applied.
    #[error("{0}")]
    Entry(String),
    /// The history database has a row that no node would write.
    #[error("the history database has invalid data for {0}: {1}; fix or delete the row")]
    Row(Box<str>, Box<str>),
}

impl State {
    /// Turns the state of a backup into the initial state of a new, paused cluster at time `now`.
    ///
    /// No fencing token or serial that the old cluster may have issued since is issued again. Tasks
    /// that finished since are unknown, so a resent submit with an unknown id is refused (P8.2).
    pub fn restore(&mut self, now: Timestamp, note: &str) -> Result<(), RestoreError> {
        advance_counters(self, now)?;
        // The epoch belongs to the old cluster's history database.
        self.meta.epoch = 0;
        pause_and_clear_members(self, note)
    }
}

/// Advances the time to `now`, the counters past any number issued by then, and the feature level
/// to the floor, so that the state can hold whatever history has (P15.4).
pub(super) fn advance_counters(state: &mut State, now: Timestamp) -> Result<(), RestoreError> {
    let then = state.at();
    if now < then {
        return Err(RestoreError::Clock { now, then });
    }
    let ahead = AHEAD + now.since(then).as_secs() * AHEAD_PER_SECOND;
    // Upholds S29: no fencing token or serial is reused after a restore.
    state.meta.next_token += if Bug::RestoreReusesTokens.is_on() { 0 } else { ahead };
    state.meta.next_serial += ahead;
    state.meta.evicted_through = now;
    state.meta.at = now;
    state.raise_to_floor();
    Ok(())
}

/// Ends all sessions. Applies the first entry, which pauses the cluster and removes the old
/// cluster's nodes.
pub(super) fn pause_and_clear_members(state: &mut State, note: &str) -> Result<(), RestoreError> {
    // Upholds S22: any session may have ended since the backup, and its holder can log in again.
    let sessions = state.grants().iter().filter(|(_, grant)| grant.session.is_some());
    for name in sessions.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        state.cluster.grants.remove(&name);
    }
    let mut entry = EntryBuilder::new(state.level(), state.at());
    entry.push(&Command::SetQueuePause { queue: "", pause: Some(note) });
    let gone: Vec<NodeId> = state.members().collect();
    for node in gone {
        // A higher level here would raise the restored cluster past `--max-level`.
        let levels = FeatureLevels { min: state.level(), max: state.level() };
        entry.push(&Command::SetAddresses { node, grpc: "", http: "", levels });
    }
    let index = state.applied_index() + 1;
    state
        .apply(index, &entry.finish(), &mut Changes::default())
        .map_err(|error| RestoreError::Entry(alloc::format!("{error}")))
}
