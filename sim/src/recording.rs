//! The files in `sim/recordings`. Each has the 3 disks of a simulated cluster that lost power under
//! load, and the digest of the state after each entry on them, as a past release computed it.
//!
//! A file is a zlib stream of parts. A part is a line `NAME LENGTH` and then that many bytes, which
//! continue any earlier part of that name. `2/NAME` is a file of node 2. `digests` has the line
//! `DEDUP_CAPACITY COMMITTED_INDEX COMMITTED_TERM`, and then a line `INDEX TERM DIGEST` for each
//! entry. `core/tests/recordings.rs` also includes this module.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::id::{GroupId, NodeId};
use dtask_core::log::{DataFile, ExpectedOwner, Recovered, recover};
use dtask_core::node::index_key;
use dtask_core::state::State;
use dtask_core::state::snapshot::SnapshotLoader;

/// A crashed run. Its methods panic if it is damaged.
#[derive(Debug, Default)]
pub struct Recording {
    pub disks: [BTreeMap<DataFile, Vec<u8>>; 3],
    /// The capacity of the deduplication table, which only a snapshot stores.
    pub dedup_capacity: u64,
    /// The index and term of the last entry that any node had applied.
    pub committed: (u64, u64),
    /// The low 64 bits of the digest after each entry, by index and term.
    pub digests: BTreeMap<(u64, u64), u64>,
}

impl Recording {
    pub fn decode(file: &[u8]) -> Self {
        let all = miniz_oxide::inflate::decompress_to_vec_zlib(file).expect("a zlib stream");
        let (mut rest, mut recording, mut text) = (&all[..], Self::default(), Vec::new());
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let header = str::from_utf8(&rest[..end]).ok().and_then(|it| it.split_once(' '));
            let (name, length) = header.expect("a name and a length");
            let (bytes, later) = rest[end + 1..].split_at(number(length) as usize);
            let part = match name.split_once('/') {
                Some((node, name)) => {
                    let disk = &mut recording.disks[number(node) as usize - 1];
                    disk.entry(DataFile::parse(name).expect("a data file")).or_default()
                }
                None => &mut text,
            };
            part.extend_from_slice(bytes);
            rest = later;
        }
        let mut lines = str::from_utf8(&text).expect("text").lines().map(|line| {
            let numbers = Vec::from_iter(line.split(' ').map(number));
            <[u64; 3]>::try_from(numbers).expect("3 numbers")
        });
        let [dedup_capacity, index, term] = lines.next().expect("a first line");
        let digests = lines.map(|[index, term, digest]| ((index, term), digest)).collect();
        Self { dedup_capacity, committed: (index, term), digests, ..recording }
    }

    /// Recovers the log of the node with the index `who`, and the state that precedes its entries.
    pub fn open(&self, who: usize) -> (Recovered, State) {
        let (disk, mut segments, mut others) = (&self.disks[who], BTreeMap::new(), Vec::new());
        for (file, bytes) in disk {
            match file {
                DataFile::Segment(number) => drop(segments.insert(*number, &bytes[..])),
                _ => others.push(*file),
            }
        }
        let owner =
            ExpectedOwner { group: GroupId(1), node: NodeId(who as u64 + 1), others: vec![] };
        let found = recover(&owner, &segments, &others).expect("a readable log");
        let log = found.expect("a log").recovered;
        let state = match &log.meta {
            Some(meta) => {
                let mut loader = SnapshotLoader::with_levels(Default::default());
                let file = &disk[&DataFile::Snapshot(meta.index)];
                loader.push(file).and_then(|()| loader.finish()).expect("a readable snapshot")
            }
            None => {
                let (_, founders) = log.formed.as_ref().expect("the node is in a cluster");
                State::new(index_key(founders)).with_dedup_capacity(self.dedup_capacity)
            }
        };
        (log, state)
    }

    /// Applies the whole log of a node, including its uncommitted tail. Calls `visit` with the
    /// index, the term and the state of its snapshot, and then of each entry.
    pub fn replay(&self, who: usize, mut visit: impl FnMut((u64, u64), &State)) -> State {
        let (log, mut state) = self.open(who);
        log.meta.iter().for_each(|meta| visit((meta.index, meta.term), &state));
        for entry in log.entries {
            let data = if entry.conf_change { Bytes::new() } else { entry.data };
            state.apply(entry.index, &data, &mut Default::default()).expect("a valid entry");
            visit((entry.index, entry.term), &state);
        }
        state
    }
}

fn number(text: &str) -> u64 {
    text.parse().expect("a number")
}
