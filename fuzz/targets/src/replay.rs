//! Fuzzes `dtask replay` with a real node's segments and snapshots that were then damaged. It must
//! not panic. Unless the checksums were repaired, every state that it shows must be a true one, and
//! it must not blame the damage on the state machine.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use arbitrary::{Arbitrary as _, Result, Unstructured};
use dtask_core::log::DataFile;
use dtask_explain::replay::{Point, Position, Replay, ReplayOptions};
use dtask_sim::world::disk::Disk;

use crate::restart;

/// Enough rounds for several segments and snapshots.
const ROUNDS: u64 = 30;

/// Every file that the node ever had, and the position and digest after each entry.
struct Original {
    files: BTreeMap<DataFile, Vec<u8>>,
    states: Vec<(Position, u128)>,
}

static ORIGINAL: LazyLock<Original> = LazyLock::new(|| {
    let files: BTreeMap<_, _> =
        (0..=ROUNDS).flat_map(|rounds| files_of(&restart::disk_after(rounds))).collect();
    let mut states = Vec::new();
    let mut replay = Replay::new(&files, ReplayOptions::default()).expect("the log is intact");
    while let Some(step) = replay.step().expect("the log is intact") {
        states.push((Position::of(step.state), step.state.digest()));
    }
    let report = replay.report();
    assert!(report.ranges.len() == 1 && report.digests_compared > 1, "{report:?}");
    assert_eq!(report.findings, []);
    drop(replay);
    Original { files, states }
});

fn files_of(disk: &Disk) -> BTreeMap<DataFile, Vec<u8>> {
    let file = |name: &str| Some((DataFile::parse(name)?, disk.read(name)?.to_vec()));
    disk.names().filter_map(file).collect()
}

/// The input selects `from` and `until`, whether to repair the checksums, and then the damage.
pub(crate) fn run(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let (from, until) = (point(&mut u).unwrap_or(None), point(&mut u).unwrap_or(None));
    let repair = Option::<bool>::arbitrary(&mut u).unwrap_or(None);
    let mut disk = Disk::default();
    for (file, bytes) in &ORIGINAL.files {
        disk.create(&file.name());
        disk.append(&file.name(), bytes);
    }
    // If the input ends, the damage done so far stays.
    let _ended = restart::damage_files(&mut disk, &mut u);
    if let Some(link) = repair {
        restart::repair(&mut disk, link);
    }
    let files = files_of(&disk);
    let options = ReplayOptions { from, until, ..ReplayOptions::default() };
    let Ok(mut replay) = Replay::new(&files, options) else { return };
    let is_true = |position: Position, digest| {
        repair.is_some()
            || ORIGINAL.states.get(position.index as usize - 1) == Some(&(position, digest))
    };
    loop {
        match replay.step() {
            Ok(Some(step)) => {
                assert!(is_true(Position::of(step.state), step.state.digest()));
                assert!(!step.trace().is_empty());
            }
            Ok(None) => break,
            Err(error) => return assert!(!error.to_string().is_empty()),
        }
    }
    assert!(repair.is_some() || replay.report().findings.is_empty(), "{:?}", replay.report());
    if let Ok(backup) = replay.into_backup() {
        assert_eq!(backup.head.meta.index, backup.state.applied_index());
        assert!(is_true(Position::of(&backup.state), backup.state.digest()));
    }
}

fn point(u: &mut Unstructured<'_>) -> Result<Option<Point>> {
    let (position, _) = *u.choose(&ORIGINAL.states)?;
    let offset = u.int_in_range(-1..=1)?;
    Ok(match u.int_in_range(0..=3_u8)? {
        0 | 1 => None,
        2 => Some(Point::Index(position.index.saturating_add_signed(offset))),
        _ => Some(Point::Time(position.at.plus_micros(offset))),
    })
}
