//! The conversion from format 1 loses nothing, wherever the process is killed or the power fails.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::disk::CrashDisk;
use super::model::{IDENTITY, LogModel, members, owner};
use crate::consensus::SnapshotMeta;
use crate::cursor::Put;
use crate::id::ClusterId;
use crate::log::{
    DataFile, DiskOp, LegacyLog, LogWriter, RecoverError, RecoveredLog, conversion, recover,
};
use crate::rng::Rng;

const SEGMENT: u64 = 10_000;
const SNAPSHOT_INDEX: u64 = 7;
const OLD_SNAPSHOT: &[u8] = &[1; 900];
const NEW_SNAPSHOT: &[u8] = &[2; 1_300];

/// Stands in for the real conversion of an entry. Applying it twice gives a different result.
fn convert_entry(data: &[u8]) -> Bytes {
    [data, b"+"].concat().into()
}

fn perform(disk: &mut CrashDisk, ops: &[DiskOp]) {
    ops.iter().for_each(|op| disk.perform(op));
}

fn recovered(disk: &CrashDisk) -> Result<Option<RecoveredLog>, RecoverError> {
    recover(&owner(), &disk.segments(), &disk.others())
}

/// Builds a directory of format 1, and returns it with the contents expected after the conversion.
/// Records without a snapshot fact are the same in both formats, so only headers are rewritten.
fn legacy_directory(records: u64, rng: &mut Rng) -> (CrashDisk, LogModel) {
    let mut disk = CrashDisk::default();
    let meta = SnapshotMeta { index: SNAPSHOT_INDEX, term: 1, members: members(&[1, 2, 3]) };
    let founders = meta.members.nodes.iter().map(|node| (node.id, node.incarnation)).collect();
    perform(&mut disk, &conversion(None, Some((SNAPSHOT_INDEX, &[OLD_SNAPSHOT.into()]))));
    perform(&mut disk, &LogWriter::restore(IDENTITY, (ClusterId(9), founders), meta, SEGMENT));
    let found = recovered(&disk).expect("the log is intact").expect("there is a log");
    let mut model = LogModel::of(&found.recovered);
    let (mut writer, mut ops) = LogWriter::open(&found, SEGMENT);
    for n in 0..records {
        let persist = model.next(n, rng);
        if persist.metadata.is_none() {
            model.apply(&persist);
            writer.append(&[persist], &mut ops);
        }
    }
    perform(&mut disk, &ops);
    for (number, segment) in disk.segments() {
        let (file, bytes) = (DataFile::Segment(number), legacy_header(&segment));
        perform(&mut disk, &[DiskOp::Write { file, offset: 0, bytes }, DiskOp::Sync { file }]);
    }
    disk.perform(&DiskOp::SyncDir);
    for entry in &mut model.entries {
        entry.data = convert_entry(&entry.data);
    }
    (disk, model)
}

fn legacy_header(segment: &[u8]) -> Bytes {
    let mut header = segment[..144 + 3 * 16].to_vec();
    header[8] = 1;
    header[16..20].fill(0);
    [3, 0, 0, 0].into_iter().for_each(|count| header.put_u32(count));
    [0, 1, 2, 3].into_iter().for_each(|flag_or_id| header.put_u64(flag_or_id));
    header.resize(4096, 0);
    let crc = crc32c::crc32c(&header);
    header[16..20].copy_from_slice(&crc.to_le_bytes());
    header.into()
}

/// Starts as a node does, but stops after `budget` operations. Returns whether it finished.
fn start(disk: &mut CrashDisk, expected: &LogModel, budget: usize) -> bool {
    let log = match recovered(disk) {
        Err(RecoverError::Version { version: LegacyLog::VERSION, .. }) => {
            LegacyLog::recover(&owner(), &disk.segments(), &disk.others(), convert_entry)
                .expect("the old log is intact")
        }
        _ => None,
    };
    let snapshot = disk.read(DataFile::Snapshot(SNAPSHOT_INDEX));
    let is_old = snapshot == OLD_SNAPSHOT;
    assert!(is_old || snapshot == NEW_SNAPSHOT, "the snapshot is torn");
    assert!(is_old || log.is_none(), "a33e213 would find its log beside a new snapshot");
    let pieces: Vec<Bytes> = NEW_SNAPSHOT.chunks(700).map(Bytes::from).collect();
    let ops = conversion(log.as_ref(), is_old.then_some((SNAPSHOT_INDEX, &*pieces)));
    perform(disk, &ops[..budget.min(ops.len())]);
    let Some(budget) = budget.checked_sub(ops.len()) else { return false };
    let found = recovered(disk).expect("the new log is intact").expect("there is a log");
    assert_eq!(LogModel::of(&found.recovered), *expected);
    assert_eq!(found.recovered.incarnation, IDENTITY.incarnation);
    assert!(found.recovered.boot_count >= 2, "the boot count of a33e213 is not used again");
    let (_, ops) = LogWriter::open(&found, SEGMENT);
    perform(disk, &ops[..budget.min(ops.len())]);
    budget >= ops.len()
}

#[test]
fn crash_at_any_step_of_the_conversion_loses_nothing() {
    for (seed, records) in (0..6).zip([0, 3, 60].into_iter().cycle()) {
        let mut rng = Rng::new(seed);
        let (legacy, expected) = legacy_directory(records, &mut rng);
        assert_eq!(legacy.segments().len() > 1, records == 60);
        let steps = (0..).find(|&budget| start(&mut legacy.clone(), &expected, budget));
        let steps = steps.expect("the conversion ends");
        // Two interruptions in a row, each a kill or a power failure.
        for (first, second) in (0..=steps).flat_map(|a| (0..=steps).map(move |b| (a, b))) {
            let mut disk = legacy.clone();
            for budget in [first, second] {
                start(&mut disk, &expected, budget);
                if rng.chance(2, 3) {
                    disk.crash(&mut rng);
                }
            }
            assert!(start(&mut disk, &expected, usize::MAX));
            assert_eq!(disk.segments().len(), 1, "the old segments are removed");
            assert_eq!(disk.others(), vec![DataFile::Snapshot(SNAPSHOT_INDEX)]);
            assert_eq!(disk.read(DataFile::Snapshot(SNAPSHOT_INDEX)), NEW_SNAPSHOT);
        }
    }
}

#[test]
fn damage_to_the_last_converted_entry_is_reported() {
    let (mut disk, _) = legacy_directory(60, &mut Rng::new(1));
    let log = LegacyLog::recover(&owner(), &disk.segments(), &disk.others(), convert_entry);
    perform(&mut disk, &conversion(log.expect("the old log is intact").as_ref(), None));
    let (number, segment) = disk.segments().pop_last().expect("the converted segment");
    // The last record is empty and 80 bytes long, so this byte belongs to the record before it.
    let end = segment.iter().rposition(|byte| *byte != 0).expect("it has records");
    let (file, offset) = (DataFile::Segment(number), end - 90);
    let bytes = vec![!segment[offset]].into();
    disk.perform(&DiskOp::Write { file, offset: offset as u64, bytes });
    assert!(matches!(recovered(&disk), Err(RecoverError::Corrupt { .. })));
}
