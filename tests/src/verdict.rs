//! Checks the outcome of a fault-injection case. The simulator's checkers replay the nodes' logs,
//! and the result is compared with the clients' replies, the handlers' records and the history
//! database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use dtask_core::api::Accepted;
use dtask_core::frame::Assignment;
use dtask_core::id::{GroupId, NodeId, RunNumber, Token};
use dtask_core::log::{DataFile, ExpectedOwner, Recovered, recover};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;
use dtask_sim::check::chain::{CommittedLog, WrittenEntries};
use dtask_sim::check::clients::ClientRecord;
use dtask_sim::check::effects::HandlerTracker;
use dtask_sim::check::gaps::{GapCoverage, RolledBack, s18_a_named_gap_was_lost};
use dtask_sim::check::history;
use dtask_sim::check::ledger::RecordKind;
use serde_json::Value;

use crate::effects::HandlerExecutions;
use crate::rows::StoredRows;
use crate::workload::CallLog;

/// Everything that was recorded during one case.
#[derive(Debug)]
pub struct Evidence<'a> {
    /// The clients' requests and replies.
    pub entries: &'a CallLog,
    pub effects: &'a HandlerExecutions,
    pub rows: &'a StoredRows,
    /// Changes that the database lost when it was restored from an older dump.
    pub undone: &'a RolledBack,
    /// Each node's final cluster status.
    pub views: &'a [Value],
    pub disks: Vec<Recovered>,
}

