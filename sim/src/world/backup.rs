//! Backups under load (P14). Each backup is read back and restored as it leaves a node (S29), and the
//! old cluster must pause when a restored one claims its history database (S30).

use std::time::Duration;

use dtask_core::api::{Reply, Request};
use dtask_core::id::{ClusterId, Ticket};
use dtask_core::log::BackupHeader;
use dtask_core::state::State;

use super::World;
use super::log_thread::snapshot_name;
use super::restored::files::decode_snapshot;
use super::trace::Probe;
use crate::check::members::MemberRole;
use crate::check::{Verdict, Violation, hold};

/// The id of the restored cluster that claims the history database.
pub(super) const RESTORED_CLUSTER: ClusterId = ClusterId(0x4e12);
/// The time within which the old cluster must pause (S30).
const PAUSE_WITHIN_MICROS: u64 = 10_000_000;

impl World {
    /// Requests a backup from a random node.
    pub(super) fn request_backup(&mut self) {
        let node = self.rng.operator.below(self.nodes.len() as u64) as usize;
        self.send_probe(node, Request::Backup);
    }

    /// Checks a backup that a node sends, and completes the client's request. `file` is the index of
    /// the snapshot and the encoded header.
    pub(super) fn on_backup_sent(&mut self, who: usize, ticket: Ticket, file: (u64, &[u8])) {
        let asked_at = self.calls.get_mut(ticket).map(|call| call.sent_at);
        if let Err(violation) = self.s29_backup_can_be_restored(who, asked_at, file) {
            return self.violate(violation);
        }
        self.send_reply(who, ticket, Reply::BackupChunk { data: Default::default(), end: true });
    }

    /// S30, at the end of some seeds: a restore claims the database while the old cluster is still
    /// running, or before it regains its quorum.
    pub(super) fn s30_superseded_cluster_pauses(&mut self) -> Verdict {
        if !self.rng.history.chance(1, 4) || self.is_split() {
            return Ok(());
        }
        let lost = self.lose_majority()?;
        self.history.set_owner(RESTORED_CLUSTER);
        lost.into_iter().for_each(|who| self.node_start(who));
        self.history_reset();
        let until = self.at + PAUSE_WITHIN_MICROS;
        let is_paused = |world: &Self| world.chain.state().pause_of("").is_some();
        self.run_until(|world| is_paused(world) || world.at > until);
        hold!(
            "S30",
            is_paused(self),
            "the cluster keeps running after a restore claimed its database"
        );
        self.probes.hit(Probe::GavePlace);
        if self.degradation.is_none() { self.wait_for_doctor() } else { Ok(()) }
    }

    /// Whether a restored cluster has claimed the history database.
    pub(super) fn is_superseded(&self) -> bool {
        self.history.claim().is_some_and(|(owner, _)| owner == RESTORED_CLUSTER)
    }

    /// Cuts the power of all nodes but one, if they are a majority, and recovers the remaining node.
    /// Returns the nodes that lost power.
    fn lose_majority(&mut self) -> Result<Vec<usize>, Violation> {
        let table = self.chain.members().now();
        let mut lost: Vec<usize> =
            self.core.iter().copied().filter(|&who| self.nodes[who].is_up()).collect();
        let left = lost.remove(self.recovery.rng.below(lost.len() as u64) as usize);
        let voting = table.all(MemberRole::Voter).filter(|who| lost.contains(who)).count();
        if 2 * voting <= table.all(MemberRole::Voter).count()
            || self.degradation.is_some_and(|it| it.last_corrupted > 0)
        {
            return Ok(Vec::new());
        }
        lost.iter().for_each(|&who| self.node_crash(who, true));
        self.wait_for_doctor()?;
        self.node_crash(left, false);
        self.recover(left)?;
        self.probes.hit(Probe::MajorityBack);
        Ok(lost)
    }

    /// S29: a backup has everything that was acknowledged before it was requested. A cluster that is
    /// restored from it issues no fencing token that the old one has issued or soon will.
    fn s29_backup_can_be_restored(
        &mut self,
        who: usize,
        asked_at: Option<u64>,
        (index, head): (u64, &[u8]),
    ) -> Verdict {
        let broken = |why: String| Violation::new("S29", format!("node {}: {why}", who + 1));
        let mut damaged = head.to_vec();
        damaged[self.at as usize % head.len()] ^= 1;
        hold!("S29", BackupHeader::decode(&damaged).is_err(), "a corrupt header is accepted");
        let (head, _) = BackupHeader::decode(head).map_err(|error| broken(error.to_string()))?;
        let Some(file) = self.nodes[who].disk.read(&snapshot_name(index)) else { return Ok(()) };
        let mut state = decode_snapshot(file).map_err(|violation| broken(violation.detail))?;
        hold!("S29", state.applied_index() == head.meta.index, "the header is of another state");
        self.recovery.backup = Some((head, file.to_vec()));
        if let Some(asked_at) = asked_at {
            let ledger = self.chain.ledger();
            let holds = |id: &str| state.find(id).is_some();
            self.promises.s29_backup_has_accepted_tasks(asked_at, ledger, holds)?;
        }
        let now = state.at() + Duration::from_secs(60);
        state.restore(now, "restored").map_err(|error| broken(error.to_string()))?;
        state.check_consistency().map_err(|error| broken(error.to_string()))?;
        let given = |state: &State| state.attempts_opened();
        hold!(
            "S29",
            given(&state) > given(self.chain.state()) + 1_000_000,
            "a cluster restored from the backup of node {} reuses fencing tokens",
            who + 1
        );
        self.probes.hit(Probe::BackupTaken);
        Ok(())
    }
}
