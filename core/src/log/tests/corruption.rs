//! Tests that recovery detects corruption of acknowledged data and never panics.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::disk::CrashDisk;
use super::model::{IDENTITY, LogModel, members, owner};
use crate::consensus::{HardState, LogEntry, SnapshotMeta};
use crate::id::NodeId;
use crate::log::layout::{HEADER_BYTES, SegmentHeader};
use crate::log::{
    DataFile, DiskOp, ExpectedOwner, LogMetadata, LogWriter, Persist, RecoverError, recover,
};
use crate::rng::Rng;

const SEGMENT: u64 = 7_000;

/// Builds a log of several segments whose last record proves that all earlier ones are durable.
/// Returns the disk and that record's offset in the newest segment.
fn built(seed: u64, groups: usize) -> (CrashDisk, u64) {
    let (disk, _, last) = written(seed, groups);
    (disk, last)
}

fn written(seed: u64, groups: usize) -> (CrashDisk, LogWriter, u64) {
    let mut rng = Rng::new(seed);
    let mut disk = CrashDisk::default();
    LogWriter::create(IDENTITY, SEGMENT).iter().for_each(|op| disk.perform(op));
    let found = recover(&owner(), &disk.segments(), &disk.others())
        .expect("the log is intact")
        .expect("the log exists");
    let mut model = LogModel::of(&found.recovered);
    let (mut writer, ops) = LogWriter::open(&found, SEGMENT);
    ops.iter().for_each(|op| disk.perform(op));
    writer.synced();
    let mut last = 0;
    for n in 1..=groups as u64 {
        let persist = model.next(n, &mut rng);
        model.apply(&persist);
        if let Some(LogMetadata::Compacted(meta) | LogMetadata::Reset(meta)) = &persist.metadata {
            disk.save_snapshot(meta.index);
        }
        let mut ops = Vec::new();
        writer.append(&[persist], &mut ops);
        writer.synced();
        for op in &ops {
            disk.perform(op);
            if let DiskOp::Write { file: DataFile::Segment(_), offset, .. } = op {
                last = *offset;
            }
        }
    }
    (disk, writer, last)
}

#[test]
fn corruption_of_the_last_batch_is_detected_after_a_marker() {
    let (mut disk, mut writer, last) = written(5, 40);
    let mut ops = Vec::new();
    writer.mark(&mut ops);
    ops.iter().for_each(|op| disk.perform(op));
    let (segments, others) = (disk.segments(), disk.others());
    let newest = *segments.keys().next_back().expect("several");
    let marker = ops.iter().find_map(|op| match op {
        DiskOp::Write { file: DataFile::Segment(n), offset, .. } if *n == newest => Some(*offset),
        _ => None,
    });
    let (last, marker) = (last as usize, marker.expect("it stays in this segment") as usize);
    assert!(last < marker);
    let flipped = |at: usize| {
        let mut damaged = segments.clone();
        damaged.get_mut(&newest).expect("named")[at] ^= 1 << (at % 8);
        recover(&owner(), &damaged, &others)
    };
    for at in last..marker {
        assert!(flipped(at).is_err(), "byte {at} of the last group, the marker is at {marker}");
    }
    let whole =
        recover(&owner(), &segments, &others).expect("the log is intact").expect("the log exists");
    for at in marker..used(&segments[&newest]) {
        let found = flipped(at).expect("nothing was acknowledged with it").expect("the log exists");
        assert_eq!(found.recovered.entries, whole.recovered.entries, "byte {at}");
    }
}

#[test]
fn an_idle_log_is_marked_once() {
    let (_, mut writer, _) = written(5, 3);
    assert!(!writer.is_marked());
    let mut ops = Vec::new();
    writer.mark(&mut ops);
    assert!(writer.is_marked() && !ops.is_empty());
    ops.clear();
    writer.mark(&mut ops);
    assert!(ops.is_empty(), "{ops:?}");
}

