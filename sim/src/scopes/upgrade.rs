//! Checks a cluster that starts from recorded disks. The ledger cannot follow it, because it knows
//! neither the old rules nor the entries before a snapshot.

use std::collections::BTreeMap;

use dtask_core::state::{Changes, State};

use crate::check::chain::WrittenEntries;
use crate::check::{Verdict, Violation, hold};
use crate::recording::Recording;

/// The committed log of an upgraded cluster.
pub(super) struct UpgradedLog {
    pub(super) recording: &'static Recording,
    /// A state that applies each entry when the first node does.
    pub(super) state: State,
    /// The term of each entry that `state` has applied, and the digest after it.
    applied: BTreeMap<u64, (u64, u128)>,
}

impl UpgradedLog {
    /// Starts from the newest snapshot, because its node has no earlier entries.
    pub(super) fn new(recording: &'static Recording) -> Self {
        let states = (0..3).map(|who| recording.open(who).1);
        let state = states.max_by_key(State::applied_index).expect("there are 3 nodes");
        Self { recording, state, applied: BTreeMap::new() }
    }

    /// Checks a node that has applied the entries after `from`, and now has `state`.
    pub(super) fn on_applied(
        &mut self,
        who: usize,
        (written, from): (&WrittenEntries, u64),
        state: &State,
    ) -> Verdict {
        for index in from + 1..=state.applied_index() {
            let Some((term, conf_change, data)) = written.entry(index) else { continue };
            if index > self.state.applied_index() {
                self.apply(index, *term, if *conf_change { &[] } else { data })?;
            }
            let is_same = self.applied.get(&index).is_none_or(|first| first.0 == *term);
            hold!("S5", is_same, "node {} applies another entry {index}", who + 1);
        }
        let index = state.applied_index();
        let agrees = self.applied.get(&index).is_none_or(|first| first.1 == state.digest());
        hold!("S6", agrees, "node {} has another state after entry {index}", who + 1);
        Ok(())
    }

    fn apply(&mut self, index: u64, term: u64, data: &[u8]) -> Verdict {
        let result = self.state.apply(index, data, &mut Changes::default());
        result.map_err(|error| Violation::new("S24", format!("entry {index}: {error}")))?;
        let (digest, Recording { committed, digests, .. }) = (self.state.digest(), self.recording);
        // Two logs with the same entry also have the same entries before it.
        let is_kept = index != committed.0 || term == committed.1;
        hold!("S5", is_kept, "the upgrade replaces the committed entry {index}");
        let agrees = digests.get(&(index, term)).is_none_or(|old| *old == digest as u64);
        hold!("S6", agrees, "entry {index} gives another state than in the old release");
        self.applied.insert(index, (term, digest));
        Ok(())
    }

    /// S5: a cluster that serves has applied every entry that the old release committed.
    pub(super) fn s5_nothing_committed_is_lost(&self) -> Verdict {
        let (end, committed) = (self.state.applied_index(), self.recording.committed.0);
        hold!("S5", end > committed, "the log ends at {end}, but {committed} was committed");
        Ok(())
    }
}
