//! How a node's host uses the history database: it connects with retries, sends one transaction at
//! a time, and may lose an acknowledgment.

use std::time::Duration;

use dtask_core::effect::Effect;
use dtask_core::id::ClusterId;
use dtask_core::leader::HistoryPacing;
use dtask_core::limits::OUTBOX_BYTES_MAX;
use dtask_core::node::{EPOCH_UNKNOWN, Input};
use dtask_core::rng::Rng;
use dtask_core::state::outbox::HistoryBatch;

use super::World;
use super::backup::RESTORED_CLUSTER;
use super::config::{FaultProfile, around, log_uniform};
use super::event::{ProcessRef, SimEvent};
use super::faults::HistoryFaults;
use super::history::Aborted;
use super::trace::Probe;
use crate::check::Verdict;
use crate::check::gaps::s18_batch_gap_was_lost;
use crate::check::history::{s18_rows_are_committed, s18_run_number_is_unique};

/// The wait before a host tries to connect again.
const RETRY_MICROS: u64 = 500_000;
/// The error that a host reports for an unavailable database.
const UNAVAILABLE: &str = "the database is unavailable";
/// The error that a host reports for a database that a restored cluster has claimed.
const FOREIGN: &str = "the database belongs to another cluster";

impl HistoryFaults {
    /// Draws restores, replacements and a backlog limit that is small enough to be reached.
    pub(super) fn draw_limits(&mut self, rng: &mut Rng, profile: FaultProfile) {
        let odds = match profile {
            FaultProfile::Calm => return,
            FaultProfile::History => 2,
            _ => 8,
        };
        if rng.chance(1, odds) {
            self.restore_every = log_uniform(rng, 2_000_000, 30_000_000);
        }
        if rng.chance(1, odds) {
            self.outbox_bytes_max = log_uniform(rng, 4_000, 200_000);
            self.outage_every = log_uniform(rng, 2_000_000, 20_000_000);
            self.outage_max = 60_000_000;
            // Longer than L3's time limit.
            if rng.chance(1, 4) {
                self.outage_after_heal = log_uniform(rng, 420_000_000, 600_000_000);
            }
        }
        if rng.chance(1, odds) {
            self.replace_every = log_uniform(rng, 3_000_000, 60_000_000);
        }
        if rng.chance(1, 3) {
            self.pacing = Some(HistoryPacing {
                delay: Duration::from_micros(log_uniform(rng, 200_000, 3_000_000)),
                busy_changes: log_uniform(rng, 1, 20),
                queued_changes: log_uniform(rng, 1, 20),
            });
        }
    }

    pub fn pacing(&self) -> HistoryPacing {
        self.pacing.unwrap_or(HistoryPacing { delay: Duration::ZERO, ..HistoryPacing::DEFAULT })
    }

    /// The limit of the history backlog, in bytes (P9.5).
    pub const fn backlog_limit(&self) -> u64 {
        match self.outbox_bytes_max {
            0 => OUTBOX_BYTES_MAX,
            bytes => bytes,
        }
    }
}

impl World {
    /// The epoch of the first database. Each replacement gets the next one.
    const EPOCH: u64 = 77;

    /// Tells a node the epoch of the database, if that has changed. The real host polls for it.
    pub(super) fn history_observe(&mut self, who: usize) {
        let epoch = self.history.claim().map_or(EPOCH_UNKNOWN, |(_, epoch)| epoch);
        let host = &mut self.nodes[who];
        let seen = (epoch, ProcessRef { who, incarnation: host.incarnation });
        if host.history.seen.replace(seen) != Some(seen) {
            self.node_feed(who, Input::HistorySeen { epoch });
        }
    }

    /// Schedules a try to connect after `wait`.
    pub(super) fn history_reopen(&mut self, who: usize, wait: u64) {
        let host = &self.nodes[who];
        let Some(cluster) = host.history.wanted else { return };
        let life = ProcessRef { who, incarnation: host.incarnation };
        let generation = host.history.generation;
        let at = self.at + wait + around(&mut self.rng.history, 2_000) + self.history_slow();
        self.agenda.push(at, SimEvent::HistoryOpen(life, generation, cluster));
    }