#[test]
fn every_flipped_byte_of_the_durable_part_is_found() {
    let (disk, last) = built(5, 40);
    let (segments, others) = (disk.segments(), disk.others());
    let whole =
        recover(&owner(), &segments, &others).expect("the log is intact").expect("the log exists");
    assert!(segments.len() > 1, "the test needs several segments");
    let newest = *segments.keys().next_back().expect("several");
    let mut flips = 0;
    for (number, bytes) in &segments {
        let end = if *number == newest { last as usize } else { used(bytes) };
        for at in 0..end {
            let mut damaged = segments.clone();
            let bit = 1 << (at % 8);
            damaged.get_mut(number).expect("named")[at] ^= bit;
            let result = recover(&owner(), &damaged, &others);
            assert!(result.is_err(), "segment {number}, byte {at}: {result:?} of {whole:?}");
            flips += 1;
        }
    }
    assert!(flips > 10_000);
}

/// The length without trailing zeros, which is where a segment's records end.
fn used(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}

#[test]
fn a_zeroed_stretch_of_the_durable_part_is_found() {
    let (disk, last) = built(6, 40);
    let (segments, others) = (disk.segments(), disk.others());
    let newest = *segments.keys().next_back().expect("several");
    for at in (4096..last as usize).step_by(64) {
        let mut damaged = segments.clone();
        damaged.get_mut(&newest).expect("named")[at..last as usize].fill(0);
        assert!(recover(&owner(), &damaged, &others).is_err(), "zeros from {at}");
    }
}

/// A checksum cannot detect a well-formed record with impossible values.
#[test]
fn impossible_numbers_and_invalid_memberships_are_corruption() {
    let whole = SnapshotMeta { index: 9, term: 2, members: members(&[1, 2, 3]) };
    assert_eq!(after_a_reset_to(&whole), Ok(9));
    for meta in [
        SnapshotMeta { members: members(&[]), ..whole.clone() },
        SnapshotMeta { members: members(&[2, 1]), ..whole.clone() },
        SnapshotMeta { term: 0, ..whole.clone() },
        SnapshotMeta { index: 0, ..whole.clone() },
        SnapshotMeta { index: u64::MAX, ..whole },
    ] {
        let result = after_a_reset_to(&meta);
        assert!(matches!(result, Err(RecoverError::Corrupt { .. })), "{meta:?}: {result:?}");
    }
}

/// Upholds S25: records written after such a header would be refused at the next start.
#[test]
fn header_whose_log_ends_before_its_snapshot_is_corruption() {
    for (last_index, sound) in [(9, true), (8, false)] {
        let header = SegmentHeader {
            number: 1,
            identity: IDENTITY,
            len: HEADER_BYTES,
            snapshot: SnapshotMeta { index: 9, term: 2, members: members(&[1]) },
            last_index,
            ..SegmentHeader::default()
        };
        let segments = BTreeMap::from([(1, header.encode())]);
        let found = recover(&owner(), &segments, &[DataFile::Snapshot(9)]);
        let what = "the log ends before its snapshot";
        let file = DataFile::Segment(1).name();
        match found {
            Ok(found) => assert!(sound, "{found:?}"),
            Err(error) => {
                assert!(!sound, "{error}");
                assert_eq!(error, RecoverError::Corrupt { file, at: 120, what });
            }
        }
    }
}

/// Upholds S25: the entries in a snapshot are committed and are never rewritten.
#[test]
fn entry_below_the_snapshot_is_corruption() {
    let meta = SnapshotMeta { index: 9, term: 2, members: members(&[1]) };
    let entry = |index| LogEntry { index, term: 2, ..LogEntry::default() };
    assert_eq!(after_a_reset(&meta, vec![entry(10)]), Ok(9));
    for index in [0, 1, 9] {
        let result = after_a_reset(&meta, vec![entry(index)]);
        assert!(matches!(result, Err(RecoverError::Corrupt { .. })), "{index}: {result:?}");
    }
}

