//! Bit rot. While a node is down, a bit flips in log data that an idle marker covers. The node must
//! detect it and refuse to start (P4.4, S25), and the cluster continues without it.

use super::World;
use super::trace::Probe;

impl World {
    /// May flip a bit in the log of a crashed node. `vouched` is the segment and the length that
    /// its idle marker covers.
    ///
    /// A quorum always stays intact. No bit flips before every node knows the voters, because a
    /// cluster would wait forever for a halted voter's incarnation (P4.1).
    pub(super) fn maybe_flip_bit(&mut self, who: usize, vouched: Option<(String, u64)>) {
        let rotten = self.nodes.iter().filter(|node| node.is_corrupt).count();
        let may = match self.has_membership_changes() {
            true => self.can_wipe(&self.chain.members().now(), who),
            false => {
                let formed = self.nodes.iter().all(|node| node.image.is_formed());
                formed && rotten < (self.config.nodes - 1) / 2
            }
        };
        let (percent, rng) = (self.config.disk.bit_flip_percent, &mut self.rng.disk);
        let may = may && percent > 0;
        let Some((name, end)) = vouched.filter(|_| may) else { return };
        if !rng.chance(percent, 100) {
            return;
        }
        let (place, bit) = (rng.below(end), rng.below(8) as u32);
        if self.nodes[who].disk.flip_bit(&name, place, bit) {
            self.nodes[who].is_corrupt = true;
            self.note(who as u32 + 1, "bit flips", [place, u64::from(bit), 0]);
        }
    }

    /// S25: recovery detects the corruption of synced data.
    pub(super) fn s25_corruption_is_detected(&mut self, who: usize) {
        match self.find_log(who) {
            Err(found) => {
                self.nodes[who].halted = true;
                self.probes.hit(Probe::RotFound);
                self.note(who as u32 + 1, "halts: damaged", [found.detail.len() as u64, 0, 0]);
            }
            Ok(_) => {
                let detail = format!("node {} reads a log in which a synced bit flipped", who + 1);
                self.fail("S25", detail);
            }
        }
    }
}
