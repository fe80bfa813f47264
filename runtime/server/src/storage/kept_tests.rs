//! Tests of the kept log on a real file system.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::consensus::{HardState, LogEntry, Membership, SnapshotMeta};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::log::DataFile::{Segment, Snapshot};
use dtask_core::log::{DataFile, KEPT_DIRECTORY, LogMetadata, Persist};
use dtask_core::node::Input;

use super::kept::Pruner;
use super::{OpenedLog, RaftLogOptions, is_empty, open, restore};
use crate::ports::Disk as _;

const SEGMENT_BYTES: u64 = 64 << 10;
/// Segment `n` holds the entries from `10 * n - 9` to `10 * n`.
const ENTRY_BYTES: usize = 5_800;
const SNAPSHOT_BYTES: u64 = 1_000;
const UNLIMITED: u64 = u64::MAX;

fn options(keep_bytes: u64) -> RaftLogOptions {
    let base = RaftLogOptions::new(NodeId(1), Vec::new());
    RaftLogOptions { segment_bytes: SEGMENT_BYTES, keep_bytes, keep_reserve_bytes: 0, ..base }
}

fn meta(index: u64) -> SnapshotMeta {
    let members = Membership::from_founders(&[(NodeId(1), Incarnation(1))]);
    SnapshotMeta { index, term: 1, members }
}

/// An open log. Dropping it waits for all writes and for pruning.
struct TestLog {
    log: OpenedLog,
    inputs: Receiver<Input>,
    last: u64,
    n: u64,
}

impl TestLog {
    fn open(path: &Path, options: &RaftLogOptions) -> Self {
        let (sender, inputs) = channel();
        let log = open(path, options, move |input| drop(sender.send(input))).expect("it opens");
        Self { last: log.recovered.hard_state.commit, log, inputs, n: 0 }
    }

    fn persist(&mut self, entries: Vec<LogEntry>, metadata: Option<LogMetadata>) {
        self.n += 1;
        let hard_state = HardState { term: 1, vote: 1, commit: self.last };
        self.log.store.persist(Persist { n: self.n, hard_state, entries, metadata });
    }

    fn append_through(&mut self, last: u64) {
        while self.last < last {
            self.last += 1;
            let data = Bytes::from(vec![7; ENTRY_BYTES]);
            self.persist(
                vec![LogEntry { index: self.last, term: 1, conf_change: false, data }],
                None,
            );
        }
    }

    fn save(&mut self, index: u64, bytes: u64) {
        self.log.store.snapshot_write(index, vec![1; bytes as usize].into());
        self.log.store.snapshot_finish(index);
        let next = || self.inputs.recv_timeout(Duration::from_secs(20)).expect("it is saved");
        while next() != (Input::SnapshotSaved { index }) {}
    }

    fn snapshot(&mut self, index: u64, bytes: u64) {
        self.append_through(index);
        self.save(index, bytes);
        self.persist(Vec::new(), Some(LogMetadata::Compacted(meta(index))));
    }
}

/// Writes segments 1 to 7, and snapshots in the middle of segments 3, 5 and 7.
fn write_log(path: &Path, options: &RaftLogOptions) {
    let mut log = TestLog::open(path, options);
    for index in [25, 45, 65] {
        log.snapshot(index, SNAPSHOT_BYTES);
    }
}

fn files(directory: &Path) -> Vec<DataFile> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| DataFile::parse(entry.file_name().to_str()?));
    let mut files: Vec<_> = files.filter(|it| matches!(it, Segment(_) | Snapshot(_))).collect();
    files.sort_unstable();
    files
}

fn kept(data: &Path) -> Vec<DataFile> {
    files(&data.join(KEPT_DIRECTORY))
}

fn listing(segments: std::ops::Range<u64>, snapshots: &[u64]) -> Vec<DataFile> {
    segments.map(Segment).chain(snapshots.iter().copied().map(Snapshot)).collect()
}

#[test]
fn obsolete_files_move_to_the_kept_log_and_recovery_ignores_them() {
    let dir = tempfile::tempdir().expect("a directory");
    write_log(dir.path(), &options(UNLIMITED));
    assert_eq!(files(dir.path()), listing(7..8, &[65]));
    assert_eq!(kept(dir.path()), listing(1..7, &[25, 45]));
    fs::write(dir.path().join(KEPT_DIRECTORY).join(Segment(6).name()), "damaged").expect("written");
    assert_eq!(TestLog::open(dir.path(), &options(UNLIMITED)).last, 65);
    assert_eq!(kept(dir.path()), listing(1..7, &[25, 45]));
}

#[test]
fn pruning_leaves_the_oldest_snapshot_with_all_its_segments() {
    let from_25 = 4 * SEGMENT_BYTES + 2 * SNAPSHOT_BYTES;
    let from_45 = 2 * SEGMENT_BYTES + SNAPSHOT_BYTES;
    let restarted = tempfile::tempdir().expect("a directory");
    write_log(restarted.path(), &options(UNLIMITED));
    for (limit, expected) in [
        (from_25 + 2 * SEGMENT_BYTES, listing(1..7, &[25, 45])),
        (from_25 + SEGMENT_BYTES, listing(3..7, &[25, 45])),
        (from_25, listing(3..7, &[25, 45])),
        (from_25 - 1, listing(5..7, &[45])),
        (from_45 - 1, Vec::new()),
    ] {
        let running = tempfile::tempdir().expect("a directory");
        write_log(running.path(), &options(limit));
        assert_eq!(kept(running.path()), expected, "running with {limit}");
        drop(TestLog::open(restarted.path(), &options(limit)));
        assert_eq!(kept(restarted.path()), expected, "restarted with {limit}");
    }
}

