//! Replays the crashed simulator runs in `sim/recordings` with the current `apply`. A digest that
//! differs means that the rules of a frozen feature level have changed, so an upgraded node would
//! reach another state than the release that wrote the log.

#[path = "../../sim/src/recording.rs"]
pub mod recording;

use std::collections::BTreeSet;
use std::fs;

use recording::Recording;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sim/recordings");

fn replay_level(level: u32) {
    let files = fs::read_dir(format!("{DIRECTORY}/level{level}")).expect("a directory");
    let files = Vec::from_iter(files.map(|file| file.expect("a directory entry").path()));
    assert!(!files.is_empty(), "level {level} has no recordings");
    for path in files {
        let recording = Recording::decode(&fs::read(&path).expect("a readable file"));
        let (mut seen, mut reached) = (BTreeSet::new(), 0);
        for who in 0..recording.disks.len() {
            let last = recording.replay(who, |entry, state| {
                assert_eq!(
                    Some(state.digest() as u64),
                    recording.digests.get(&entry).copied(),
                    "the digest of node {} after the index and term {entry:?} in {path:?}",
                    who + 1
                );
                seen.insert(entry);
            });
            reached = reached.max(last.level());
        }
        assert_eq!((seen.len(), reached), (recording.digests.len(), level), "{path:?}");
    }
}

#[test]
fn level_1_logs_give_the_recorded_digests() {
    replay_level(1);
}

#[test]
fn level_2_logs_give_the_recorded_digests() {
    replay_level(2);
}

#[test]
fn level_3_logs_give_the_recorded_digests() {
    replay_level(3);
}

#[test]
fn level_4_logs_give_the_recorded_digests() {
    replay_level(4);
}
