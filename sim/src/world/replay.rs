//! S80: `dtask replay` reproduces the reference state from each node's kept and live files, after
//! all the crashes, truncations and received snapshots of a run, and also after pruning.

use std::collections::BTreeMap;

use dtask_core::log::{DataFile, KeptLog, Recovered};
use dtask_core::rng::Rng;
use dtask_core::state::State;
use dtask_explain::replay::{Range, Replay, ReplayError, ReplayOptions};

use super::World;
use super::restored::files::ANY_LEVEL;
use super::trace::Probe;
use crate::check::{Verdict, Violation, hold};

/// One seed in this many is checked, because the check applies each node's log twice more.
const SEEDS_PER_CHECK: u64 = 4;

type Files<'a> = BTreeMap<DataFile, &'a [u8]>;

impl World {
    /// S80, at the end of a run. Logs that the simulator has corrupted on purpose are left out.
    pub(super) fn s80_replay_matches_the_log(&mut self) -> Verdict {
        // The choice is random, because the seed's remainder selects the profile.
        let mut rng = Rng::new(self.config.seed).fork("kept log");
        if !rng.chance(1, SEEDS_PER_CHECK) {
            return Ok(());
        }
        for who in 0..self.nodes.len() {
            if self.nodes[who].is_corrupt || self.may_have_diverged(who) {
                continue;
            }
            let log = self.find_log(who)?.map(|log| log.recovered);
            if let Some(log) = log.filter(|log| log.hard_state.commit > 0) {
                for probe in self.check_replay(who, &log, &mut rng)? {
                    self.probes.hit(probe);
                }
            }
        }
        Ok(())
    }

    /// Replays all files of a node whose live files hold `log`, and then the files that remain
    /// under a random size limit.
    fn check_replay(
        &self,
        who: usize,
        log: &Recovered,
        rng: &mut Rng,
    ) -> Result<Vec<Probe>, Violation> {
        let (disk, node, commit) = (&self.nodes[who].disk, who + 1, log.hard_state.commit);
        let live = disk.names().filter_map(|name| Some((DataFile::parse(name)?, disk.read(name)?)));
        let (live, mut kept): (Files<'_>, Files<'_>) = (live.collect(), disk.kept().collect());

        let ranges = self.replay(who, &live, &kept)?;
        let mut reached = 0;
        for Range { first, last } in &ranges {
            // A snapshot's file can also be ahead of the commit index that the log has recorded.
            let is_excused = first.index == 0
                || reached >= commit
                || disk.received.iter().any(|index| (reached + 1..=first.index).contains(index));
            if !is_excused && first == last {
                // The node saved a leader's snapshot and did not install it.
                continue;
            }
            hold!("S80", is_excused, "node {node} lost entries {} to {}", reached + 1, first.index);
            reached = last.index;
        }
        hold!("S80", reached >= commit, "the replay of node {node} ends at {reached} of {commit}");

        let mut probes = Vec::new();
        let has_segment =
            |files: &Files<'_>| files.keys().any(|it| matches!(it, DataFile::Segment(_)));
        probes.extend(has_segment(&kept).then_some(Probe::ReplayedKeptLog));
        probes.extend((ranges.len() > 1).then_some(Probe::ReplayedAcrossGap));

        let mut listing = KeptLog::default();
        live.iter().for_each(|(file, bytes)| listing.add_live(*file, bytes));
        kept.iter().for_each(|(file, bytes)| listing.add_kept(*file, bytes.len() as u64, bytes));
        let limit = rng.below(listing.bytes() + 1);
        let deleted = listing.excess(limit);
        kept.retain(|file, _| !deleted.contains(file));
        let bytes: u64 = kept.values().map(|bytes| bytes.len() as u64).sum();
        hold!("S80", bytes <= limit, "node {node} keeps {bytes} bytes of {limit}");
        probes.extend(has_segment(&kept).then_some(Probe::ReplayedPrunedLog));

        // Pruning keeps every state from the oldest remaining snapshot on. Earlier states can also
        // remain, with gaps, if that snapshot needs the first segment.
        let pruned = self.replay(who, &live, &kept)?;
        let oldest = kept.keys().find_map(|file| match file {
            DataFile::Snapshot(index) => Some(*index),
            DataFile::Segment(_) | DataFile::SegmentTemp(_) | DataFile::SnapshotTemp(_) => None,
        });
        let current = log.meta.as_ref().map_or(0, |meta| meta.index);
        let start = if deleted.is_empty() { 0 } else { oldest.unwrap_or(current) };
        let from_start = |ranges: &[Range]| -> Vec<(u64, u64)> {
            let rest = ranges.iter().filter(|range| range.last.index >= start);
            rest.map(|range| (range.first.index.max(start), range.last.index)).collect()
        };
        let (found, expected) = (from_start(&pruned), from_start(&ranges));
        hold!("S80", found == expected, "pruning leaves node {node} {found:?} of {expected:?}");
        Ok(probes)
    }

    /// Replays the files, and compares every state and term with the committed log.
    fn replay(
        &self,
        who: usize,
        live: &Files<'_>,
        kept: &Files<'_>,
    ) -> Result<Vec<Range>, Violation> {
        let failed = |why| Violation::new("S80", format!("the replay of node {}: {why}", who + 1));
        let refused = |error: ReplayError| failed(error.to_string());
        let compare = |state: &State| {
            let (index, digest) = (state.applied_index(), state.digest());
            self.chain
                .s6_equal_index_equal_digest(who, index, digest)
                .map_err(|it| failed(it.detail))
        };
        let files: Files<'_> =
            kept.iter().chain(live).map(|(file, bytes)| (*file, *bytes)).collect();
        let dedup_capacity = self.config.ended_ids_max;
        let options = ReplayOptions { levels: ANY_LEVEL, dedup_capacity, ..Default::default() };
        let mut replay = Replay::new(&files, options).map_err(refused)?;
        while let Some(step) = replay.step().map_err(refused)? {
            let (index, term) = (step.entry.index, step.entry.term);
            if self.chain.term(index).is_some_and(|committed| committed != term) {
                return Err(failed(format!("entry {index} of term {term} was never committed")));
            }
            compare(step.state)?;
        }
        replay.state().map_or(Ok(()), compare)?;
        let report = replay.report();
        if let Some(finding) = report.findings.first() {
            return Err(failed(finding.to_string()));
        }
        Ok(report.ranges.clone())
    }
}