impl Evidence<'_> {
    /// Tests the checkers: they must detect missing, duplicated and altered data in copies of this
    /// evidence. The error names a forgery that passed.
    pub fn check_forgeries_are_detected(&self) -> Result<()> {
        let disks = || self.disks.clone();
        let mut rows = self.rows.clone();
        // The newest attempt is after every gap.
        rows.attempts.sort_by_key(|(token, _)| *token);
        let last = rows.attempts.pop().context("an execution")?;
        forged("a row that is missing", Evidence { rows: &rows, disks: disks(), ..*self })?;
        rows.attempts.extend([last, last]);
        forged("a row that is there twice", Evidence { rows: &rows, disks: disks(), ..*self })?;

        self.check_forged_gaps()?;

        let mut entries = self.entries.clone();
        let mut reported = entries.acks.last().context("an acknowledgement")?.clone();
        reported.accepted.id = "nobody-knows".to_owned();
        entries.acks.push(reported);
        let evidence = Evidence { entries: &entries, disks: disks(), ..*self };
        forged("an acknowledged task that is lost", evidence)?;

        let mut effects = self.effects.clone();
        let twice = effects.values_mut().next().context("an effect")?;
        twice.extend(twice.clone());
        let evidence = Evidence { effects: &effects, disks: disks(), ..*self };
        forged("a handler that ran twice", evidence)?;
        effects.clear();
        let evidence = Evidence { effects: &effects, disks: disks(), ..*self };
        forged("a success without an effect", evidence)?;

        let mut other = disks();
        let entries = &mut other.last_mut().context("a disk")?.entries;
        let half = entries.len() / 2;
        entries[half].term += 1;
        forged("a log that differs from the others", Evidence { disks: other, ..*self })
    }

    /// If history has gaps, forges one that is too long, one that is unrecorded, and an unfinished
    /// task that was not rewritten.
    fn check_forged_gaps(&self) -> Result<()> {
        let Some(last) = self.rows.gaps.len().checked_sub(1) else { return Ok(()) };
        let disks = || self.disks.clone();
        let mut rows = self.rows.clone();
        rows.gaps[last].1 += 1;
        forged("a gap that is too long", Evidence { rows: &rows, disks: disks(), ..*self })?;
        rows.gaps.pop();
        forged("a gap that is not named", Evidence { rows: &rows, disks: disks(), ..*self })?;
        let mut rows = self.rows.clone();
        let lasting = self.entries.far_future.last().context("a task that has not ended")?;
        rows.tasks.remove(lasting).context("its row")?;
        let evidence = Evidence { rows: &rows, disks: disks(), ..*self };
        forged("a waiting task without a row", evidence)
    }

    /// Runs all checks, and returns the first violated invariant with its id.
    pub fn check(&self) -> Result<()> {
        ensure!(self.entries.errors.is_empty(), "S7: {}", self.entries.errors.join("; "));
        let mut promises = ClientRecord::default();
        for (id, payload) in &self.entries.submitted {
            promises.asked_for(id, payload);
        }
        let chain = self.replay(&promises)?;
        self.check_replies(&chain, &mut promises)?;
        self.check_handlers(&chain)?;
        self.check_database(&chain)
    }

    /// S5, S6, S8, S9, S11–S16: all nodes have the same log, its replay keeps the invariants, and
    /// each node's digest matches the replay.
    fn replay(&self, promises: &ClientRecord) -> Result<CommittedLog> {
        let mut chain = CommittedLog::new();
        let formed = self.disks.iter().find_map(|disk| disk.formed.as_ref());
        chain.formed(&formed.context("no node belongs to a cluster")?.1);
        // A log that begins at index 1 goes first: the others are compared with it.
        let mut order: Vec<usize> = (0..self.disks.len()).collect();
        order.sort_by_key(|&who| self.disks[who].meta.as_ref().map_or(0, |meta| meta.index));
        for who in order {
            let (disk, view) = (&self.disks[who], &self.views[who]);
            let applied = view["applied_index"].as_u64().context("an applied index")?;
            let from = disk.meta.as_ref().map_or(0, |meta| meta.index);
            let mut text = WrittenEntries::default();
            text.restart(&disk.entries);
            chain.applied(who, &text, from, applied, promises).map_err(|v| anyhow!("{v}"))?;
        }
        for (who, view) in self.views.iter().enumerate() {
            let index = view["digest"]["index"].as_u64().context("a digest's index")?;
            let digest = view["digest"]["value"].as_str().context("a digest")?;
            let digest = u128::from_str_radix(digest, 16)?;
            chain
                .s6_equal_index_equal_digest(who, index, digest)
                .map_err(|violation| anyhow!("{violation}"))?;
        }
        Ok(chain)
    }

    /// S7 and S9: every acknowledged task is in the log and has finished.
    fn check_replies(&self, chain: &CommittedLog, promises: &mut ClientRecord) -> Result<()> {
        let ledger = chain.ledger();
        for (at, told) in self.entries.acks.iter().enumerate() {
            let id = &told.accepted.id;
            let serial = ledger.find(id).map_or(u64::MAX, |(serial, _)| serial);
            let accepted = Accepted {
                holder: None,
                new: told.accepted.created,
                serial,
                status: TaskStatus::Waiting,
                created_at: Timestamp::from_micros(told.accepted.created_at),
                next_run_at: None,
            };
            promises
                .acknowledged((0, at as u64), id, &accepted, ledger)
                .map_err(|violation| anyhow!("{violation}"))?;
            let ended = ledger.record(serial).is_some_and(|record| record.done.is_some());
            let lasts = self.entries.far_future.contains(id);
            ensure!(ended != lasts, "S7: {id} was acknowledged; ended: {ended}, lasting: {lasts}");
        }
        let excuses = self.excuses(chain);
        let excused = |id: &str| ledger.find(id).is_some_and(|(it, _)| excuses.task(id, it));
        promises
            .s7_nothing_acknowledged_is_lost(
                ledger,
                |id| chain.state().find(id).is_some(),
                |id| self.rows.tasks.contains_key(id) || excused(id),
            )
            .map_err(|violation| anyhow!("{violation}"))
    }

    /// S8, S11 and S17: every handler had an attempt, no two of one run overlapped, none started
    /// after an acknowledged cancel, and every success ran to its end.
    fn check_handlers(&self, chain: &CommittedLog) -> Result<()> {
        let ledger = chain.ledger();
        let mut outside = HandlerTracker::default();
        let mut ended = BTreeSet::new();
        for (_, happening) in self.handler_events() {
            match happening {
                HandlerEvent::Ended { task, run, token } => {
                    outside.ended(&(task.into(), run), token)
                }
                HandlerEvent::Cancelled { task } => {
                    if let Some((serial, _)) = ledger.find(task) {
                        outside.cancel_acknowledged(serial);
                    }
                }
                HandlerEvent::Started { task, run, token, completed } => {
                    let attempt = ledger.attempt(token);
                    let attempt = attempt.with_context(|| {
                        format!("S8: {task} starts with token {token}, which was never opened")
                    })?;
                    let of = ledger.record(attempt.serial).map(|record| &*record.id);
                    ensure!(of == Some(task), "S8: token {token} of {of:?} starts {task}");
                    outside
                        .started(ledger, attempt.instance, &assignment(task, run, token), |_| false)
                        .map_err(|violation| anyhow!("{violation}"))?;
                    ensure!(
                        outside.effect(&(task.into(), run), token),
                        "S11: token {token} of {task} starts after a newer one"
                    );
                    if completed {
                        ended.insert(token);
                    }
                }
            }
        }
        for (token, attempt) in ledger.attempts() {
            let well = attempt.outcome == Some(AttemptOutcome::Succeeded);
            ensure!(!well || ended.contains(&token), "S8: token {token} succeeded without effect");
        }
        Ok(())
    }

    /// Handler and cancel events in CLOCK_MONOTONIC order. At equal times an end comes first.
    fn handler_events(&self) -> Vec<(u64, HandlerEvent<'_>)> {
        let mut all = Vec::new();
        for (task, effect) in
            self.effects.iter().flat_map(|(t, all)| all.iter().map(move |e| (t, e)))
        {
            let (token, run) = (Token(effect.token), effect.run);
            let completed = effect.end.is_some();
            all.push((effect.start, HandlerEvent::Started { task, run, token, completed }));
            // A handler that was killed before its first `live` line still ended after it began.
            let seen = effect.seen.max(effect.start + 1);
            all.push((seen, HandlerEvent::Ended { task, run, token }));
        }
        let cancelled = self.entries.cancelled.iter();
        all.extend(cancelled.map(|(task, at)| (*at, HandlerEvent::Cancelled { task })));
        all.sort_by_key(|(at, happening)| (*at, happening.rank()));
        all
    }

    /// The rows that may be missing because of the gaps that the database records.
    fn excuses<'c>(&self, chain: &'c CommittedLog) -> GapCoverage<'c> {
        GapCoverage::new(self.rows.gaps.iter().copied(), chain.departed(), chain.state())
    }

    /// S18: the database has one row for each attempt, task and fire time of the log. Rows may be
    /// missing only within a gap, and each gap covers only changes that were really lost.
    fn check_database(&self, chain: &CommittedLog) -> Result<()> {
        let (ledger, rows) = (chain.ledger(), self.rows);
        let changes = chain.changes();
        ensure!(rows.through == changes, "L4: history holds {} of {changes}", rows.through);
        for gap in &rows.gaps {
            s18_a_named_gap_was_lost(chain.departed(), self.undone, chain.state(), *gap)
                .map_err(|violation| anyhow!("{violation}"))?;
        }
        let excuses = self.excuses(chain);
        let attempts = rows.attempts.iter().copied();
        history::s18_each_attempt_is_one_row(ledger, attempts, |token| excuses.attempt(token))
            .map_err(|violation| anyhow!("{violation}"))?;
        let line = |id: &str, serial| {
            rows.tasks.get(id).filter(|(known, _)| *known == serial).map(|(_, line)| *line)
        };
        history::s18_each_task_is_one_row(ledger, line, |id, serial| excuses.task(id, serial))
            .map_err(|violation| anyhow!("{violation}"))?;
        let mut runs: BTreeMap<(&str, i64), u32> = BTreeMap::new();
        for (task, fire_time) in &rows.runs {
            *runs.entry((task, *fire_time)).or_default() += 1;
        }
        for (serial, record) in ledger.records() {
            let RecordKind::Recurring { consumed, .. } = &record.kind else { continue };
            for fire_time in consumed {
                let count = runs.get(&(&*record.id, fire_time.as_micros())).copied();
                let id = &record.id;
                let lost = count.is_none() && excuses.run(serial, *fire_time);
                ensure!(
                    count == Some(1) || lost,
                    "S15: {id} at {fire_time} has {count:?} rows, not one"
                );
            }
        }
        Ok(())
    }
}

