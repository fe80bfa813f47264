//! Tests that recovery after any crash returns all acknowledged records and nothing invalid.

use alloc::vec::Vec;

use proptest::prelude::*;

use super::disk::CrashDisk;
use super::model::{IDENTITY, LogModel, owner};
use crate::log::{DiskOp, LogMetadata, LogWriter, RecoveredLog, recover};
use crate::rng::Rng;

const SEGMENT: u64 = 10_000;

fn reopen(disk: &CrashDisk) -> Option<RecoveredLog> {
    recover(&owner(), &disk.segments(), &disk.others()).expect("nothing is damaged")
}

/// Opens the log and appends `groups` batches, but stops after `budget` disk operations. Returns
/// the states that recovery may find, starting with the acknowledged one, and the operations used.
fn run_boot(
    disk: &mut CrashDisk,
    rng: &mut Rng,
    groups: usize,
    mut budget: usize,
) -> (Vec<LogModel>, usize) {
    let mut spent = 0;
    let mut perform = |disk: &mut CrashDisk, ops: &[DiskOp]| {
        for op in ops {
            if budget == 0 {
                return false;
            }
            budget -= 1;
            spent += 1;
            disk.perform(op);
        }
        true
    };
    let Some(found) = reopen(disk) else {
        perform(disk, &LogWriter::create(IDENTITY, SEGMENT));
        return ([LogModel::default()].into(), spent);
    };
    let mut states: Vec<LogModel> = [LogModel::of(&found.recovered)].into();
    let (mut writer, ops) = LogWriter::open(&found, SEGMENT);
    assert_eq!(writer.boot_count(), found.recovered.boot_count);
    if !perform(disk, &ops) {
        return (states, spent);
    }
    writer.synced();
    let mut n = 0;
    for _ in 0..groups {
        let mut model = states.last().expect("one at least").clone();
        let mut group = Vec::new();
        for _ in 0..1 + rng.below(3) {
            n += 1;
            let persist = model.next(n, rng);
            if let Some(LogMetadata::Compacted(meta) | LogMetadata::Reset(meta)) = &persist.metadata
            {
                disk.save_snapshot(meta.index);
            }
            model.apply(&persist);
            states.push(model.clone());
            group.push(persist);
        }
        let mut ops = Vec::new();
        writer.append(&group, &mut ops);
        if !perform(disk, &ops) {
            return (states, spent);
        }
        writer.synced();
        // This state is acknowledged, so recovery must not return an older one.
        states.drain(..states.len() - 1);
    }
    (states, spent)
}

fn run_boots(seed: u64, count: usize) {
    let mut rng = Rng::new(seed);
    let mut disk = CrashDisk::default();
    let mut boot_count = 0;
    for _ in 0..count {
        let budget = rng.below(120) as usize;
        let (states, _) = run_boot(&mut disk, &mut rng, 12, budget);
        disk.crash(&mut rng);
        match reopen(&disk) {
            None => assert_eq!(states, [LogModel::default()], "a made log does not vanish"),
            Some(found) => {
                let recovered = LogModel::of(&found.recovered);
                assert!(
                    states.contains(&recovered),
                    "seed {seed}: recovered {recovered:?}, none of {states:?}"
                );
                assert!(found.recovered.boot_count >= boot_count, "the boot count increases");
                boot_count = found.recovered.boot_count;
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_writes_survive_crashes(seed: u64) {
        run_boots(seed, 8);
    }
}

#[test]
fn repeatedly_interrupted_creation_leaves_a_valid_log() {
    // Each attempt renames the same temporary file that an earlier attempt may have left torn.
    for seed in 0..2_000 {
        let mut rng = Rng::new(seed);
        let mut disk = CrashDisk::default();
        for _ in 0..4 {
            let budget = rng.below(8) as usize;
            run_boot(&mut disk, &mut rng, 0, budget);
            disk.crash(&mut rng);
            reopen(&disk);
        }
    }
}

#[test]
fn acknowledged_writes_survive_a_crash_after_any_operation() {
    for seed in 0..6 {
        let mut first = CrashDisk::default();
        run_boot(&mut first, &mut Rng::new(seed), 0, usize::MAX);
        let (_, total) = run_boot(&mut first.clone(), &mut Rng::new(seed), 20, usize::MAX);
        for budget in 0..=total {
            let mut disk = first.clone();
            let mut rng = Rng::new(seed);
            let (states, _) = run_boot(&mut disk, &mut rng, 20, budget);
            disk.crash(&mut rng);
            let found = reopen(&disk).expect("made before");
            assert!(states.contains(&LogModel::of(&found.recovered)), "seed {seed}, {budget} ops");
        }
    }
}

#[test]
fn truncated_records_of_an_earlier_boot_do_not_reappear() {
    // 1. Boot 1 writes a and b in one batch. The sector of a is lost, but that of b is not.
    // 2. Boot 2 truncates before a, and writes a' of the same length in its position.
    // 3. b is still intact after a', at its correct offset. It must not be recovered.
    let mut disk = CrashDisk::default();
    let mut rng = Rng::new(3);
    run_boot(&mut disk, &mut rng, 0, usize::MAX);
    let found = reopen(&disk).expect("made");
    let (mut writer, ops) = LogWriter::open(&found, SEGMENT);
    ops.iter().for_each(|op| disk.perform(op));
    writer.synced();
    let entry = |index, byte: u8| crate::consensus::LogEntry {
        index,
        term: 1,
        conf_change: false,
        data: alloc::vec![byte; 2_000].into(),
    };
    let hard_state = crate::consensus::HardState { term: 1, vote: 1, commit: 0 };
    let persist =
        |n, entry| crate::log::Persist { n, hard_state, entries: [entry].into(), metadata: None };
    let mut group = Vec::new();
    writer.append(&[persist(1, entry(1, b'a')), persist(2, entry(2, b'b'))], &mut group);
    let DiskOp::Write { file, offset, bytes } = &group[0] else { panic!("a write comes first") };
    let half = bytes.len() / 2;
    disk.perform(&DiskOp::Write {
        file: *file,
        offset: offset + half as u64,
        bytes: bytes.slice(half..),
    });
    disk.perform(&DiskOp::Sync { file: *file });

    let found = reopen(&disk).expect("made");
    assert!(found.recovered.entries.is_empty(), "a torn group is cut");
    let (mut writer, ops) = LogWriter::open(&found, SEGMENT);
    ops.iter().for_each(|op| disk.perform(op));
    writer.synced();
    let mut ops = Vec::new();
    // Together with the opening record, this ends exactly where b begins.
    let mut short = entry(1, b'c');
    short.data = short.data.slice(..2_000 - 80);
    writer.append(&[persist(1, short)], &mut ops);
    ops.iter().for_each(|op| disk.perform(op));
    let found = reopen(&disk).expect("made");
    assert_eq!(found.recovered.entries.len(), 1);
    assert_eq!(found.recovered.entries[0].data[0], b'c');
}
