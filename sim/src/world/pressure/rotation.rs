//! Rotations of a log. The host decides when they happen, so the simulated cluster has none.

use dtask_core::consensus::{HardState, LogEntry, Membership, SnapshotMeta};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::log::{DataFile, DiskOp, LogIdentity, LogMetadata, LogWriter, Persist};
use dtask_core::rng::Rng;

use crate::check::{Verdict, Violation, hold};
use crate::world::disk::Disk;
use crate::world::log_thread::{GROUP, find_log, finish_ops, perform};

const NODE: NodeId = NodeId(1);
const INCARNATION: Incarnation = Incarnation(1);
const SEGMENT_BYTES: u64 = 16 << 10;
const DATA: [u8; 900] = [b'x'; 900];

/// S158: a power loss during a rotation loses no entry. Once a snapshot covers the entries from
/// before a rotation, no live file has them.
pub(super) fn run(rng: &mut Rng) -> Verdict {
    let mut disk = Disk::default();
    let identity = LogIdentity { group: GROUP, node: NODE, incarnation: INCARNATION };
    LogWriter::create(identity, SEGMENT_BYTES).iter().for_each(|op| perform(&mut disk, op));
    let found = find_log(&disk, NODE)?.ok_or_else(|| Violation::new("S158", "no log"))?;
    let (mut writer, mut ops) = LogWriter::open(&found, SEGMENT_BYTES);
    let (mut last, mut covered) = (0, 0);
    for _ in 0..4 {
        for _ in 0..rng.below(3) * rng.below(12) {
            last += 1;
            let entry =
                LogEntry { index: last, term: 1, conf_change: false, data: (&DATA[..]).into() };
            writer.append(&[Persist { entries: vec![entry], ..record(last) }], &mut ops);
        }
        // The snapshot may be current before the rotation, as on an idle node.
        if rng.chance(1, 2) {
            compact(&mut writer, last, &mut covered, &mut ops);
        }
        ops.drain(..).for_each(|op| perform(&mut disk, &op));
        writer.synced();
        writer.rotate(SEGMENT_BYTES / 2, &mut ops);
        compact(&mut writer, last, &mut covered, &mut ops);
        for op in ops.drain(..) {
            perform(&mut disk, &op);
            let mut crashed = disk.clone();
            crashed.lose_power(rng);
            let end = find_log(&crashed, NODE)?.map(|found| {
                let snapshot = found.recovered.meta.map_or(0, |meta| meta.index);
                snapshot + found.recovered.entries.len() as u64
            });
            hold!("S158", end == Some(last), "after {op:?}, the log ends at {end:?}, not {last}");
        }
        let has_entry = |name: &&str| {
            disk.read(name).is_some_and(|file| file.windows(16).any(|it| it == &DATA[..16]))
        };
        let holder = disk.names().find(has_entry);
        hold!("S158", holder.is_none(), "{holder:?} has an entry from before the rotation");
    }
    Ok(())
}

const fn record(commit: u64) -> Persist {
    let hard_state = HardState { term: 1, vote: 1, commit };
    Persist { n: 0, hard_state, entries: Vec::new(), metadata: None }
}

/// Takes a snapshot at `index`, unless the log has one there.
fn compact(writer: &mut LogWriter, index: u64, covered: &mut u64, ops: &mut Vec<DiskOp>) {
    if std::mem::replace(covered, index) == index {
        return;
    }
    ops.push(DiskOp::Create { file: DataFile::SnapshotTemp(index), len: 8 });
    ops.extend(finish_ops(index));
    let members = Membership::from_founders(&[(NODE, INCARNATION)]);
    let metadata = Some(LogMetadata::Compacted(SnapshotMeta { index, term: 1, members }));
    writer.append(&[Persist { metadata, ..record(index) }], ops);
}
