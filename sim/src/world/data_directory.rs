//! Checks of a node's data directory as a whole: obsolete files leave it (B1), and a node never
//! starts from a damaged one with a different log (S25).

use std::collections::BTreeMap;

use dtask_core::id::{GroupId, NodeId};
use dtask_core::log::{DataFile, DiskOp, ExpectedOwner, LogMetadata, Persist, Recovered, recover};
use dtask_core::rng::Rng;

use super::disk::Disk;
use super::log_thread::GROUP;
use super::names::pick;
use crate::check::{Verdict, hold};

fn files(disk: &Disk) -> impl Iterator<Item = DataFile> {
    disk.names().filter_map(DataFile::parse)
}

/// What the writes of one process have put into the directory.
#[derive(Debug, Default)]
pub(super) struct DirectoryModel {
    /// The snapshot that the log continues, and those that it has replaced.
    snapshot: u64,
    replaced: Vec<u64>,
    /// An upper bound on the entries in each segment that this process has created.
    highest: BTreeMap<u64, u64>,
    /// The segment file that was last allocated, and its length.
    allocated: Option<(DataFile, u64)>,
    /// How much the log has grown since the latest snapshot that was kept.
    grown: u64,
}

impl DirectoryModel {
    /// B1: after it is opened, the directory has no snapshot files but the one that the log needs.
    pub(super) fn b1_opened(&mut self, disk: &Disk, log: &Recovered) -> Verdict {
        self.snapshot = log.meta.as_ref().map_or(0, |meta| meta.index);
        let left = files(disk).find(|file| match file {
            DataFile::Snapshot(index) => *index != self.snapshot,
            DataFile::SnapshotTemp(_) => true,
            DataFile::Segment(_) | DataFile::SegmentTemp(_) => false,
        });
        hold!("B1", left.is_none(), "a restart leaves {left:?} in the data directory");
        Ok(())
    }

    pub(super) fn on_batch(&mut self, batch: &[Persist], ops: &[DiskOp]) {
        for metadata in batch.iter().filter_map(|persist| persist.metadata.as_ref()) {
            if let LogMetadata::Compacted(meta) | LogMetadata::Reset(meta) = metadata {
                self.replaced.push(std::mem::replace(&mut self.snapshot, meta.index));
            }
        }
        let last = batch.iter().filter_map(|it| Some(it.entries.last()?.index)).max().unwrap_or(0);
        for op in ops {
            if let DiskOp::Rename { to: DataFile::Segment(number), .. } = op {
                self.highest.insert(*number, 0);
            } else if let DiskOp::Write { file: DataFile::Segment(number), .. } = op {
                self.highest.entry(*number).and_modify(|highest| *highest = last.max(*highest));
            }
        }
    }

    /// B1: a batch that names a new snapshot removes the old one and the segments that it covers.
    /// The next segment is allocated once, when the current one is half full. The kept snapshots
    /// take no more space than the log between them.
    pub(super) fn b1_synced(&mut self, disk: &Disk, ops: &[DiskOp]) -> Verdict {
        let mut end = None;
        for op in ops {
            match *op {
                DiskOp::Create { file, len } => {
                    let is_new = self.allocated.replace((file, len)) != Some((file, len));
                    hold!("B1", is_new, "{file:?} is allocated twice");
                }
                DiskOp::Write { file: DataFile::Segment(number), offset, ref bytes } => {
                    end = Some((number, offset as usize + bytes.len()));
                }
                DiskOp::Keep { file: file @ DataFile::Snapshot(_), grown } => {
                    self.grown = self.grown.saturating_add(grown.unwrap_or(u64::MAX));
                    let Some((_, kept)) = disk.kept().find(|it| it.0 == file) else { continue };
                    let grown = std::mem::take(&mut self.grown);
                    hold!("B1", grown >= kept.len() as u64, "{file:?} is kept after {grown} B");
                }
                _ => {}
            }
        }
        if let Some((number, end)) = end {
            let len = disk.read(&DataFile::Segment(number).name()).map_or(0, <[u8]>::len);
            let has_next =
                self.allocated.is_some_and(|it| it.0 == DataFile::SegmentTemp(number + 1));
            hold!("B1", has_next == (2 * end > len), "at {end} of {len} B, a spare is {has_next}");
        }
        if self.replaced.is_empty() {
            return Ok(());
        }
        let segments: Vec<u64> = files(disk)
            .filter_map(
                |file| if let DataFile::Segment(number) = file { Some(number) } else { None },
            )
            .collect();
        let oldest = segments.iter().min().filter(|_| segments.len() > 1);
        let covered =
            oldest.filter(|it| self.highest.get(it).is_some_and(|it| *it <= self.snapshot));
        let old = self.replaced.drain(..).find(|it| disk.exists(&DataFile::Snapshot(*it).name()));
        hold!(
            "B1",
            covered.is_none() && old.is_none(),
            "segment {covered:?} or snapshot {old:?} is left"
        );
        Ok(())
    }
}

/// S25, on a copy of a directory that was just opened with `log`: if the snapshot or a full segment
/// is lost, cut short or corrupt, recovery fails or finds the same log. It also refuses the
/// directory of another node.
pub(super) fn s25_damage_is_detected(disk: &Disk, log: &Recovered, rng: &mut Rng) -> Verdict {
    let (mut segments, mut others) = (BTreeMap::new(), Vec::new());
    for file in files(disk) {
        match (file, disk.read(&file.name())) {
            (DataFile::Segment(number), Some(bytes)) => {
                drop(segments.insert(number, bytes.to_vec()))
            }
            _ => others.push(file),
        }
    }
    let numbers: Vec<u64> = segments.keys().copied().collect();
    let (number, damage) = (pick(rng, &numbers), rng.below(8));
    let is_full = numbers.last() != Some(&number);
    let mut owner = ExpectedOwner { group: GROUP, node: log.node, others: Vec::new() };
    let Some(bytes) = segments.get_mut(&number) else { return Ok(()) };
    let place = rng.below(bytes.len() as u64) as usize;
    match damage {
        0 => (owner.node, owner.others) = (NodeId(99), vec![log.node]),
        1 => owner.group = GroupId(2),
        2 if log.meta.is_some() => others.clear(),
        3 => bytes.truncate(place),
        4 if is_full => drop(segments.remove(&number)),
        5.. if is_full => bytes[place] ^= 1 << rng.below(8),
        _ => return Ok(()),
    }
    let Ok(found) = recover(&owner, &segments, &others) else { return Ok(()) };
    let is_same = found.is_some_and(|it| {
        let found = it.recovered;
        (&found.entries, &found.meta, found.hard_state) == (&log.entries, &log.meta, log.hard_state)
    });
    hold!("S25", is_same && damage > 3, "damage {damage} to segment {number} goes unnoticed");
    Ok(())
}
