//! Raises the cluster's feature level, and checks that this binary supports it (P15.1, P15.2).

use alloc::boxed::Box;

use super::{Applied, Command, RaiseLevel, Refusal, State, calendars};
use crate::id::NodeId;
use crate::member::{LEVEL_5, TEST_LEVEL, release};
use crate::state::changes::ApplyError;
use crate::state::command::entry::{EntryHeader, EntryRef};
use crate::state::snapshot::SnapshotError;

impl State {
    /// Fails unless this binary supports the state's feature level (P15.2).
    pub fn check_level_supported(&self) -> Result<(), SnapshotError> {
        let (needed, known) = (self.meta.level, self.levels);
        if known.supports(needed) {
            return Ok(());
        }
        Err(SnapshotError::Level { needed, known, release: release(needed).into() })
    }

    /// Rejects an entry with an unsupported frame version or level before decoding it. Skipping the
    /// entry would make this replica diverge (P5.1).
    pub(super) fn check_entry_header(&self, index: u64, entry: &[u8]) -> Result<(), ApplyError> {
        let Some(EntryHeader { version, level }) = EntryHeader::of(entry) else { return Ok(()) };
        if version != EntryHeader::VERSION {
            return Err(ApplyError::Frame { index, version });
        }
        if level > self.levels.max {
            let release = Box::from(release(level));
            return Err(ApplyError::Level { index, needed: level, known: self.levels, release });
        }
        Ok(())
    }

    /// Rejects an entry that raises the level above what this binary supports. That happens if the
    /// node was downgraded, but the raise was committed before it announced that (P15.3).
    pub(super) fn check_raise(&self, index: u64, entry: &EntryRef<'_>) -> Result<(), ApplyError> {
        let Some(Ok(Command::RaiseLevel(raise))) = entry.commands().next() else { return Ok(()) };
        if raise.to > self.levels.max && self.may_raise(raise.to, &raise.members) {
            let (needed, release) = (raise.to, Box::from(raise.release));
            return Err(ApplyError::Level { index, needed, known: self.levels, release });
        }
        Ok(())
    }

    /// Whether `to` is the next level and all these members have announced support for it.
    pub fn may_raise(&self, to: u32, members: &[NodeId]) -> bool {
        let knows =
            |id: &NodeId| self.cluster.members.get(id).is_some_and(|it| it.levels.supports(to));
        to == self.meta.level.saturating_add(1) && !members.is_empty() && members.iter().all(knows)
    }

    /// Upholds S24: entries and rows of the new level may be written only from here on.
    pub(super) fn raise_level(&mut self, raise: &RaiseLevel<'_>) -> Result<Applied, Refusal> {
        if !self.may_raise(raise.to, &raise.members) {
            return Err(Refusal::Stale);
        }
        self.meta.level = raise.to;
        if raise.to == LEVEL_5 {
            calendars::ignore_passed_ends(self);
        }
        Ok(Applied::Done)
    }

    /// Counts entries at the rehearsal level, which exists to test upgrades. The behavior depends
    /// on the state's level, not on what the binary supports.
    pub(super) const fn rehearse(&mut self) {
        if self.meta.level >= TEST_LEVEL {
            self.meta.rehearsed += 1;
        }
    }
}
