//! Applies a node's kept log again, and compares the results with what the cluster recorded
//! (docs/internals/decisions/0060-kept-log-and-replay.md).
//!
//! [`Replay`] starts from a snapshot or from entry 1 and applies committed entries only. At each
//! later snapshot it checks its state for consistency and compares the two digests. It continues
//! from that snapshot, so one difference does not cause others, and only one state is in memory.

mod calendar;
mod files;
mod log;
mod report;
#[cfg(test)]
mod tests;
mod trace;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::ToString as _;
use alloc::vec::Vec;

use dtask_core::consensus::{LogEntry, SnapshotMeta};
use dtask_core::leader::firing::ScheduleEvaluator;
use dtask_core::limits::DEDUP_IDS_MAX;
use dtask_core::log::{BackupHeader, DataFile};
use dtask_core::member::FeatureLevels;
use dtask_core::node::{Backup, index_key};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Changes, State};

pub use files::{LogFiles, OpenFile};
use log::CommittedLog;
pub use report::{
    FIRES_LISTED_MAX, Finding, FireDecision, Point, Position, Range, ReplayError, Report,
};
pub use trace::{TraceEvent, TraceValue};

#[derive(Clone, Copy, Debug)]
pub struct ReplayOptions {
    /// Starts at the newest snapshot before this point, and returns only the steps from it on.
    pub from: Option<Point>,
    /// Stops after the last entry at or before this point, which must be inside the log.
    pub until: Option<Point>,
    /// The feature levels that this binary supports.
    pub levels: FeatureLevels,
    /// The dedup capacity of the empty state before entry 1. Only the simulator changes it.
    pub dedup_capacity: u64,
}

impl Default for ReplayOptions {
    fn default() -> Self {
        let (levels, dedup_capacity) = (FeatureLevels::SUPPORTED, DEDUP_IDS_MAX as u64);
        Self { from: None, until: None, levels, dedup_capacity }
    }
}

/// One applied entry, with its results and the state after it.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    pub entry: &'a LogEntry,
    pub changes: &'a Changes,
    pub state: &'a State,
}

/// A replay in progress. It must not be used after an error.
pub struct Replay<'f> {
    files: &'f dyn LogFiles,
    options: ReplayOptions,
    log: CommittedLog<'f>,
    /// The next committed entry, or the one that was just applied.
    entry: Option<LogEntry>,
    /// The indexes of the snapshot files that are still ahead.
    snapshots: VecDeque<u64>,
    state: Option<State>,
    /// The index of the snapshot that `state` was loaded from, or 0.
    base: u64,
    /// The term of the last applied entry, and the membership changes in the current range.
    term: u64,
    conf_changes: Vec<LogEntry>,
    changes: Changes,
    firing: ScheduleEvaluator,
    report: Report,
    is_done: bool,
}

impl<'f> Replay<'f> {
    /// Lists the files and chooses where to start.
    pub fn new(files: &'f dyn LogFiles, options: ReplayOptions) -> Result<Self, ReplayError> {
        let (mut segments, mut snapshots) = (Vec::new(), VecDeque::new());
        for file in files.list()?.into_iter().collect::<BTreeSet<_>>() {
            match file {
                DataFile::Segment(number) => segments.push(number),
                DataFile::Snapshot(0) | DataFile::SegmentTemp(_) | DataFile::SnapshotTemp(_) => {}
                DataFile::Snapshot(index) => snapshots.push_back(index),
            }
        }
        let mut replay = Self {
            files,
            options,
            log: CommittedLog::new(files, &segments)?,
            entry: None,
            snapshots,
            state: None,
            base: 0,
            term: 0,
            conf_changes: Vec::new(),
            changes: Changes::default(),
            firing: ScheduleEvaluator::default(),
            report: Report::default(),
            is_done: false,
        };
        if let Some(from) = options.from {
            replay.start_before(from)?;
        }
        Ok(replay)
    }

    /// Loads the newest snapshot before `from`, if there is one.
    fn start_before(&mut self, from: Point) -> Result<(), ReplayError> {
        for place in (0..self.snapshots.len()).rev() {
            let index = self.snapshots[place];
            let at = files::snapshot_time(self.files, index, self.options.levels)?;
            let Some(snapshot) = at.map(|at| Position { index, at }) else { continue };
            let is_too_late = self.options.until.is_some_and(|it| it.locate(snapshot).is_gt());
            if from.locate(snapshot).is_lt() && !is_too_late {
                self.snapshots.drain(..place);
                self.log.seek(index);
                return self.start_range().map(drop);
            }
        }
        Ok(())
    }

