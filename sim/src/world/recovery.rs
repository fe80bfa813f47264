//! The worst day (P14): a majority is lost and one node is recovered, or all are and a backup is restored;
//! with the database or without. In the midst of the other faults it happens to copies of disk and database,
//! so that a seed has many such days and the old cluster goes on. The steps are those of
//! `runtime/process/src/serve/restore.rs`, with rows out of the World's tables.

use std::collections::BTreeSet;
use std::fmt::Display;

use bytes::Bytes;
use dtask_core::id::{NodeId, RunNumber};
use dtask_core::log::{BackupHead, Persist, Recovered};
use dtask_core::node::Backup;
use dtask_core::rng::Rng;
use dtask_core::state::snapshot::Loader;
use dtask_core::state::{RebornError, Recall, State, Survivor};
use dtask_core::time::Timestamp;

use super::World;
use super::backup::ANY;
use super::config::log_uniform;
use super::heir::Heir;
use super::history::HistoryDb;
use super::store::{find_log, snapshot_name};
use super::trace::Probe;
use crate::check::heritage::Heritage;
use crate::check::{Verdict, Violation, hold};

/// What the operator has for that day.
#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) rng: Rng,
    /// His newest backup.
    pub(super) kept: Option<(BackupHead, Vec<u8>)>,
}

pub(super) fn broken(why: impl Display) -> Violation {
    Violation::new("S45", format!("no cluster can begin: {why}"))
}

/// A state's snapshot.
pub(super) fn walk(state: &mut State) -> Result<Vec<u8>, Violation> {
    let mut file = Vec::new();
    state.begin_snapshot();
    while state.is_walking() {
        file.extend_from_slice(&state.step_snapshot(1 << 20).map_err(broken)?.data);
    }
    Ok(file)
}

/// All that a stopped node's disk holds.
pub(super) fn look(disk: &super::disk::Disk, id: NodeId) -> Result<Option<Recovered>, Violation> {
    let Some(mut found) = find_log(disk, id)?.map(|found| found.recovered) else { return Ok(None) };
    let file = found.meta.as_ref().and_then(|meta| disk.read(&snapshot_name(meta.index)));
    found.snapshot.extend(file.map(Bytes::copy_from_slice));
    Ok(Some(found).filter(|found| found.formed.is_some()))
}

impl World {
    /// At any moment.
    pub(super) fn the_worst_may_happen(&mut self) -> Verdict {
        let any = self.recovery.rng.below(self.nodes.len() as u64) as usize;
        match self.recovery.rng.below(8) {
            0 => self.restore(),
            1 => self.recover(any),
            _ => Ok(()),
        }
    }

    /// And at the worst ones: before a node writes over entries that were never agreed, and in the midst of
    /// a change of members.
    pub(super) fn the_worst_may_come_before(&mut self, who: usize, persist: &Persist) -> Verdict {
        let image = &self.nodes[who].image;
        let is_vain =
            self.chain.term(image.last()).is_some_and(|term| !image.holds(image.last(), term));
        let cuts = persist.fact.is_some()
            || persist.entries.first().is_some_and(|it| it.index <= image.last());
        let steps = persist.entries.iter().any(|entry| entry.conf_change);
        let strikes = is_vain && cuts || steps && self.recovery.rng.chance(1, 24);
        if strikes { self.recover(who) } else { Ok(()) }
    }

    /// The power fails, and this node alone is left.
    pub(super) fn recover(&mut self, who: usize) -> Verdict {
        if self.nodes[who].rotten || self.odd.is_some_and(|odd| odd.mistaken > 0) {
            return Ok(());
        }
        let mut disk = self.nodes[who].disk.clone();
        disk.lose_power(&mut self.recovery.rng);
        let Some(found) = look(&disk, NodeId(who as u64 + 1))? else { return Ok(()) };
        let kept = self.config.ended_ids_max;
        let first = |key| State::new(key).keeping_ended_ids(kept);
        let agreed = || Backup::agreed(&found, ANY, &first).map_err(broken);
        let mut backup = agreed()?;
        let (known, mut sure) = (backup.head.meta.index, backup.state.changes());
        if known > 0 && (self.recovery.kept.is_none() || self.recovery.rng.chance(1, 3)) {
            self.recovery.kept = Some((backup.head.clone(), walk(&mut backup.state)?));
        }
        let tail = backup.take_tail(&found).map_err(broken)?;
        let (index, term) = (backup.head.meta.index, backup.head.meta.term);
        let last = self.nodes[who].image.last().min(self.chain.len());
        let held = self.chain.term(last).is_some_and(|it| self.nodes[who].image.holds(last, it));
        hold!(
            "S45",
            !held || index >= last,
            "node {} had entry {last}, its heir has {index}",
            who + 1
        );
        if index == 0 {
            return Ok(());
        }
        let fits = |index, term| self.chain.term(index).is_none_or(|it| it == term);
        let is_vain = !found.entries.iter().all(|entry| fits(entry.index, entry.term));
        if !is_vain {
            self.chain.s6_equal_index_equal_digest(who, index, backup.state.digest())?;
            sure = backup.state.changes();
        }
        if index > known && self.chain.term(index) == Some(term) {
            self.probes.hit(Probe::TailRecovered);
        }
        let history = self.surviving_history();
        let rows = history.iter().flat_map(HistoryDb::newest_tasks);
        let mut news = rows.filter(|row| tail.after().is_some_and(|after| row.number > after));
        if let Some(row) = news.find(|row| tail.is_belied_by(row, &backup.state)) {
            hold!(
                "S45",
                is_vain,
                "entries up to {index} were agreed, and are left out for {row:?}"
            );
            self.probes.hit(Probe::TailBelied);
            backup.state = agreed()?.state;
        }
        drop(news);
        self.begin_again(backup, sure, history)
    }

