//! Degraded nodes (L9). Once the cluster is healthy, one node gets a permanent fault, or the states
//! of all but one diverge. This has its own phase because no time limit would hold among other
//! faults.

use super::World;
use super::config::log_uniform;
use super::event::{OperatorAction, SimEvent};
use super::failover::Failover;
use crate::check::{Violation, hold};

/// The quiet time between the healing and the fault, in which the nodes reconnect.
const AFTER_MICROS: u64 = 6_000_000;
/// L9's time limit: enough to detect the fault, and for several tries to transfer leadership to a
/// node that has caught up.
pub const BOUND_MICROS: u64 = 15_000_000;
/// How long a disk must be slow before it counts as a fault (P3.9).
const SUSTAINED_MICROS: u64 = 3_000_000;

/// The kind of permanent fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DegradationKind {
    /// The wall clock is off by more than the other nodes tolerate (P6.2).
    Clock,
    /// A bit flips between the network and the log, so the node's state diverges (P5.3).
    State,
    /// All running nodes but one diverge, each differently, so no majority agrees.
    Split,
    /// Each sync takes longer than an election timeout (P3.9).
    Disk,
    /// All disks stall for a moment, and then the leader dies (L25). This one does not last.
    Stall,
}

/// A permanent fault, and what the checkers track about it.
#[derive(Clone, Copy, Debug)]
pub struct Degradation {
    pub kind: DegradationKind,
    /// The affected node and the time, once the fault is injected.
    pub injected: Option<(usize, u64)>,
    /// The second affected node of a split.
    pub second_node: Option<usize>,
    /// When a flipped bit first reached an affected node.
    pub flipped: Option<u64>,
    /// The index of the latest corrupted entry.
    pub last_corrupted: u64,
    /// One bit for each node whose state has matched the log's again since that entry.
    pub repaired_nodes: u32,
    /// When the affected nodes last all matched the log again.
    pub repaired_at: Option<u64>,
    /// The node that reported its own divergence, and when.
    pub reported: Option<(usize, u64)>,
    /// How many requests the node has been sent.
    pub asked: u64,
    /// An affected node has since installed a snapshot from another node, which repaired its state.
    pub restored: bool,
    /// How many attempts had been opened when all nodes had to know of the split.
    pub opened: Option<u64>,
    pub failover: Failover,
}

impl World {
    /// Schedules the fault, if all voters are healed so that another can lead.
    pub(super) fn plan_degradation(&mut self) {
        let voters = self.config.nodes;
        // L9 needs new work, which is eventually refused while history is unavailable.
        let refusing = self.config.history.outage_after_heal > 0;
        if self.has_membership_changes() || voters < 3 || self.core.len() < voters || refusing {
            return;
        }
        let is_mild = self.rng.degradation.chance(1, 4);
        if is_mild && self.rng.degradation.chance(1, 2) {
            return;
        }
        let mut kind = [DegradationKind::Clock, DegradationKind::State, DegradationKind::Disk]
            [self.rng.degradation.below(3) as usize];
        let after = AFTER_MICROS + self.rng.degradation.below(4_000_000);
        if is_mild {
            kind = DegradationKind::Stall;
        } else if kind == DegradationKind::State && voters == 3 && self.rng.degradation.chance(1, 3)
        {
            kind = DegradationKind::Split;
        }
        self.degradation = Some(Degradation {
            kind,
            injected: None,
            second_node: None,
            flipped: None,
            last_corrupted: 0,
            repaired_nodes: 0,
            repaired_at: None,
            reported: None,
            asked: 0,
            restored: false,
            opened: None,
            failover: Failover::Before,
        });
        self.agenda.push(self.at + after, SimEvent::Fault(OperatorAction::Degrade));
    }

    /// Injects the fault into the leader or another node.
    pub(super) fn degrade_node(&mut self) {
        let Some(kind) = self.degradation.map(|odd| odd.kind) else { return };
        if !self.flood_is_over() {
            self.agenda.push(self.at + AFTER_MICROS, SimEvent::Fault(OperatorAction::Degrade));
            return;
        }
        let leader = self.nodes.iter().position(|node| node.leads_since.is_some());
        let other = self.rng.degradation.below(self.config.nodes as u64) as usize;
        if kind == DegradationKind::Split {
            return self.split_states(leader);
        }
        let hits_leader = self.rng.degradation.chance(3, 4);
        let who = match kind {
            // A leader receives no entries that could be corrupted.
            DegradationKind::State if leader == Some(other) => (other + 1) % self.config.nodes,
            DegradationKind::State | DegradationKind::Split | DegradationKind::Stall => other,
            DegradationKind::Clock | DegradationKind::Disk if hits_leader => {
                leader.unwrap_or(other)
            }
            DegradationKind::Clock | DegradationKind::Disk => other,
        };
        match kind {
            DegradationKind::Clock => {
                let far = log_uniform(&mut self.rng.degradation, 2_000_000, 600_000_000);
                let step = far as i64 * if self.rng.degradation.chance(1, 2) { 1 } else { -1 };
                self.note(who as u32 + 1, "clock goes wrong", [far, u64::from(step < 0), 0]);
                self.nodes[who].clock.step(step);
            }
            DegradationKind::State | DegradationKind::Split => {
                self.note(who as u32 + 1, "starts to diverge", [0, 0, 0]);
            }
            DegradationKind::Disk => {
                let slow = self.rng.degradation.range(600_000, 3_000_000);
                self.note(who as u32 + 1, "disk goes slow", [slow, 0, 0]);
                self.nodes[who].log.slow_micros = slow;
            }
            DegradationKind::Stall => self.stall_all_disks(),
        }
        if let Some(odd) = &mut self.degradation {
            odd.injected = Some((who, self.at));
        }
    }

    /// L9: a degraded node stops leading, and a diverged state is detected (P5.3). Returns whether
    /// the phase is over.
    pub(super) fn l9_degraded_node_does_not_lead(&mut self) -> Result<bool, Violation> {
        let Some(odd) = self.degradation else { return Ok(true) };
        let Some((who, since)) = odd.injected else { return Ok(false) };
        let kind = odd.kind;
        if kind == DegradationKind::Stall {
            return self.l25_failover_is_quick(since, odd.failover);
        }
        let led = self.nodes[who].leads_since.map_or(0, |from| self.at - from.max(since));
        let limit = BOUND_MICROS + if kind == DegradationKind::Disk { SUSTAINED_MICROS } else { 0 };
        hold!(
            "L9",
            led < limit || kind == DegradationKind::Split,
            "node {} has led for {} s although its {kind:?} is wrong",
            who + 1,
            led / 1_000_000
        );
        let over = match kind {
            DegradationKind::Clock | DegradationKind::Disk | DegradationKind::Stall => {
                self.at - since > limit
            }
            DegradationKind::State => self.l9_divergence_is_detected(who, &odd)?,
            DegradationKind::Split => self.l9_split_cluster_dispatches_nothing()?,
        };
        if !over && kind != DegradationKind::Clock {
            self.fragile_submit();
        }
        Ok(over)
    }
}
