//! Records a crashed run at this release's feature level, for later releases to replay.
//! [`crate::recording`] describes the file.

use dtask_core::log::DataFile;
use dtask_core::member::FeatureLevels;

use super::config::{Config, FaultProfile, log_uniform};
use super::faults::MemberFaults;
use super::{Sabotage, World};
use crate::check::Violation;
use crate::recording::Recording;

/// The disks are interleaved in parts of this size, so that zlib finds the entries that they share.
const PART_BYTES: usize = 2_048;

/// Runs a seed on 3 nodes until `entries` are committed. It then isolates the leader and its
/// successor, so that the logs get different tails, and cuts the power.
pub fn record(seed: u64, entries: u64, has_snapshots: bool) -> Result<Vec<u8>, Violation> {
    let mut config = Config::draw(seed, FaultProfile::Durable);
    (config.nodes, config.members) = (3, MemberFaults::default());
    (config.load.payload_max, config.disk.bit_flip_percent) = (16, 0);
    config.segment_bytes = 16 << 10;
    config.snapshot_log_bytes = if has_snapshots { 40_000 } else { 1 << 40 };
    let before_healing = config.safety_micros - 5_000_000;
    let mut world = World::new(config, Sabotage::Honest);
    world.releases.now.fill(FeatureLevels::SUPPORTED);
    world.releases.change_every = 0;
    world.start();
    world.run_until(|it| it.at >= before_healing || it.chain.len() >= entries);
    for micros in [3_000_000, 400_000] {
        let leaders = (0..3).filter(|who| world.nodes[*who].leads_since.is_some());
        if let Some(leader) = leaders.max_by_key(|who| world.nodes[*who].term()) {
            for other in 0..3 {
                world.net.cut(leader, other, u64::MAX);
                world.net.cut(other, leader, u64::MAX);
            }
        }
        let until = world.at + log_uniform(&mut world.rng.operator, micros / 4, micros);
        world.run_until(|it| it.at >= until);
    }
    (0..3).for_each(|who| world.node_crash(who, true));
    world.failure.take().map_or_else(|| Ok(encode(&world.recording())), Err)
}

impl World {
    fn recording(&self) -> Recording {
        let disks = [0, 1, 2].map(|who| {
            let disk = &self.nodes[who].disk;
            let read = |name| Some((DataFile::parse(name)?, disk.read(name)?.to_vec()));
            disk.names().filter_map(read).collect()
        });
        let committed = (self.chain.len(), self.chain.term(self.chain.len()).unwrap_or(0));
        let dedup_capacity = self.config.ended_ids_max;
        let recording = Recording { disks, dedup_capacity, committed, ..Recording::default() };
        let mut digests = recording.digests.clone();
        for who in 0..3 {
            recording.replay(who, |entry, state| _ = digests.insert(entry, state.digest() as u64));
        }
        Recording { digests, ..recording }
    }
}

fn encode(Recording { disks, dedup_capacity, committed, digests }: &Recording) -> Vec<u8> {
    let mut parts = Vec::new();
    for (who, disk) in disks.iter().enumerate() {
        let own = Vec::from_iter(disk.iter().flat_map(|(file, bytes)| {
            bytes.chunks(PART_BYTES).map(move |part| (format!("{}/{}", who + 1, file.name()), part))
        }));
        let count = own.len();
        parts.extend(own.into_iter().enumerate().map(|(place, it)| ((place << 20) / count, it)));
    }
    parts.sort_by_key(|(share, _)| *share);
    let mut text = format!("{dedup_capacity} {} {}\n", committed.0, committed.1);
    text.extend(digests.iter().map(|((index, term), digest)| format!("{index} {term} {digest}\n")));
    let mut all = Vec::new();
    for (name, bytes) in
        parts.into_iter().map(|it| it.1).chain([("digests".into(), text.as_bytes())])
    {
        all.extend(format!("{name} {}\n", bytes.len()).bytes());
        all.extend(bytes);
    }
    miniz_oxide::deflate::compress_to_vec_zlib(&all, 9)
}
