//! Tests of the data directory on a real file system.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::consensus::{HardState, LogEntry, Membership, SnapshotMeta};
use dtask_core::id::{ClusterId, Incarnation, NodeId};
use dtask_core::log::{LogMetadata, Persist};
use dtask_core::node::Input;

use super::{OpenError, OpenedLog, RaftLogOptions, open};
use crate::ports::Disk as _;

fn options() -> RaftLogOptions {
    RaftLogOptions { segment_bytes: 64 << 10, ..RaftLogOptions::new(NodeId(1), Vec::new()) }
}

fn opened(path: &std::path::Path) -> (OpenedLog, Receiver<Input>) {
    let (answers, inputs) = channel();
    let opened = open(path, &options(), move |input| {
        let _ = answers.send(input);
    });
    (opened.expect("the directory opens"), inputs)
}

fn persist(n: u64, index: u64, size: usize) -> Persist {
    let data = Bytes::from(vec![index as u8; size]);
    Persist {
        n,
        hard_state: HardState { term: 1, vote: 1, commit: index - 1 },
        entries: vec![LogEntry { index, term: 1, conf_change: false, data }],
        metadata: None,
    }
}

fn wait(opened: &mut OpenedLog, n: u64) {
    let until = std::time::Instant::now() + Duration::from_secs(20);
    while *opened.durable.borrow_and_update() < n {
        assert!(std::time::Instant::now() < until, "persist {n} is not durable");
        std::thread::yield_now();
    }
}

#[test]
fn durable_entries_survive_reopening() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = opened(dir.path());
    let incarnation = log.incarnation;
    assert_eq!((log.recovered.boot_count, log.recovered.entries.len()), (1, 0));
    let formed =
        LogMetadata::Formed { cluster: ClusterId(5), voters: vec![(NodeId(1), incarnation)] };
    let fact =
        Persist { n: 1, hard_state: HardState::default(), entries: vec![], metadata: Some(formed) };
    log.store.persist(fact);
    for index in 1..=500 {
        log.store.persist(persist(index + 1, index, 700));
    }
    wait(&mut log, 501);
    drop(log);
    let (log, _) = opened(dir.path());
    assert_eq!(log.incarnation, incarnation);
    assert_eq!(log.recovered.boot_count, 2);
    assert_eq!(log.recovered.entries.len(), 500);
    assert_eq!(log.recovered.hard_state.commit, 499);
    assert_eq!(log.recovered.formed, Some((ClusterId(5), vec![(NodeId(1), incarnation)])));
    assert_ne!(incarnation, Incarnation(0));
}

#[test]
fn snapshot_is_readable_and_frees_old_segments() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, inputs) = opened(dir.path());
    for index in 1..=500 {
        log.store.persist(persist(index, index, 700));
    }
    wait(&mut log, 500);
    let segments = |dir: &std::path::Path| {
        let names = std::fs::read_dir(dir).expect("listed").filter_map(Result::ok);
        names.filter(|name| name.file_name().to_string_lossy().ends_with(".log")).count()
    };
    assert!(segments(dir.path()) > 3);
    log.store.snapshot_write(490, Bytes::from_static(b"state "));
    log.store.snapshot_write(490, Bytes::from_static(b"at 490"));
    log.store.snapshot_finish(490);
    let answers = [
        Input::SnapshotWritten { bytes: 6 },
        Input::SnapshotWritten { bytes: 12 },
        Input::SnapshotSaved { index: 490 },
    ];
    for answer in answers {
        assert_eq!(inputs.recv_timeout(Duration::from_secs(20)), Ok(answer));
    }
    let members = Membership::from_founders(&[(NodeId(1), Incarnation(1))]);
    let meta = SnapshotMeta { index: 490, term: 1, members };
    log.store.persist(Persist {
        n: 501,
        hard_state: HardState { term: 1, vote: 1, commit: 499 },
        entries: vec![],
        metadata: Some(LogMetadata::Compacted(meta.clone())),
    });
    wait(&mut log, 501);
    let mut reading = log.store.snapshot_read(490).expect("in place");
    assert_eq!(reading.next(6).expect("read"), "state ");
    assert_eq!(reading.next(100).expect("read"), "at 490");
    assert!(reading.next(100).expect("read").is_empty());
    assert!(log.store.snapshot_read(7).is_none());
    log.store.snapshot_write(495, Bytes::from_static(b"half"));
    drop(log);
    assert!(segments(dir.path()) <= 2);
    let (log, _) = opened(dir.path());
    assert_eq!(log.recovered.meta, Some(meta));
    assert_eq!(log.recovered.snapshot, [Bytes::from_static(b"state at 490")]);
    assert_eq!(log.recovered.entries.len(), 10);
    assert!(!dir.path().join("snapshot-00000000000001ef.tmp").exists(), "a half one is removed");
}

/// Returns the path of the newest segment and its used length.
fn newest(dir: &std::path::Path) -> (std::path::PathBuf, usize) {
    let names = std::fs::read_dir(dir).expect("listed").filter_map(Result::ok);
    let segments = names.map(|name| name.path());
    let newest = segments.filter(|path| path.extension().is_some_and(|it| it == "log")).max();
    let newest = newest.expect("a segment");
    let used = std::fs::read(&newest).expect("read").iter().rposition(|byte| *byte != 0);
    (newest, used.map_or(0, |last| last + 1))
}