fn forged(what: &str, evidence: Evidence<'_>) -> Result<()> {
    ensure!(evidence.check().is_err(), "the checkers do not notice {what}");
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum HandlerEvent<'a> {
    Ended { task: &'a str, run: u32, token: Token },
    Cancelled { task: &'a str },
    Started { task: &'a str, run: u32, token: Token, completed: bool },
}

impl HandlerEvent<'_> {
    const fn rank(&self) -> u8 {
        match self {
            HandlerEvent::Ended { .. } => 0,
            HandlerEvent::Started { .. } => 1,
            HandlerEvent::Cancelled { .. } => 2,
        }
    }
}

fn assignment(task: &str, run: u32, token: Token) -> Assignment {
    Assignment {
        token,
        task_id: task.into(),
        task_name: task.into(),
        run: RunNumber(run),
        attempt: 1,
        kind: "effect".into(),
        payload: Bytes::new(),
        scheduled_for: Timestamp::default(),
        moved_from: None,
        run_timeout_ms: 0,
        step: "".into(),
        upstreams: Bytes::new(),
        timezone: Box::default(),
        saved: Bytes::new(),
        queue: "".into(),
        tags: Vec::new(),
        trace: dtask_core::spec::TraceContext::default(),
        journal: None,
        stores_error_class: true,
        follows_unknown_outcome: false,
        accepts_held_entries: false,
        at_most_once: false,
        key_run: None,
    }
}

/// Reads the data directory of a stopped node, as the node's recovery would.
pub fn disk(folder: &Path, node: usize) -> Result<Recovered> {
    let (mut segments, mut others) = (BTreeMap::new(), Vec::new());
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let Some(file) = entry.file_name().to_str().and_then(DataFile::parse) else { continue };
        match file {
            DataFile::Segment(number) => {
                segments.insert(number, std::fs::read(entry.path())?);
            }
            DataFile::SegmentTemp(_) | DataFile::Snapshot(_) | DataFile::SnapshotTemp(_) => {
                others.push(file)
            }
        }
    }
    others.sort_unstable();
    let owner = ExpectedOwner { group: GroupId(1), node: NodeId(node as u64), others: Vec::new() };
    let found = recover(&owner, &segments, &others)?;
    Ok(found.with_context(|| format!("node {node} has no log"))?.recovered)
}
