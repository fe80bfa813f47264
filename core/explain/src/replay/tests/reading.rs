//! Tests of which entries replay reads: commits, gaps, damage, and files that change meanwhile.

use core::cell::Cell;

use super::*;
use crate::replay::{OpenFile, Point};

fn at(point: Point) -> ReplayOptions {
    ReplayOptions { from: Some(point), until: Some(point), ..ReplayOptions::default() }
}

fn newest_segment(files: &Files) -> DataFile {
    *files.keys().rfind(|file| matches!(file, DataFile::Segment(_))).expect("there is a log")
}

/// The offset of the last byte of a segment that is not zero.
fn last_written(segment: &[u8]) -> usize {
    segment.iter().rposition(|byte| *byte != 0).expect("it has a header")
}

#[test]
fn entries_that_a_later_segment_overwrites_are_never_applied() {
    let mut node = Recorder::new();
    node.submit(3);
    let before = newest_segment(&node.files);
    for index in 4..14 {
        let lost = node.entry(&[Command::Create(create("never-committed"))]);
        node.persist(vec![LogEntry { index, ..lost }], None);
    }
    assert!(newest_segment(&node.files) > before);
    let report = node.verify().expect("the log is intact");
    assert_eq!((ranges(&report), report.uncommitted), (vec![(0, 3)], 10));

    node.meta.term += 1;
    node.submit(12);
    node.snapshot(LogMetadata::Compacted);
    let report = node.verify().expect("the log is intact");
    assert_eq!((ranges(&report), report.findings), (vec![(0, 15)], vec![]));
}

#[test]
fn received_snapshot_is_a_gap_and_does_not_commit_the_entries_before_it() {
    let mut node = Recorder::new();
    node.submit(3);
    let lost = node.entry(&[Command::Create(create("never-committed"))]);
    node.persist(vec![lost], None);
    for _ in 0..5 {
        let missed = node.entry(&[]);
        node.apply(&missed);
    }
    node.snapshot(LogMetadata::Reset);
    node.submit(4);
    assert_eq!(ranges(&node.verify().expect("the log is intact")), [(0, 3), (8, 11)]);

    let error = node.replay(&node.files, at(Point::Index(5))).expect_err("it is in the gap");
    let text = format!("{error}");
    assert!(text.contains("gap between entry 3 (") && text.contains("and entry 8 ("), "{text}");
}

#[test]
fn replay_continues_at_the_first_snapshot_after_a_missing_segment() {
    let mut node = Recorder::with_three_snapshots();
    node.files.remove(&DataFile::Segment(2));
    let report = node.verify().expect("a gap is no error");
    assert!(matches!(ranges(&report)[..], [(0, 1..10), (10, 30)]), "{report:?}");
    assert_eq!((report.digests_compared, report.entries_compared), (2, 20));

    node.files.retain(|file, _| matches!(file, DataFile::Segment(_)));
    let report = node.verify().expect("a gap is no error");
    assert!(report.ranges.len() == 1 && report.unreachable >= 20, "{report:?}");

    node.files.remove(&DataFile::Segment(1));
    assert_eq!(node.verify(), Err(ReplayError::NoStart));
}

#[test]
fn incomplete_last_record_ends_the_log() {
    let mut node = Recorder::new();
    node.submit(8);
    let segment = node.files.get_mut(&newest_segment(&node.files)).expect("it exists");
    let end = last_written(segment);
    segment[end - 20..].fill(0);
    assert_eq!(ranges(&node.verify().expect("a torn write is no damage")), [(0, 6)]);
}

#[test]
fn every_damaged_byte_is_reported_with_its_file_and_the_offset_of_its_record() {
    let node = Recorder::with_three_snapshots();
    let file = DataFile::Segment(2);
    for place in (0..=last_written(&node.files[&file])).filter(|it| !(200..4096).contains(it)) {
        let mut files = node.files.clone();
        files.get_mut(&file).expect("it exists")[place] ^= 1;
        let error = node.replay(&files, ReplayOptions::default()).expect_err("it is damaged");
        let ReplayError::Damaged { file: name, offset: Some(offset), .. } = &error else {
            panic!("byte {place}: {error}");
        };
        assert!(*name == file.name() && place - (*offset as usize) < 400, "byte {place}: {error}");
    }
}

#[test]
fn damaged_snapshot_is_not_reported_as_a_difference() {
    let mut node = Recorder::with_three_snapshots();
    let snapshot = node.files.get_mut(&DataFile::Snapshot(20)).expect("it exists");
    let payload = snapshot.windows(7).position(|it| it == b"payload").expect("it has tasks");
    snapshot[payload] ^= 1;
    let error = node.verify().expect_err("it is damaged");
    assert!(
        format!("{error}").starts_with("snapshot-0000000000000014.bin is damaged: "),
        "{error}"
    );
    node.replay(&node.files, at(Point::Index(15))).expect("it ends before that file");
}

/// Serves `stale` for the first `stale_opens` opens of `file`, and the node's files otherwise.
struct Changing<'a> {
    files: &'a Files,
    file: DataFile,
    stale: Option<Vec<u8>>,
    stale_opens: Cell<u32>,
}

