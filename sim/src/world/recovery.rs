//! Disaster recovery (P14): recovers one node after the loss of a majority, or restores a backup,
//! with or without the history database. It works on copies of the disk and the database, so a seed
//! has many restores while the old cluster keeps running. It runs the same merge as the server.
//!
//! Most restored clusters run for 3 s. In some seeds, one becomes a *shadow*: it stays alive beside
//! the old cluster and receives a copy of every client request.

use dtask_core::id::NodeId;
use dtask_core::log::{BackupHeader, Persist};
use dtask_core::node::Backup;
use dtask_core::rng::Rng;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::state::{ReconcileReport, Reconciler, RestoreError, State};
use dtask_core::time::Timestamp;

use super::World;
use super::call::ClientCall;
use super::config::log_uniform;
use super::history::{HistoryDb, ready};
use super::restored::files::{ANY_LEVEL, broken, decode_snapshot, encode_snapshot, read_disk};
use super::restored::{ContinuedLog, Restored, RestoredCluster, TURNS_PER_SECOND};
use super::trace::Probe;
use crate::check::restore::RestoreBaseline;
use crate::check::{Verdict, Violation, hold};

/// How long a shadow receives requests. It outlasts the shortest lease, so that attempts on the
/// old cluster's workers are lost and retried.
const SHADOW_TURNS: u64 = 16 * TURNS_PER_SECOND;

/// The state of disaster recovery in one seed.
pub(super) struct Recovery {
    pub(super) rng: Rng,
    /// The newest backup, with its snapshot file.
    pub(super) backup: Option<(BackupHeader, Vec<u8>)>,
    /// The kind of restore that is still to become this seed's shadow.
    wanted: Option<ShadowKind>,
    shadow: Option<Shadow>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShadowKind {
    /// A restore of the newest committed state, which a copy of the ledger can continue to check.
    Current,
    /// A restore that applied newer history rows. The ledger cannot follow it, because rows omit
    /// data such as checkpoints, and the rebuilt runs have new serials.
    Reconciled,
}

/// A restored cluster that receives the workload of the old one.
struct Shadow {
    cluster: RestoredCluster,
    /// Simulated time of the restore, in microseconds.
    since: u64,
    turns: u64,
}

impl Recovery {
    pub(super) fn new(mut rng: Rng) -> Self {
        // A shadow is too expensive for every seed.
        let wanted = match rng.below(16) {
            0..3 => Some(ShadowKind::Current),
            3 => Some(ShadowKind::Reconciled),
            _ => None,
        };
        Self { rng, backup: None, wanted, shadow: None }
    }
}

impl World {
    /// Sometimes restores or recovers. The fault phase calls it periodically.
    pub(super) fn maybe_restore(&mut self) -> Verdict {
        let node = self.recovery.rng.below(self.nodes.len() as u64) as usize;
        match (self.recovery.rng.below(8), self.leader()) {
            (0, _) => self.restore(),
            (1, _) => self.recover(node),
            // The leader's disk usually has exactly the committed log.
            (2, Some(leader)) if self.recovery.wanted == Some(ShadowKind::Current) => {
                self.recover(leader)
            }
            _ => Ok(()),
        }
    }

    /// Recovers a node at the riskiest times: just before `persist` overwrites entries that never
    /// committed, and sometimes during a membership change.
    pub(super) fn maybe_recover_before(&mut self, who: usize, persist: &Persist) -> Verdict {
        let image = &self.nodes[who].image;
        let has_stale_tail =
            self.chain.term(image.last()).is_some_and(|term| !image.holds(image.last(), term));
        let truncates = persist.metadata.is_some()
            || persist.entries.first().is_some_and(|it| it.index <= image.last());
        let changes_members = persist.entries.iter().any(|entry| entry.conf_change);
        let recovers =
            has_stale_tail && truncates || changes_members && self.recovery.rng.chance(1, 24);
        if recovers { self.recover(who) } else { Ok(()) }
    }

