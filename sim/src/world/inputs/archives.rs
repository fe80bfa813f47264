//! S80: the data directories in `tests/releases`, which earlier releases wrote, still lead to the
//! states that those releases recorded in their snapshots.

use std::collections::BTreeMap;

use dtask_core::id::NodeId;
use dtask_core::log::{DataFile, ExpectedOwner, LegacyLog, conversion};
use dtask_core::rng::Rng;
use dtask_core::state::{State, snapshot::legacy};
use dtask_explain::replay::{Replay, ReplayOptions};

use crate::check::{Verdict, Violation, hold};
use crate::world::disk::Disk;
use crate::world::log_thread::{GROUP, find_log, perform, perform_some};

/// Clusters of log format 1 and of feature levels 1 to 3. Node 1 has the whole log.
const ARCHIVES: [&[u8]; 4] = [
    include_bytes!("../../../../tests/releases/a33e213/cluster-sqlite.tar.gz"),
    include_bytes!("../../../../tests/releases/e756e8d6/cluster-sqlite.tar.gz"),
    include_bytes!("../../../../tests/releases/dc315614/cluster-sqlite.tar.gz"),
    include_bytes!("../../../../tests/releases/807a88ed/cluster-sqlite.tar.gz"),
];
const GZIP_HEADER_BYTES: usize = 10;

type Files<'a> = BTreeMap<DataFile, &'a [u8]>;

/// In 5 of 12 seeds, replays a log against the snapshots of all nodes. A log of format 1 is
/// then converted, with power losses, and must still have the same entries and state.
pub(super) fn s80_released_directory_opens(rng: &mut Rng) -> Verdict {
    let Some(&release) = [0, 0, 1, 2, 3].get(rng.below(12) as usize) else { return Ok(()) };
    let tar = miniz_oxide::inflate::decompress_to_vec(&ARCHIVES[release][GZIP_HEADER_BYTES..]);
    let (tar, mut files, mut disk) = (tar.map_err(failed)?, Files::new(), Disk::default());
    let (mut rest, text) = (&tar[..], |it| str::from_utf8(it).unwrap_or("").trim_end_matches('\0'));
    // A tar header has 512 bytes, with the path at 0 and the size at 124.
    while let Ok(size) = usize::from_str_radix(text(&rest[124..135]), 8) {
        let (directory, name) = text(&rest[..100]).rsplit_once('/').unwrap_or_default();
        let (is_own, bytes) = (directory == "data/node1", &rest[512..][..size]);
        let file = DataFile::parse(name).filter(|it| is_own || matches!(it, DataFile::Snapshot(_)));
        files.extend(file.map(|file| (file, bytes)));
        if is_own && file.is_some() && release == 0 {
            disk.write(name, 0, bytes);
            disk.sync(name);
            disk.sync_dir();
        }
        rest = &rest[512 + size.next_multiple_of(512)..];
    }
    let digest = replay(&files)?;
    if release > 0 {
        return Ok(());
    }
    let owner = ExpectedOwner { group: GROUP, node: NodeId(1), others: Vec::new() };
    let mut before = None;
    for is_interrupted in [true, true, false] {
        let (mut segments, mut others, mut snapshot) = (BTreeMap::new(), Vec::new(), None);
        for (file, bytes) in live_files(&disk) {
            match file {
                DataFile::Segment(number) => drop(segments.insert(number, bytes)),
                DataFile::Snapshot(index) if legacy::is_legacy(bytes) => {
                    snapshot = Some((index, legacy::convert(bytes).map_err(failed)?));
                    others.push(file);
                }
                _ => others.push(file),
            }
        }
        let is_old = segments.values().any(|it| it.starts_with(&LegacyLog::SIGNATURE));
        let read = || LegacyLog::recover(&owner, &segments, &others, State::convert_legacy_entry);
        let log = is_old.then(read).transpose().map_err(failed)?.flatten();
        before = before.or(log.as_ref().map(|it| it.recovery.recovered.clone()));
        let ops = conversion(log.as_ref(), snapshot.as_ref().map(|it| (it.0, &*it.1)));
        match is_interrupted {
            true => perform_some(&mut disk, &ops, rng),
            false => ops.iter().for_each(|op| perform(&mut disk, op)),
        }
        disk.lose_power(rng);
    }
    let (after, files) = (find_log(&disk, owner.node)?.map(|it| it.recovered), live_files(&disk));
    let [before, after] = [before, after].map(|it| it.map(|it| (it.entries, it.hard_state)));
    let is_same = before.is_some() && before == after && replay(&files)? == digest;
    let is_old = files.values().any(|bytes| legacy::is_legacy(bytes));
    hold!("S80", is_same && !is_old, "the conversion of format 1 changes the log or the state");
    Ok(())
}

fn live_files(disk: &Disk) -> Files<'_> {
    disk.names().filter_map(|name| Some((DataFile::parse(name)?, disk.read(name)?))).collect()
}

/// Returns the final digest. Every snapshot on the way must match.
fn replay(files: &Files<'_>) -> Result<Option<u128>, Violation> {
    let mut replay = Replay::new(files, ReplayOptions::default()).map_err(failed)?;
    while replay.step().map_err(failed)?.is_some() {}
    let report = replay.report();
    let is_right = report.findings.is_empty() && report.ranges.len() == 1;
    hold!("S80", is_right, "the replay of a released log gives {report:?}");
    Ok(replay.state().map(State::digest))
}

fn failed(why: impl std::fmt::Display) -> Violation {
    Violation::new("S80", format!("a released data directory does not open: {why}"))
}
