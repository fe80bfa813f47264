//! Fuzzes recovery of the Raft log. Checksums and chain links are optionally repaired, so that the
//! code behind those checks is reached. A recovered log must open, accept a write and recover
//! again.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::consensus::LogEntry;
use dtask_core::id::{GroupId, NodeId};
use dtask_core::log::{
    DataFile, ExpectedOwner, LogMetadata, LogWriter, Persist, RecoveredLog, recover,
};

use crate::disk::{HEADER, LosslessDisk, repair_header, repair_records};
use crate::meter;

/// The memory allowed per input byte: an entry is 24 bytes on disk and about 80 in a growing list.
const FACTOR: usize = 32;

/// The node that opens the directory in every input.
pub(crate) fn owner() -> ExpectedOwner {
    ExpectedOwner { group: GroupId(1), node: NodeId(2), others: Vec::new() }
}

/// A fuzzed data directory. `repair` has flags for headers (1), records (2) and chain links (4).
struct LogCase {
    repair: u8,
    segments: BTreeMap<u64, Vec<u8>>,
    others: Vec<DataFile>,
}

/// The input is 1 byte each for the repair flags, the first segment number and a snapshot index.
/// Segments follow, each with a 16-bit length, its header fields and its records.
fn read(data: &[u8]) -> Option<LogCase> {
    let (&[repair, first, snapshot], mut rest) = data.split_first_chunk::<3>()?;
    let mut segments = BTreeMap::new();
    let mut number = u64::from(first);
    while let Some((len, after)) = rest.split_first_chunk::<2>() {
        let len = usize::from(u16::from_le_bytes(*len)).min(after.len());
        let (bytes, after) = after.split_at(len);
        rest = after;
        let (head, records) = bytes.split_at(bytes.len().min(256));
        let mut segment = head.to_vec();
        segment.resize(HEADER, 0);
        segment.extend_from_slice(records);
        segments.insert(number, segment);
        number += 1;
        if segments.len() == 3 {
            break;
        }
    }
    let others = if snapshot == 0 { vec![] } else { vec![DataFile::Snapshot(u64::from(snapshot))] };
    Some(LogCase { repair, segments, others })
}

/// Recovers the log, opens it, appends to it and recovers it again.
pub(crate) fn run(data: &[u8]) {
    let Some(mut case) = read(data) else { return };
    let mut chain = None;
    for (number, segment) in &mut case.segments {
        if case.repair & 1 != 0 {
            repair_header(segment, *number, case.repair & 4 != 0, &mut chain);
        }
        if case.repair & 2 != 0 {
            repair_records(segment, case.repair & 4 != 0, &mut chain);
        }
    }
    let len: usize = case.segments.values().map(Vec::len).sum();
    let found = meter::bounded(len, FACTOR, || recover(&owner(), &case.segments, &case.others));
    let Ok(Some(found)) = found else { return };
    check_recovered(&found);
    let mut disk = LosslessDisk::holding(case.segments, case.others);
    check_reopen(&mut disk, &found, case.repair != 0);
}

fn check_recovered(found: &RecoveredLog) {
    let recovered = &found.recovered;
    let base = recovered.meta.as_ref().map_or(0, |meta| meta.index);
    for (expected, entry) in (base + 1..).zip(&recovered.entries) {
        assert_eq!(entry.index, expected, "entries follow the snapshot without a gap");
    }
    let last = base + recovered.entries.len() as u64;
    assert!(recovered.hard_state.commit <= last);
    assert!(recovered.hard_state.commit >= base);
}

/// Checks that a second start sees what the first saw, and a third sees what the second wrote.
fn check_reopen(disk: &mut LosslessDisk, found: &RecoveredLog, repaired: bool) {
    let first = disk.segments().keys().next().copied();
    let (mut writer, ops) = LogWriter::open(found, 8_192);
    disk.perform(&ops);
    writer.synced();
    if repaired && disk.segments().keys().next().copied() != first {
        // Recovery trusts a header's summary of the earlier segments. A repaired header may claim
        // anything, and that takes effect once those segments are removed.
        let _ = recover(&owner(), disk.segments(), &disk.others());
        return;
    }
    let Some(again) = recover_again(disk, repaired) else { return };
    let mut expected = found.recovered.clone();
    expected.boot_count += 1;
    assert_eq!(again.recovered, expected);
    let (mut writer, ops) = LogWriter::open(&again, 8_192);
    disk.perform(&ops);
    writer.synced();
    let state = &expected.hard_state;
    let base = expected.meta.as_ref().map_or(0, |meta| meta.index);
    let index = base + expected.entries.len() as u64 + 1;
    let entry = LogEntry {
        index,
        term: state.term,
        conf_change: false,
        data: Bytes::from_static(b"a further entry"),
    };
    let metadata =
        expected.formed.clone().map(|(cluster, voters)| LogMetadata::Formed { cluster, voters });
    let persist = Persist { n: 1, hard_state: *state, entries: vec![entry.clone()], metadata };
    let mut ops = Vec::new();
    writer.append(&[persist], &mut ops);
    disk.perform(&ops);
    let Some(RecoveredLog { recovered: last, .. }) = recover_again(disk, repaired) else { return };
    assert_eq!(last.entries.last(), Some(&entry));
    assert_eq!(last.entries.len(), expected.entries.len() + 1);
    assert_eq!(last.formed, expected.formed);
}

/// Recovers again. Returns `None` if a repaired counter was at its maximum and has now exceeded it.
fn recover_again(disk: &LosslessDisk, repaired: bool) -> Option<RecoveredLog> {
    match recover(&owner(), disk.segments(), &disk.others()) {
        Ok(found) => Some(found.expect("there is a log")),
        Err(error) if repaired && error.to_string().contains("impossibly large") => None,
        Err(error) => panic!("it was opened before: {error}"),
    }
}