    /// Recovers a cluster from this node's disk, as a power failure would leave it.
    pub(super) fn recover(&mut self, who: usize) -> Verdict {
        if self.nodes[who].is_corrupt || self.degradation.is_some_and(|odd| odd.last_corrupted > 0)
        {
            return Ok(());
        }
        let mut disk = self.nodes[who].disk.clone();
        disk.lose_power(&mut self.recovery.rng);
        let Some(found) = read_disk(&disk, NodeId(who as u64 + 1))? else { return Ok(()) };
        let ended_ids_max = self.config.ended_ids_max;
        let empty = |key| State::new(key).with_dedup_capacity(ended_ids_max);
        let without_tail = || Backup::from_committed(&found, ANY_LEVEL, &empty).map_err(broken);
        let mut backup = without_tail()?;
        let (known, mut committed) = (backup.head.meta.index, backup.state.changes());
        let commit = found.hard_state.commit.max(found.meta.as_ref().map_or(0, |meta| meta.index));
        let is_right = known == commit && backup.head.at == backup.state.at();
        hold!("S45", is_right, "a log committed through {commit} gives {:?}", backup.head);
        if known > 0 && (self.recovery.backup.is_none() || self.recovery.rng.chance(1, 3)) {
            self.recovery.backup = Some((backup.head.clone(), encode_snapshot(&mut backup.state)?));
        }
        let tail = backup.apply_tail(&found).map_err(broken)?;
        let (index, term) = (backup.head.meta.index, backup.head.meta.term);
        let last = self.nodes[who].image.last().min(self.chain.len());
        let held = self.chain.term(last).is_some_and(|it| self.nodes[who].image.holds(last, it));
        hold!(
            "S45",
            !held || index >= last,
            "node {} had entry {last}, but is recovered only through {index}",
            who + 1
        );
        if index == 0 {
            return Ok(());
        }
        let fits = |index, term| self.chain.term(index).is_none_or(|it| it == term);
        let has_stale_tail = !found.entries.iter().all(|entry| fits(entry.index, entry.term));
        if !has_stale_tail {
            self.chain.s6_equal_index_equal_digest(who, index, backup.state.digest())?;
            committed = backup.state.changes();
        }
        if index > known && self.chain.term(index) == Some(term) {
            self.probes.hit(Probe::TailRecovered);
        }
        let history = self.surviving_history();
        if let Some(history) = &history
            && ready(tail.is_contradicted(history, &backup.state)).map_err(broken)?
        {
            hold!("S45", has_stale_tail, "committed entries through {index} are dropped: {tail:?}");
            self.probes.hit(Probe::TailBelied);
            backup.state = without_tail()?.state;
        }
        self.start_restored_cluster(backup, committed, history)
    }

    /// Restores the newest backup, as after the loss of all disks.
    fn restore(&mut self) -> Verdict {
        let Some((head, file)) = &self.recovery.backup else { return Ok(()) };
        let state = decode_snapshot(file)?;
        let (committed, backup) = (state.changes(), Backup { head: head.clone(), state });
        let mut history = self.surviving_history();
        // A retention was added after the backup.
        if let Some(history) = history.as_mut().filter(|_| self.recovery.rng.chance(1, 8)) {
            history.sweep(committed);
        }
        self.start_restored_cluster(backup, committed, history)
    }

    /// A copy of the database. It often stops within the backlog, where a task's row is ahead of
    /// the rows of its runs.
    fn surviving_history(&mut self) -> Option<HistoryDb> {
        let survives = self.history.claim().is_some() && self.recovery.rng.chance(7, 8);
        let mut history = survives.then(|| self.history.copy())?;
        let (state, (cluster, epoch)) = (self.chain.state(), history.claim()?);
        let rows = log_uniform(&mut self.recovery.rng, 1, 64) as usize - 1;
        if let Some(batch) = state.history_batch(history.through(), rows)
            && batch.epoch == epoch
        {
            history.store(&HistoryBatch { cluster, ..batch }).ok()?;
        }
        Some(history)
    }