    /// Completes a try to connect.
    pub(super) fn history_open(&mut self, who: usize, generation: u32, cluster: ClusterId) {
        if self.nodes[who].history.generation != generation {
            return;
        }
        if self.history.down_until > self.at {
            self.probes.hit(Probe::HistoryDown);
            self.note(who as u32 + 1, "database unavailable", [0, 0, 0]);
            self.node_feed(who, Input::HistoryFailed { why: UNAVAILABLE.into() });
            self.history_reopen(who, RETRY_MICROS);
            return;
        }
        match self.history.open(cluster, Self::EPOCH + self.history.lost()) {
            Ok(cursor) => {
                self.note(who as u32 + 1, "database is open", [cursor.through, 0, 0]);
                let (epoch, through) = (cursor.epoch, cursor.through);
                self.probe_cursor(who, through);
                self.settled.database_holds(epoch, through);
                self.node_feed(who, Input::HistoryReady { epoch, through });
                self.steer_after_fault(Some(who));
            }
            Err(_) if let Some((RESTORED_CLUSTER, epoch)) = self.history.claim() => {
                // Like the real host, it reports the failure first. L11 depends on that.
                self.node_feed(who, Input::HistoryFailed { why: FOREIGN.into() });
                self.node_feed(who, Input::HistoryForeign { owner: RESTORED_CLUSTER, epoch });
                self.history_reopen(who, RETRY_MICROS);
            }
            Err(_) => self.fail("S18", format!("node {} opens a foreign database", who + 1)),
        }
    }

    /// Sends a batch of changes to the database.
    pub(super) fn history_store(&mut self, who: usize, batch: Box<HistoryBatch>) {
        let host = &self.nodes[who];
        if host.history.wanted.is_none() {
            return;
        }
        let life = ProcessRef { who, incarnation: host.incarnation };
        let generation = host.history.generation;
        let commit = around(&mut self.rng.history, self.config.history.commit_micros);
        let begin = self.at.max(self.nodes[who].history.busy_until);
        if begin > self.at {
            self.probes.hit(Probe::HistoryBatchQueued);
        }
        let at = begin + 1 + commit + self.history_slow();
        self.nodes[who].history.busy_until = at;
        self.agenda.push(at, SimEvent::HistoryStore(life, generation, batch));
    }

    /// Checks L20 at the end of a node's turn.
    pub(super) fn l20_history_is_sent(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        let host = &mut self.nodes[who];
        let Some(driver) = &host.driver else { return Ok(()) };
        let (now, newest) = (host.clock.now(self.at).mono, driver.machine().state().changes());
        let may_hold = host.monitor.as_ref().is_some_and(|it| it.may_hold_history());
        let delay = if may_hold { self.config.history.pacing().delay } else { Duration::ZERO };
        if host.history.checker.l20_due_changes_are_sent(now, newest, delay, effects)? {
            self.probes.hit(Probe::HistoryDelayed);
        }
        Ok(())
    }

    /// Draws the extra delay of an occasionally slow database or network.
    fn history_slow(&mut self) -> u64 {
        let permille = self.config.history.slow_permille;
        let slow = permille > 0 && self.rng.history.chance(permille, 1_000);
        if slow { log_uniform(&mut self.rng.history, 50_000, 4_000_000) } else { 0 }
    }

    /// Breaks every connection. A batch in flight may still commit, but its sender never finds out.
    pub(super) fn history_reset(&mut self) {
        self.note(0, "database connections break", [0, 0, 0]);
        for who in 0..self.nodes.len() {
            if self.nodes[who].history.wanted.is_none() {
                continue;
            }
            self.nodes[who].history.generation += 1;
            self.node_feed(who, Input::HistoryFailed { why: UNAVAILABLE.into() });
            self.history_reopen(who, RETRY_MICROS);
        }
    }