    /// Applies entries up to the next one that `from` selects. Returns `None` at the end.
    pub fn step(&mut self) -> Result<Option<Step<'_>>, ReplayError> {
        while !self.is_done && self.advance()? {
            let from = self.options.from.zip(self.position());
            if from.is_none_or(|(from, position)| from.locate(position).is_ge()) {
                let applied = self.entry.as_ref().zip(self.state.as_ref());
                return Ok(applied.map(|(entry, state)| Step {
                    entry,
                    changes: &self.changes,
                    state,
                }));
            }
        }
        Ok(None)
    }

    /// The current state. It is `None` until the first snapshot or entry has been read.
    pub const fn state(&self) -> Option<&State> {
        self.state.as_ref()
    }

    pub const fn report(&self) -> &Report {
        &self.report
    }

    /// The number of segments that have not been opened yet, as a measure of progress.
    pub fn segments_left(&self) -> usize {
        self.log.segments_left()
    }

    fn position(&self) -> Option<Position> {
        self.state.as_ref().map(Position::of)
    }

    /// Applies one entry, after any snapshots and gaps before it. Returns false at the end.
    fn advance(&mut self) -> Result<bool, ReplayError> {
        loop {
            let applied = self.position().map_or(0, |position| position.index);
            if self.state.is_some() && self.snapshots.front() == Some(&applied) {
                self.compare_snapshot()?;
            }
            if self.state.is_some() && self.options.until == Some(Point::Index(applied)) {
                return Ok(self.stop());
            }
            while self.entry.as_ref().is_none_or(|entry| entry.index <= applied) {
                self.entry = self.log.next_entry()?;
                if self.entry.is_none() {
                    break;
                }
            }
            if self.entry.as_ref().is_some_and(|entry| entry.index == applied + 1) {
                return self.apply_entry();
            }
            if !self.start_range()? {
                return self.end_of_log();
            }
        }
    }

    /// Applies `self.entry`. Returns false instead if it lies after `until`.
    fn apply_entry(&mut self) -> Result<bool, ReplayError> {
        let ReplayOptions { until, levels, dedup_capacity, .. } = self.options;
        if self.state.is_none() {
            let (_, founders) = self.log.formed().ok_or(ReplayError::NoStart)?;
            let empty = State::new(index_key(founders)).with_levels(levels);
            self.begin_range(empty.with_dedup_capacity(dedup_capacity));
        }
        let (Some(entry), Some(state), Some(range)) =
            (&self.entry, &mut self.state, self.report.ranges.last_mut())
        else {
            return Err(ReplayError::NoStart);
        };
        let data: &[u8] = if entry.conf_change { &[] } else { &entry.data };
        let parsed = EntryRef::parse(data).ok();
        let at = parsed.as_ref().map_or(state.at(), |it| it.at().max(state.at()));
        let next = Position { index: entry.index, at };
        if let Some(point) = until.filter(|until| until.locate(next).is_gt()) {
            let is_too_early = match point {
                Point::Index(index) => index == 0,
                Point::Time(_) => range.last.time().is_none(),
            };
            if is_too_early {
                return Err(ReplayError::OutOfRange { point, before: None, after: Some(next) });
            }
            return Ok(self.stop());
        }
        // The leader's code cannot repeat the decisions of a leader below the floor.
        let recent = parsed.filter(|_| !state.is_below_floor());
        let decisions = recent.map(|it| calendar::recompute(&mut self.firing, state, &it));
        self.changes.clear();
        state
            .apply(entry.index, data, &mut self.changes)
            .map_err(|error| ReplayError::Unsupported(error.to_string()))?;
        range.last = Position::of(state);
        range.first.at = range.first.time().unwrap_or(range.last.at);
        self.term = entry.term;
        if entry.conf_change {
            self.conf_changes.push(entry.clone());
        }
        self.report.entries += 1;
        calendar::record(decisions.unwrap_or_default(), state, &self.changes, &mut self.report);
        Ok(true)
    }

    /// Compares the state with the next snapshot, which has the same index, and continues from it.
    fn compare_snapshot(&mut self) -> Result<(), ReplayError> {
        let Some(index) = self.snapshots.pop_front() else { return Ok(()) };
        let Some(mut file) = self.files.open(DataFile::Snapshot(index))? else { return Ok(()) };
        self.check_consistency();
        let Some(replayed) = self.state.take().map(|state| state.digest()) else { return Ok(()) };
        let snapshot = files::load_snapshot(&mut *file, index, self.options.levels)?;
        let (since, recorded) = (self.base, snapshot.digest());
        self.report.digests_compared += 1;
        self.report.entries_compared += index - since;
        if recorded != replayed {
            self.report.digests_different += 1;
            self.report.findings.push(Finding::Digest { since, index, recorded, replayed });
        }
        (self.state, self.base) = (Some(snapshot), index);
        Ok(())
    }

    /// Starts a new range at the next snapshot. Returns false if there is none.
    fn start_range(&mut self) -> Result<bool, ReplayError> {
        while let Some(index) = self.snapshots.pop_front() {
            let Some(mut file) = self.files.open(DataFile::Snapshot(index))? else { continue };
            self.check_consistency();
            let before = self.state.take().map(|state| Position::of(&state));
            let snapshot = files::load_snapshot(&mut *file, index, self.options.levels)?;
            let after = Position::of(&snapshot);
            if let Some(point) = self.options.until.filter(|until| until.locate(after).is_gt()) {
                return Err(ReplayError::OutOfRange { point, before, after: Some(after) });
            }
            self.begin_range(snapshot);
            return Ok(true);
        }
        Ok(false)
    }

    fn begin_range(&mut self, state: State) {
        let first = Position::of(&state);
        self.report.ranges.push(Range { first, last: first });
        self.conf_changes.clear();
        (self.state, self.base) = (Some(state), first.index);
    }

    /// Ends the replay where no entry and no snapshot continues the state.
    fn end_of_log(&mut self) -> Result<bool, ReplayError> {
        let last = self.position().ok_or(ReplayError::NoStart)?;
        let point = self.options.until.or(self.options.from);
        if let Some(point) = point.filter(|point| point.locate(last).is_lt()) {
            return Err(ReplayError::OutOfRange { point, before: Some(last), after: None });
        }
        while self.entry.is_some() {
            self.report.unreachable += 1;
            self.entry = self.log.next_entry()?;
        }
        self.report.uncommitted = self.log.uncommitted();
        Ok(self.stop())
    }

    /// Returns false, which is what `advance` returns at the end.
    fn stop(&mut self) -> bool {
        self.check_consistency();
        self.is_done = true;
        false
    }

    fn check_consistency(&mut self) {
        let Some(state) = &self.state else { return };
        self.report.consistency_checks += 1;
        if let Err(violation) = state.check_consistency() {
            let index = state.applied_index();
            self.report.consistency_failures += 1;
            self.report.findings.push(Finding::Inconsistent { index, violation });
        }
    }

    /// Turns the current state into a backup, with the members and term of its last entry.
    pub fn into_backup(mut self) -> Result<Backup, ReplayError> {
        let state = self.state.take().ok_or(ReplayError::NoStart)?;
        let index = state.applied_index();
        let first = self.report.ranges.last().map_or(index, |range| range.first.index);
        // A snapshot's record follows the entries that were appended while the file was written.
        let mut has_more = true;
        let (cluster, mut meta) = loop {
            let named = self.log.snapshots.range(first..=index).next().map(|(_, it)| it.clone());
            match (self.log.formed(), named) {
                (Some((id, founders)), _) if first == 0 => {
                    break (*id, SnapshotMeta::from_founders(founders));
                }
                (Some((id, _)), Some(meta)) => break (*id, meta),
                _ if has_more => has_more = self.log.next_entry()?.is_some(),
                _ => return Err(ReplayError::NoMembers(index)),
            }
        };
        let known = meta.index;
        self.conf_changes.iter().filter(|it| it.index > known).for_each(|it| meta.advance(it));
        if index > known {
            (meta.index, meta.term) = (index, self.term);
        }
        Ok(Backup { head: BackupHeader { cluster, at: state.at(), meta }, state })
    }
}