    /// Restores `backup` and runs the new cluster. The backup's changes through the number
    /// `committed` are those of the committed log.
    fn start_restored_cluster(
        &mut self,
        Backup { head, mut state }: Backup,
        committed: u64,
        history: Option<HistoryDb>,
    ) -> Verdict {
        let rng = &mut self.recovery.rng;
        let delay = log_uniform(rng, 1_000, 60_000_000) as i64;
        // Sometimes it runs for longer than the leases of the old cluster's workers.
        let (seed, seconds) = (rng.next_u64(), if rng.chance(1, 16) { 100 } else { 3 });
        let wall = Timestamp::from_micros(self.true_wall()).max(state.at()).plus_micros(delay);
        let wanted = self.recovery.wanted.filter(|_| !self.healed);
        // The ledger cannot see the restore's own entry, so no timer may be due in it.
        let is_current = wanted == Some(ShadowKind::Current)
            && state.applied_index() == self.chain.len()
            && state.digest() == self.chain.state().digest()
            && state.next_wake().is_none_or(|due| due > state.at())
            && !state.has_overdue_alarms();
        let now = if is_current { state.at() } else { wall };

        let last_token = self.chain.state().attempts_opened();
        let mut baseline =
            RestoreBaseline::new(&state, committed, history.unwrap_or_default(), last_token);
        let original = decode_snapshot(&encode_snapshot(&mut state)?)?;
        let (mut state, report, point) =
            reconcile(state, baseline.history(), now).map_err(broken)?;
        baseline.s45_report_is_true(&original, &report, point)?;
        if report.finished.min(report.accepted).min(report.changed) > 0 {
            self.probes.hit(Probe::Recalled);
        }
        let with_warnings = |Violation { id, detail }| {
            Violation::new(id, format!("{detail}\n  warnings: {:?}", report.lines()))
        };
        baseline.s45_nothing_known_is_lost(&original, &state).map_err(with_warnings)?;
        baseline
            .s45_nothing_changes_silently(
                [&original, self.chain.state(), &state],
                &report.warnings,
                !self.evicts_ids_early(),
            )
            .map_err(with_warnings)?;

        let ended_ids_max = self.config.ended_ids_max;
        let log = (is_current
            && report == ReconcileReport { gap: report.gap, ..Default::default() })
        .then(|| ContinuedLog::new(&self.chain, &mut state, ended_ids_max, &self.promises))
        .transpose()
        .map_err(after_restore)?;
        let is_reconciled = wanted == Some(ShadowKind::Reconciled) && report.changed > 0;
        let is_shadow = log.is_some() || is_reconciled;
        let restored = Restored { state, meta: head.meta, baseline, log };
        let mut cluster = RestoredCluster::start(restored, wall, ended_ids_max, seed)?;
        // The lost nodes come back and look for each other.
        cluster.receive_from(self.nodes.iter().filter_map(|node| node.header.as_ref()));
        cluster.resume(&self.promises).map_err(after_restore)?;
        if !is_shadow {
            cluster.run(seconds * TURNS_PER_SECOND, &self.promises).map_err(after_restore)?;
            return cluster.finish(&self.promises).map_err(after_restore);
        }
        self.probes.hit(match is_reconciled {
            true => Probe::RestoreWorkloadContinued,
            false => Probe::RestoreLedgerContinued,
        });
        self.recovery.wanted = None;
        self.recovery.shadow = Some(Shadow { cluster, since: self.at, turns: 0 });
        Ok(())
    }

    /// Gives the shadow, if there is one, a copy of a client's request.
    pub(super) fn mirror_call(&mut self, call: &ClientCall) {
        let Some(shadow) = &mut self.recovery.shadow else { return };
        let turns = (self.at - shadow.since) * TURNS_PER_SECOND / 1_000_000;
        let verdict = if turns < SHADOW_TURNS && !self.healed {
            let behind = turns - std::mem::replace(&mut shadow.turns, turns);
            let verdict = shadow.cluster.run(behind, &self.promises);
            shadow.cluster.mirror(call);
            verdict.map_err(after_restore)
        } else {
            self.finish_shadow()
        };
        if let Err(violation) = verdict {
            self.violate(violation);
        }
    }

    /// Runs the rest of the shadow's time. Healing always sends requests, so every shadow gets here.
    fn finish_shadow(&mut self) -> Verdict {
        let Some(Shadow { mut cluster, turns, .. }) = self.recovery.shadow.take() else {
            return Ok(());
        };
        cluster.run(SHADOW_TURNS - turns, &self.promises).map_err(after_restore)?;
        cluster.finish(&self.promises).map_err(after_restore)
    }
}

/// Marks a violation as one of a restored cluster, whose events are not in the trace.
fn after_restore(Violation { id, detail }: Violation) -> Violation {
    Violation::new(id, format!("in a restored cluster: {detail}"))
}

/// Restores `state` at the time `now`, with the rows of `history` if a cluster has used it. Also
/// returns the recovery point.
fn reconcile(
    mut state: State,
    history: &HistoryDb,
    now: Timestamp,
) -> Result<(State, ReconcileReport, Timestamp), RestoreError> {
    let Some(position) = history.position() else {
        let point = state.at();
        state.restore(now, "restored")?;
        return Ok((state, ReconcileReport::default(), point));
    };
    let recall = ready(Reconciler::read(history, position, state, now))?;
    let point = recall.recovery_point();
    recall.finish("restored").map(|(state, report)| (state, report, point))
}