    /// Executes a transaction, even if its sender has died or was deposed.
    pub(super) fn history_commits(
        &mut self,
        life: ProcessRef,
        generation: u32,
        batch: &HistoryBatch,
    ) {
        let faults = &self.config.history;
        let fails = self.history.down_until > self.at
            || self.rng.history.chance(faults.fail_permille, 1_000);
        let silent = self.rng.history.chance(faults.ack_lost_permille, 1_000);
        let at = self.at + 1 + self.rng.history.below(faults.commit_micros.max(1));
        let numbers = [batch.after, batch.through, u64::from(fails)];
        self.note(life.who as u32 + 1, "transaction", numbers);
        if fails {
            self.agenda.push(at, SimEvent::HistoryDone(life, generation, Err(())));
            return;
        }
        let occasions = s18_run_number_is_unique(&self.history, batch);
        let result = self.history.store(batch);
        if result.is_ok() {
            let (departed, undone) = (self.chain.departed(), self.history.undone());
            let verdict = s18_rows_are_committed(&self.chain, batch)
                .and(occasions)
                .and_then(|()| s18_batch_gap_was_lost(departed, undone, self.chain.state(), batch));
            if let Err(violation) = verdict {
                self.violate(violation);
                return;
            }
            if let Some(gap) = batch.gap {
                self.probes.hit(Probe::GapNoted);
                if gap.from == 1 && self.history.lost() > 0 {
                    self.probes.hit(Probe::HistoryReplaced);
                }
            }
        }
        let result = match result {
            Ok(cursor) if !silent => Ok((cursor.epoch, cursor.through)),
            Ok(_) => {
                self.probes.hit(Probe::CommitAckLost);
                Err(())
            }
            Err(Aborted::Cursor) => {
                self.probes.hit(Probe::CursorConflict);
                // If the batch is already stored, by this leader or another, the writer reports the
                // cursor's position.
                let found = self.history.through();
                if found >= batch.through { Ok((batch.epoch, found)) } else { Err(()) }
            }
            Err(Aborted::Foreign) => Err(()),
        };
        self.agenda.push(at, SimEvent::HistoryDone(life, generation, result));
    }

    /// Backs the database up, or restores the latest backup. Transactions in flight run against the
    /// result.
    pub(super) fn history_restore(&mut self) {
        if self.rng.history.chance(1, 2) {
            self.history.back_up();
            self.note(0, "database backed up", [self.history.through(), 0, 0]);
        } else if let Some(undone) = self.history.restore() {
            self.note(0, "database restored", [self.history.through(), undone, 0]);
            if undone > 0 {
                self.probes.hit(Probe::HistoryRestored);
            }
        }
    }

    /// Replaces the database by an empty one. Hosts notice at once, or with their next transaction.
    pub(super) fn history_replace(&mut self) {
        self.note(0, "database lost", [self.history.through(), 0, 0]);
        self.history.lose();
        if self.rng.history.chance(1, 2) {
            self.history_reset();
        }
    }

    /// Tells the node the outcome of its transaction.
    pub(super) fn history_done(
        &mut self,
        who: usize,
        generation: u32,
        result: Result<(u64, u64), ()>,
    ) {
        if self.nodes[who].history.generation != generation {
            return;
        }
        match result {
            Ok((epoch, through)) => {
                self.probe_cursor(who, through);
                self.settled.database_holds(epoch, through);
                self.node_feed(who, Input::HistoryStored { epoch, through });
            }
            Err(()) => {
                self.node_feed(who, Input::HistoryFailed { why: UNAVAILABLE.into() });
                self.history_reopen(who, RETRY_MICROS);
            }
        }
    }

    /// Counts the case of P9.3: a node that believes it leads sees stored changes that it has not
    /// applied.
    fn probe_cursor(&mut self, who: usize, through: u64) {
        let Some(driver) = &self.nodes[who].driver else { return };
        let node = driver.machine();
        if node.is_leading() && node.state().changes() < through {
            self.probes.hit(Probe::CursorAhead);
        }
    }
}