    /// All disks are gone.
    fn restore(&mut self) -> Verdict {
        let Some((head, file)) = &self.recovery.kept else { return Ok(()) };
        let mut loader = Loader::knowing(ANY);
        let state = loader.push(file).and_then(|()| loader.finish()).map_err(broken)?;
        let (sure, backup) = (state.changes(), Backup { head: head.clone(), state });
        let history = self.surviving_history();
        self.begin_again(backup, sure, history)
    }

    fn surviving_history(&mut self) -> Option<HistoryDb> {
        let survives = self.history.claim().is_some() && self.recovery.rng.chance(7, 8);
        survives.then(|| self.history.copy())
    }

    /// Up to the change `sure` the backup is as the log has it.
    fn begin_again(
        &mut self,
        Backup { mut head, mut state }: Backup,
        sure: u64,
        history: Option<HistoryDb>,
    ) -> Verdict {
        let rng = &mut self.recovery.rng;
        let later = log_uniform(rng, 1_000, 60_000_000) as i64;
        // Now and then for longer than the leases of lost workers.
        let (seed, seconds) = (rng.next_u64(), if rng.chance(1, 16) { 100 } else { 3 });
        let now = Timestamp::from_micros(self.true_wall()).max(state.at()).plus_micros(later);
        let history = history.unwrap_or_default();
        let heritage = Heritage::of(&state, sure, &history, &self.chain);
        match history.claim() {
            Some((_, epoch)) => {
                let recall = recall(&history, epoch, state, now).map_err(broken)?;
                let (whole, told) = recall.finish("restored").map_err(broken)?;
                if told.ended.min(told.accepted).min(told.changed) > 0 {
                    self.probes.hit(Probe::Recalled);
                }
                state = whole;
            }
            None => state.begin_again(now, "restored").map_err(broken)?,
        }
        heritage.s45_nothing_known_is_lost(&state)?;
        head.meta.index = state.applied_index();
        let mut heir = Heir::begin(&head.meta, state, history.copy(), seed)?;
        // The lost ones are back, and look for each other.
        heir.hears(self.nodes.iter().filter_map(|node| node.header.as_ref()));
        heir.works(seconds, &heritage)
    }
}

/// As `Survivor::recall` of the runtime reads a database.
fn recall(
    history: &HistoryDb,
    epoch: u64,
    state: State,
    now: Timestamp,
) -> Result<Recall, RebornError> {
    let token = history.attempts().last().map_or(0, |row| row.view.token.0);
    let mut recall =
        Recall::begin(state, Survivor { epoch, through: history.through(), token }, now)?;
    let after = recall.after();
    for act in history.acts_after(after) {
        recall.act(act.verb, &act.target, &act.detail);
    }
    for mut row in history.newest_tasks().filter(|row| row.number > after).cloned() {
        let (mut runs, mut attempts) = (Vec::new(), Vec::new());
        if let Some(first) = recall.first_run(&row.view) {
            let own = history.runs_of(&row.view.id, row.view.serial);
            runs.extend(own.filter(|run| run.view.run >= first).cloned());
            let all = runs.iter().map(|run| &run.view).chain(&row.view.last_run);
            let open: BTreeSet<RunNumber> =
                all.filter(|run| !run.status.is_terminal()).map(|run| run.run).collect();
            let own = history.attempts().filter(|it| it.incarnation == row.view.serial);
            attempts.extend(own.filter(|it| open.contains(&it.run)).cloned());
        }
        // No column has it.
        row.view.last_run.iter_mut().for_each(|run| run.token = None);
        recall.task(row, &runs, &attempts)?;
    }
    for id in recall.wanted() {
        recall.look(&id, history.task(&id).map(|row| &row.view));
    }
    Ok(recall)
}
