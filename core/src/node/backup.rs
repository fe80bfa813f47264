//! Recovers a state to restore a cluster from: a backup file, or a stopped node's disk (P14.6).

use alloc::string::{String, ToString as _};

use super::{index_key, snapshots};
use crate::consensus::{LogEntry, SnapshotMeta};
use crate::id::IndexKey;
use crate::log::{BackupHeader, Recovered};
use crate::member::FeatureLevels;
use crate::seeded_bugs::Bug;
use crate::state::{Changes, State, UncommittedTail};

/// A replicated state to restore, with the cluster and log position that it comes from.
#[derive(Debug)]
pub struct Backup {
    pub head: BackupHeader,
    pub state: State,
}

impl Backup {
    /// Rebuilds the state up to the commit index recorded on a node's disk. `levels` are the
    /// feature levels that this binary supports, and `first` creates the initial state if there is
    /// no snapshot. Fails if the node never joined a cluster, or its data cannot be read.
    pub fn from_committed(
        recovered: &Recovered,
        levels: FeatureLevels,
        first: &dyn Fn(IndexKey) -> State,
    ) -> Result<Self, String> {
        let (cluster, founders) =
            recovered.formed.as_ref().ok_or("the node has never joined a cluster")?;
        let (state, meta) = match &recovered.meta {
            Some(meta) => {
                let state = snapshots::decode(levels, meta.index, &recovered.snapshot);
                (state.map_err(|(_, reason)| reason)?, meta.clone())
            }
            None => (
                first(index_key(founders)).with_levels(levels),
                SnapshotMeta::from_founders(founders),
            ),
        };
        let mut backup =
            Self { head: BackupHeader { cluster: *cluster, at: state.at(), meta }, state };
        let mut known =
            recovered.entries.iter().filter(|it| it.index <= recovered.hard_state.commit);
        known.try_for_each(|entry| backup.apply(entry))?;
        Ok(backup)
    }

    /// Applies the rest of the node's log, or fails at an entry that cannot be applied. Upholds
    /// S45: only the lost nodes may have known that an entry was committed, so none is left out.
    pub fn apply_tail(&mut self, recovered: &Recovered) -> Result<UncommittedTail, String> {
        let (mut tail, known) =
            (UncommittedTail::starting_after(&self.state), self.head.meta.index);
        let known = if Bug::RecoveryDropsLogTail.is_on() { u64::MAX } else { known };
        for entry in recovered.entries.iter().filter(|entry| entry.index > known) {
            self.apply(entry)?;
            tail.push(&self.state);
        }
        Ok(tail)
    }

    fn apply(&mut self, entry: &LogEntry) -> Result<(), String> {
        let data: &[u8] = if entry.conf_change { &[] } else { &entry.data };
        let applied = self.state.apply(entry.index, data, &mut Changes::default());
        self.head.meta.advance(entry);
        self.head.at = self.state.at();
        applied.map_err(|error| error.to_string())
    }
}