fn flip(file: &std::path::Path, at: usize) {
    let mut bytes = std::fs::read(file).expect("read");
    bytes[at] ^= 1;
    std::fs::write(file, bytes).expect("written");
}

#[test]
fn idle_marker_exposes_damage_in_the_last_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = opened(dir.path());
    log.store.persist(persist(1, 1, 700));
    wait(&mut log, 1);
    let until = std::time::Instant::now() + Duration::from_secs(20);
    // Every byte of the entry is 1. Any data after it is the idle marker.
    let (file, end) = loop {
        let (file, used) = newest(dir.path());
        let bytes = std::fs::read(&file).expect("read");
        let entry = bytes.windows(700).rposition(|window| window.iter().all(|byte| *byte == 1));
        let end = entry.expect("it is durable") + 700;
        if used > end + 8 {
            break (file, end);
        }
        assert!(std::time::Instant::now() < until, "no marker");
        std::thread::yield_now();
    };
    // Copy the file while the log is open, as a killed process would leave it.
    let (copy, life) = (tempfile::tempdir().expect("a directory"), log);
    let copied = copy.path().join(file.file_name().expect("named"));
    std::fs::copy(&file, &copied).expect("copied");
    let whole = open(copy.path(), &options(), |_| ()).expect("whole");
    assert_eq!(whole.recovered.entries.len(), 1);
    drop(whole);
    std::fs::copy(&file, &copied).expect("copied");
    flip(&copied, end - 1);
    let error = open(copy.path(), &options(), |_| ()).expect_err("damaged").to_string();
    assert!(error.contains("a synced record is incomplete"), "{error}");
    drop(life);
}

#[test]
fn closing_marker_exposes_damage_in_the_last_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = opened(dir.path());
    log.store.persist(persist(1, 1, 700));
    wait(&mut log, 1);
    drop(log);
    let (file, _) = newest(dir.path());
    let bytes = std::fs::read(&file).expect("read");
    let entry = bytes.windows(700).position(|window| window.iter().all(|byte| *byte == 1));
    flip(&file, entry.expect("it was durable"));
    let error = open(dir.path(), &options(), |_| ()).expect_err("damaged").to_string();
    assert!(error.contains("a synced record is incomplete"), "{error}");
}

#[test]
fn directory_cannot_be_opened_twice() {
    let dir = tempfile::tempdir().expect("a directory");
    let (log, _) = opened(dir.path());
    let again = open(dir.path(), &options(), |_| ());
    assert!(matches!(again, Err(OpenError::InUse(_))));
    drop(log);
    opened(dir.path());
}

#[test]
fn another_nodes_directory_is_refused_in_one_line() {
    let dir = tempfile::tempdir().expect("a directory");
    opened(dir.path());
    let other = RaftLogOptions { node: NodeId(2), others: vec![NodeId(1)], ..options() };
    let error = open(dir.path(), &other, |_| ()).expect_err("foreign").to_string();
    assert!(error.contains("belongs to node 1, not to node 2"), "{error}");
    assert!(!error.contains('\n'));
}

/// P13.5: a join that is interrupted repeats its request with the same incarnation.
#[test]
fn a_directory_that_joins_keeps_its_incarnation_and_is_given_an_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = RaftLogOptions::new(NodeId(0), Vec::new());
    let begin = || super::prepare_join(dir.path(), &options).expect("the directory opens");
    let incarnation = begin().expect("it belongs to no cluster");
    assert_eq!(begin(), Some(incarnation));
    let founders = vec![(NodeId(1), Incarnation(11))];
    let formed = (ClusterId(7), founders);
    super::record_join(dir.path(), &options, NodeId(4), formed.clone()).expect("it joins");
    assert_eq!(begin(), None);
    // The stored node id wins over the one in the options.
    let (log, _) = opened(dir.path());
    assert_eq!((log.recovered.node, log.incarnation), (NodeId(4), incarnation));
    assert_eq!(log.recovered.formed, Some(formed));
}

#[test]
fn disk_failure_closes_the_channel_without_a_retry() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = opened(dir.path());
    log.store.persist(persist(1, 1, 10));
    wait(&mut log, 1);
    // A directory has the snapshot's name, so the rename fails.
    std::fs::create_dir(dir.path().join("snapshot-0000000000000001.bin")).expect("made");
    log.store.snapshot_write(1, Bytes::from_static(b"x"));
    log.store.snapshot_finish(1);
    let until = std::time::Instant::now() + Duration::from_secs(20);
    while log.durable.has_changed().is_ok() {
        assert!(std::time::Instant::now() < until, "the failure is reported");
        std::thread::yield_now();
    }
    log.store.persist(persist(2, 2, 10));
    drop(log.store);
    assert_eq!(*log.durable.borrow(), 1, "nothing is acknowledged any more");
}

#[test]
fn write_to_a_deleted_log_is_not_acknowledged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = opened(dir.path());
    log.store.persist(persist(1, 1, 700));
    wait(&mut log, 1);
    std::fs::remove_dir_all(dir.path()).expect("ours to delete");
    log.store.persist(persist(2, 2, 700));
    let until = std::time::Instant::now() + Duration::from_secs(20);
    while log.durable.has_changed().is_ok() {
        assert!(std::time::Instant::now() < until, "the log thread continues");
        std::thread::yield_now();
    }
    assert!(*log.durable.borrow() < 2, "a lost write was reported as durable");
}
