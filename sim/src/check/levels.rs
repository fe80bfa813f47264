//! S24: nothing on disk or on the wire exceeds the state's feature level, which rises above the
//! floor only to a level that every voter has announced (P15.1, P15.3).

use std::collections::BTreeMap;

use dtask_core::id::NodeId;
use dtask_core::log::Persist;
use dtask_core::member::{FeatureLevels, LEVEL_FLOOR};
use dtask_core::state::command::entry::{EntryHeader, EntryRef};
use dtask_core::state::{Applied, Command, RaiseLevel};

use super::chain::WrittenEntries;
use super::members::{MemberRole, MemberTable, MembershipModel};
use super::{Verdict, hold};

/// The cluster's feature level and the levels that nodes have announced, according to the log.
#[derive(Clone, Debug)]
pub struct LevelModel {
    now: u32,
    announced: BTreeMap<NodeId, FeatureLevels>,
}

impl Default for LevelModel {
    fn default() -> Self {
        Self { now: FeatureLevels::SUPPORTED.min, announced: BTreeMap::new() }
    }
}

impl LevelModel {
    /// Checks and applies a committed command.
    pub fn apply(
        &mut self,
        index: u64,
        command: &Command<'_>,
        answer: Applied,
        members: &MembershipModel,
    ) -> Verdict {
        match command {
            Command::SetAddresses { node, levels, .. } if answer == Applied::Done => {
                self.announced.insert(*node, *levels);
            }
            Command::RaiseLevel(RaiseLevel { to, .. }) if answer == Applied::Done => {
                // A learner that has just joined may have arrived too late to be considered.
                let id = |place: usize| NodeId(place as u64 + 1);
                let knows = |id: &NodeId| self.announced.get(id).is_some_and(|it| it.supports(*to));
                let other = members.now().all(MemberRole::Voter).map(id).find(|id| !knows(id));
                hold!(
                    "S24",
                    // S133 checks the majority that suffices up to the floor.
                    (other.is_none() || *to <= LEVEL_FLOOR) && *to == self.now + 1,
                    "entry {index} raises level {} to {to}, which node {other:?} has not announced",
                    self.now
                );
                self.now = *to;
            }
            _ => {}
        }
        Ok(())
    }

    /// S24: no entry that a node writes needs a higher level than the cluster's.
    pub fn s24_nothing_is_written_above_the_level(&self, who: usize, persist: &Persist) -> Verdict {
        for entry in persist.entries.iter().filter(|entry| !entry.conf_change) {
            let Some(EntryHeader { level, .. }) = EntryHeader::of(&entry.data) else { continue };
            hold!(
                "S24",
                level <= self.now,
                "node {} writes entry {} at level {level}, the cluster is at {}",
                who + 1,
                entry.index,
                self.now
            );
        }
        Ok(())
    }

    /// Whether every member has announced the next level, so that the leader must raise it.
    pub fn may_rise(&self, members: &MemberTable) -> bool {
        let announced = |place: usize| self.announced.get(&NodeId(place as u64 + 1));
        let mut all = members.all(MemberRole::Voter).chain(members.all(MemberRole::Learner));
        all.all(|place| announced(place).is_some_and(|levels| levels.supports(self.now + 1)))
    }

    pub const fn now(&self) -> u32 {
        self.now
    }
}

/// Whether a node has an unapplied entry that raises the cluster above the level `known`.
pub fn raises_above(known: u32, said: &WrittenEntries, applied: u64) -> bool {
    said.after(applied).any(|data| {
        let entry = EntryRef::parse(data).ok();
        let first = entry.and_then(|entry| entry.commands().next());
        matches!(first, Some(Ok(Command::RaiseLevel(raise))) if raise.to > known)
    })
}
