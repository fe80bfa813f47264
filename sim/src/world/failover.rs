//! L25: a healthy cluster replaces its leader quickly, even just after all its disks have stalled.

use super::World;
use super::event::{OperatorAction, SimEvent};
use crate::check::{Violation, hold};

/// How long the disks are slow.
const STALL_MICROS: u64 = 1_000_000;
/// When the leader dies, counted from the start of the stall. Every node still remembers it then.
const KILL_MICROS: u64 = 3_000_000;
/// L25's time limit. It allows for several split votes.
const ELECTION_MICROS: u64 = 4_000_000;
/// The time for the old leader and the workers to reconnect, before the other checks continue.
const RECOVERY_MICROS: u64 = 10_000_000;

#[derive(Clone, Copy, Debug)]
pub enum Failover {
    Before,
    Killed { node: usize, at: u64 },
    Elected { at: u64 },
}

impl World {
    pub(super) fn stall_all_disks(&mut self) {
        let slow = self.rng.degradation.range(300_000, 600_000);
        self.note(0, "all disks stall", [slow, 0, 0]);
        self.nodes.iter_mut().for_each(|node| node.log.slow_micros = slow);
    }

    /// Advances the failover that follows the stall at `since`. Returns whether it is over.
    pub(super) fn l25_failover_is_quick(
        &mut self,
        since: u64,
        stage: Failover,
    ) -> Result<bool, Violation> {
        let leader = self.nodes.iter().position(|it| it.is_up() && it.leads_since.is_some());
        let next = match (stage, leader) {
            (Failover::Before, _) if self.at - since < STALL_MICROS => {
                self.fragile_submit();
                stage
            }
            (Failover::Before, Some(node)) if self.at - since >= KILL_MICROS => {
                self.node_crash(node, false);
                Failover::Killed { node, at: self.at }
            }
            (Failover::Before, _) => {
                self.nodes.iter_mut().for_each(|node| node.log.slow_micros = 0);
                stage
            }
            (Failover::Killed { node, .. }, Some(_)) => {
                self.agenda.push(self.at + 1, SimEvent::Fault(OperatorAction::Restart(node)));
                Failover::Elected { at: self.at }
            }
            (Failover::Killed { at, .. }, None) => {
                let waited = self.at - at;
                hold!("L25", waited <= ELECTION_MICROS, "no leader {waited} us after its death");
                stage
            }
            (Failover::Elected { at }, _) => return Ok(self.at - at > RECOVERY_MICROS),
        };
        self.degradation.iter_mut().for_each(|odd| odd.failover = next);
        Ok(false)
    }
}