impl LogFiles for Changing<'_> {
    fn list(&self) -> Result<Vec<DataFile>, ReplayError> {
        self.files.list()
    }

    fn open(&self, file: DataFile) -> Result<Option<Box<dyn OpenFile + '_>>, ReplayError> {
        if file != self.file || self.stale_opens.get() == 0 {
            return self.files.open(file);
        }
        self.stale_opens.set(self.stale_opens.get() - 1);
        Ok(self.stale.as_deref().map(|bytes| Box::new(bytes) as Box<dyn OpenFile>))
    }
}

#[test]
fn records_that_are_appended_during_a_read_are_not_damage() {
    let mut node = Recorder::new();
    node.submit(1);
    let file = DataFile::Segment(1);
    let mut stale = node.files[&file].clone();
    // The reader passed the first record before it was written, and then saw the later ones.
    stale[4096..4096 + 80].fill(0);
    node.submit(5);
    let changing = |opens| {
        let stale = Some(stale.clone());
        Changing { files: &node.files, file, stale, stale_opens: Cell::new(opens) }
    };
    assert_eq!(node.replay(&changing(2), ReplayOptions::default()), node.verify());
    let lasting = node.replay(&changing(u32::MAX), ReplayOptions::default());
    assert!(matches!(lasting, Err(ReplayError::Damaged { offset: Some(4096), .. })), "{lasting:?}");
}

#[test]
fn any_file_may_be_deleted_after_it_was_listed() {
    let node = Recorder::with_three_snapshots();
    for &file in node.files.keys() {
        let files =
            Changing { files: &node.files, file, stale: None, stale_opens: u32::MAX.into() };
        let report = node.replay(&files, ReplayOptions::default()).expect("it is no error");
        assert_eq!(report.findings, [], "{file:?}");
        assert_eq!(ranges(&report).last().map(|range| range.1), Some(30), "{file:?}");
    }
}

#[test]
fn segments_of_another_log_are_refused() {
    let mut node = Recorder::with_three_snapshots();
    let mut other = Files::new();
    perform(&mut other, LogWriter::create(LogIdentity::default(), SEGMENT_BYTES));
    node.files.extend(other);
    assert!(matches!(node.verify(), Err(ReplayError::MixedLogs { .. })));
}

#[test]
fn entry_of_an_unknown_level_is_refused() {
    let mut node = Recorder::new();
    let data = EntryBuilder::new(9, Timestamp::from_seconds(EPOCH)).finish();
    node.meta.index = 1;
    node.persist(vec![LogEntry { index: 1, term: 1, conf_change: false, data }], None);
    let error = node.verify().expect_err("the level is unknown");
    assert!(
        matches!(&error, ReplayError::Unsupported(text) if text.contains("level 9")),
        "{error}"
    );
}

#[test]
fn backup_at_every_index_and_time_has_the_state_term_and_members_of_that_entry() {
    let mut node = Recorder::new();
    let mut metas = Vec::new();
    for index in 1..=24 {
        node.meta.term += u64::from(index % 5 == 0);
        let mut entry = node.entry(&[Command::Create(create(&format!("task{index}")))]);
        if index % 7 == 0 {
            // Sets the number of voters, in the encoding of docs/internals/storage.md.
            let (base, seats) = (node.meta.members.changes, [3_u64, 5][index as usize / 7 % 2]);
            let change = [&[0x22, 17, 4][..], &base.to_le_bytes(), &seats.to_le_bytes()];
            (entry.conf_change, entry.data) = (true, change.concat().into());
        }
        node.persist(vec![entry.clone()], None);
        node.apply(&entry);
        metas.push(node.meta.clone());
        if index % 8 == 0 {
            node.snapshot(LogMetadata::Compacted);
        }
    }
    assert_eq!(node.meta.members.changes, 3);
    for meta in metas {
        let time = Point::Time(Timestamp::from_seconds(EPOCH + meta.index as i64));
        // A membership change has no time, so a time also selects a change that follows its entry.
        let times = (meta.index % 7 != 6 && meta.index % 7 != 0).then_some(time);
        for point in times.into_iter().chain([Point::Index(meta.index)]) {
            let mut replay = Replay::new(&node.files, at(point)).expect("the log is intact");
            while replay.step().expect("the log is intact").is_some() {}
            assert!(replay.report().entries <= 9, "it starts at the nearest snapshot");
            let backup = replay.into_backup().expect("the members are known");
            assert_eq!(backup.state.digest(), node.digests[&meta.index], "{point}");
            assert_eq!((backup.head.cluster, &backup.head.meta), (ClusterId(9), &meta), "{point}");
        }
    }
}

#[test]
fn point_outside_the_log_is_refused_with_the_nearest_end() {
    let mut node = Recorder::with_three_snapshots();
    let time = |second| Point::Time(Timestamp::from_seconds(EPOCH + second));
    let refusal = |node: &Recorder, point| {
        format!("{}", node.replay(&node.files, at(point)).expect_err("it is outside"))
    };
    assert!(refusal(&node, time(0)).ends_with("starts at entry 1 (2026-01-01T00:00:01Z)"));
    for late in [time(31), Point::Index(31)] {
        assert!(refusal(&node, late).ends_with("ends at entry 30 (2026-01-01T00:00:30Z)"));
    }
    node.files.remove(&DataFile::Segment(1));
    for early in [time(9), Point::Index(9)] {
        assert!(refusal(&node, early).ends_with("starts at entry 10 (2026-01-01T00:00:10Z)"));
    }
}