fn after_a_reset_to(meta: &SnapshotMeta) -> Result<u64, RecoverError> {
    after_a_reset(meta, Vec::new())
}

/// Writes one reset record, and returns the commit index that recovery finds.
fn after_a_reset(meta: &SnapshotMeta, entries: Vec<LogEntry>) -> Result<u64, RecoverError> {
    let mut disk = CrashDisk::default();
    LogWriter::create(IDENTITY, SEGMENT).iter().for_each(|op| disk.perform(op));
    let found = recover(&owner(), &disk.segments(), &disk.others())
        .expect("the log is intact")
        .expect("the log exists");
    let (mut writer, ops) = LogWriter::open(&found, SEGMENT);
    ops.iter().for_each(|op| disk.perform(op));
    writer.synced();
    disk.save_snapshot(meta.index);
    let metadata = Some(LogMetadata::Reset(meta.clone()));
    let hard_state = HardState::default();
    let persist = Persist { n: 1, hard_state, entries, metadata };
    let mut ops = Vec::new();
    writer.append(&[persist], &mut ops);
    ops.iter().for_each(|op| disk.perform(op));
    let found = recover(&owner(), &disk.segments(), &disk.others())?;
    Ok(found.expect("the log exists").recovered.hard_state.commit)
}

#[test]
fn missing_segment_or_snapshot_is_reported() {
    let (disk, _) = built(7, 60);
    let (segments, others) = (disk.segments(), disk.others());
    assert!(segments.len() > 1);
    let mut fewer = segments.clone();
    fewer.pop_first();
    let result = recover(&owner(), &fewer, &others);
    assert!(matches!(result, Err(RecoverError::Missing { .. })), "{result:?}");
    let result = recover(&owner(), &segments, &[]);
    assert!(matches!(result, Err(RecoverError::Missing { .. })), "{result:?}");
    let none: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
    assert!(recover(&owner(), &none, &others).is_err(), "snapshots without a log");
}

/// P13.5: a machine that lost its disk rejoins under a different id than its configured one.
#[test]
fn node_id_comes_from_the_directory_unless_it_is_a_peers() {
    let (disk, _) = built(8, 10);
    let started_as = |node| {
        let owner = ExpectedOwner { node, others: vec![NodeId(1), NodeId(3)], ..owner() };
        recover(&owner, &disk.segments(), &disk.others())
    };
    for node in [0, 2, 4] {
        let found = started_as(NodeId(node)).expect("it is its own").expect("it is there");
        assert_eq!(found.recovered.node, NodeId(2));
    }
}

#[test]
fn directory_of_another_node_or_group_is_refused() {
    let (disk, _) = built(8, 10);
    let open = |owner: ExpectedOwner| {
        recover(&owner, &disk.segments(), &disk.others()).expect_err("foreign")
    };
    let others = vec![NodeId(1), NodeId(2)];
    let other = open(ExpectedOwner { node: NodeId(3), others, ..owner() });
    assert_eq!(
        alloc::format!("{other}"),
        "this data directory belongs to node 2, not to node 3; give each node its own directory, \
         or start with --id 2"
    );
    let other = open(ExpectedOwner { group: crate::id::GroupId(9), ..owner() });
    assert!(matches!(other, RecoverError::OtherGroup { .. }));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn truncations_and_garbage_never_panic(seed: u64, cut in 0.0..1.0f64, bytes: Vec<u8>) {
        let (disk, _) = built(seed % 50, 20);
        let mut segments = disk.segments();
        let mut rng = Rng::new(seed);
        for content in segments.values_mut() {
            if rng.chance(1, 2) {
                let len = (content.len() as f64 * cut) as usize;
                content.truncate(len);
            }
            if !content.is_empty() && rng.chance(1, 2) {
                let at = rng.below(content.len() as u64) as usize;
                let end = (at + bytes.len()).min(content.len());
                content[at..end].copy_from_slice(&bytes[..end - at]);
            }
        }
        let _ = recover(&owner(), &segments, &disk.others());
    }
}
