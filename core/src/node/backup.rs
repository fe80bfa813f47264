//! What a cluster may begin again with: a state out of a file, or out of the disk of a node that does not
//! run (P14.6).

use alloc::string::{String, ToString as _};

use super::{index_key, snapshots};
use crate::consensus::{LogEntry, SnapshotMeta};
use crate::id::IndexKey;
use crate::log::{BackupHead, Recovered};
use crate::member::Levels;
use crate::seeded_bugs::Bug;
use crate::state::{Changes, State, Tail};

/// A state, and whose it is.
#[derive(Debug)]
pub struct Backup {
    /// Whose it is, and of when.
    pub head: BackupHead,
    /// What it holds.
    pub state: State,
}

impl Backup {
    /// What a node knew to be agreed, as a program reads it that knows `levels` and begins a cluster with
    /// the state `first`.
    ///
    /// # Errors
    /// In words.
    pub fn agreed(
        found: &Recovered,
        levels: Levels,
        first: &dyn Fn(IndexKey) -> State,
    ) -> Result<Self, String> {
        let (cluster, founders) =
            found.formed.as_ref().ok_or("the node has never joined a cluster")?;
        let (state, meta) = match &found.meta {
            Some(meta) => (snapshots::decode(levels, meta.index, &found.snapshot)?, meta.clone()),
            None => (first(index_key(founders)).knowing(levels), SnapshotMeta::founded(founders)),
        };
        let mut backup =
            Self { head: BackupHead { cluster: *cluster, at: state.at(), meta }, state };
        let mut known = found.entries.iter().filter(|it| it.index <= found.hard_state.commit);
        known.try_for_each(|entry| backup.apply(entry))?;
        Ok(backup)
    }

    /// Goes on to the end of that node's log. Upholds S45: of what the cluster had confirmed, perhaps only
    /// lost nodes knew that it was; so nothing is left out.
    ///
    /// # Errors
    /// In words.
    pub fn take_tail(&mut self, found: &Recovered) -> Result<Tail, String> {
        let (mut tail, known) = (Tail::behind(&self.state), self.head.meta.index);
        let known = if Bug::RecoveryDropsLogTail.is_on() { u64::MAX } else { known };
        for entry in found.entries.iter().filter(|entry| entry.index > known) {
            self.apply(entry)?;
            tail.grow(&self.state);
        }
        Ok(tail)
    }

    fn apply(&mut self, entry: &LogEntry) -> Result<(), String> {
        let data: &[u8] = if entry.conf_change { &[] } else { &entry.data };
        let applied = self.state.apply(entry.index, data, &mut Changes::default());
        self.head.meta.take(entry);
        self.head.at = self.state.at();
        applied.map_err(|error| error.to_string())
    }
}