#[test]
fn limit_of_zero_keeps_nothing_and_deletes_only_log_files() {
    let dir = tempfile::tempdir().expect("a directory");
    write_log(dir.path(), &options(0));
    assert!(!dir.path().join(KEPT_DIRECTORY).exists());
    TestLog::open(dir.path(), &options(UNLIMITED)).snapshot(85, SNAPSHOT_BYTES);
    assert_eq!(kept(dir.path()), listing(7..9, &[65]));
    let notes = dir.path().join(KEPT_DIRECTORY).join("notes.txt");
    fs::write(&notes, "").expect("written");
    drop(TestLog::open(dir.path(), &options(0)));
    assert!(kept(dir.path()).is_empty() && notes.exists());
}

#[test]
fn kept_files_are_deleted_when_free_space_is_below_the_reserve() {
    let dir = tempfile::tempdir().expect("a directory");
    write_log(dir.path(), &options(UNLIMITED));
    Pruner::new(dir.path(), &options(0)).check_space();
    assert_eq!(kept(dir.path()), listing(1..7, &[25, 45]), "the disk has space");
    let short = RaftLogOptions { keep_reserve_bytes: u64::MAX, ..options(UNLIMITED) };
    let mut pruner = Pruner::new(dir.path(), &short);
    pruner.check_space();
    assert_eq!((kept(dir.path()), pruner.period()), (Vec::new(), None));
    assert_eq!(files(dir.path()), listing(7..8, &[65]));
}

#[test]
fn frequent_snapshots_are_thinned_but_a_received_one_is_kept() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut log = TestLog::open(dir.path(), &options(UNLIMITED));
    // The log grows by the size of a snapshot with every third entry.
    let bytes = 3 * ENTRY_BYTES as u64;
    for index in 1..=8 {
        log.snapshot(index, bytes);
    }
    log.save(100, bytes);
    log.last = 100;
    log.persist(Vec::new(), Some(LogMetadata::Reset(meta(100))));
    log.snapshot(101, bytes);
    drop(log);
    assert_eq!(kept(dir.path()), listing(0..0, &[1, 4, 7, 100]));
}

#[test]
fn file_that_cannot_be_kept_is_deleted_and_the_node_continues() {
    let outside = tempfile::tempdir().expect("a directory");
    fs::write(outside.path().join(Snapshot(1).name()), "another node's").expect("written");
    for is_link in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let kept = dir.path().join(KEPT_DIRECTORY);
        let blocked = match is_link {
            true => std::os::unix::fs::symlink(outside.path(), kept),
            false => fs::write(kept, ""),
        };
        blocked.expect("the name is taken");
        write_log(dir.path(), &options(1));
        assert_eq!(files(dir.path()), listing(7..8, &[65]));
        assert_eq!(TestLog::open(dir.path(), &options(1)).last, 65);
    }
    assert_eq!(files(outside.path()), [Snapshot(1)]);
}

#[test]
fn new_and_restored_logs_start_with_an_empty_kept_log() {
    for (is_deleted, is_restored) in [(true, false), (true, true), (false, true)] {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        write_log(old.path(), &options(UNLIMITED));
        // Deleting the files would race with the thread that preallocates the next segment.
        let dir = if is_deleted { &new } else { &old };
        fs::rename(old.path().join(KEPT_DIRECTORY), dir.path().join(KEPT_DIRECTORY))
            .expect("moved");
        assert_eq!(is_empty(dir.path()), is_deleted);
        if is_restored {
            let pieces = [Bytes::from_static(b"state")].into_iter();
            let pending = restore(dir.path(), !is_deleted, NodeId(2), &meta(70), pieces);
            pending.and_then(|it| it.finish()).expect("restored");
        } else {
            super::prepare_join(dir.path(), &options(UNLIMITED)).expect("a new log");
        }
        assert_eq!(kept(dir.path()), []);
    }
}

/// An earlier release that restores into the directory does not know the kept log.
#[test]
fn kept_files_of_another_log_are_deleted_at_the_start() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    write_log(old.path(), &options(UNLIMITED));
    drop(TestLog::open(new.path(), &options(UNLIMITED)));
    fs::rename(old.path().join(KEPT_DIRECTORY), new.path().join(KEPT_DIRECTORY)).expect("moved");
    drop(TestLog::open(new.path(), &options(UNLIMITED)));
    assert_eq!(kept(new.path()), []);
}

#[test]
fn unreadable_entry_does_not_stop_pruning() {
    let dir = tempfile::tempdir().expect("a directory");
    write_log(dir.path(), &options(UNLIMITED));
    let looping = dir.path().join(KEPT_DIRECTORY).join(Segment(99).name());
    std::os::unix::fs::symlink(&looping, &looping).expect("linked");
    Pruner::new(dir.path(), &options(1)).prune();
    assert_eq!(kept(dir.path()), [Segment(99)]);
}
