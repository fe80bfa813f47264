//! Tracks the last change number of each row, and the changes that were lost before
//! they reached history. S18 uses this to decide which missing rows a gap excuses.

use std::collections::BTreeMap;

use dtask_core::id::Token;

use dtask_core::state::State;
use dtask_core::state::outbox::{HistoryBatch, HistoryGap, RunRow};
use dtask_core::time::Timestamp;

use super::{Verdict, hold};

/// The rows that are read from the state at a time.
const ROWS: usize = 1_000;

/// The last change number of each row, and the changes that were dropped.
#[derive(Clone, Debug, Default)]
pub struct RowChanges {
    attempts: BTreeMap<Token, u64>,
    tasks: BTreeMap<u64, u64>,
    /// By the task's serial and the fire time.
    runs: BTreeMap<(u64, Timestamp), u64>,
    /// The inclusive ranges of changes that left memory without being stored (P9.5), in order.
    dropped: Vec<(u64, u64)>,
}

impl RowChanges {
    /// Notes the rows that an entry changed.
    pub(super) fn on_rows(&mut self, batch: &HistoryBatch) {
        self.attempts.extend(batch.attempts.iter().map(|row| (row.view.token, row.number)));
        self.tasks.extend(batch.tasks.iter().map(|row| (row.view.serial, row.number)));
        // A retry has the fire time of the run that it repeats.
        let runs = batch.runs.iter().filter(|row| row.view.retry_of.is_none());
        self.runs.extend(runs.map(|row| ((row.incarnation, row.view.scheduled_for), row.number)));
    }

    /// Notes that an entry dropped the changes after `before` through `through`.
    pub(super) fn on_dropped(&mut self, before: u64, through: u64) {
        self.dropped.extend((through > before).then_some((before + 1, through)));
    }
}

/// Decides which rows can be missing or outdated because of the gaps that a database records.
#[derive(Debug)]
pub struct GapCoverage<'a> {
    gaps: Vec<(u64, u64)>,
    departed: &'a RowChanges,
    state: &'a State,
    /// Rows that are still in the history backlog, which no gap excuses.
    held: Vec<HistoryBatch>,
}

impl<'a> GapCoverage<'a> {
    /// `gaps` has the first and last change of each gap.
    pub fn new(
        gaps: impl Iterator<Item = (u64, u64)>,
        departed: &'a RowChanges,
        state: &'a State,
    ) -> Self {
        let gaps: Vec<_> = gaps.collect();
        let mut held = Vec::new();
        let mut after = state.stored();
        while !gaps.is_empty()
            && let Some(batch) = state.history_batch(after, ROWS)
        {
            after = batch.through;
            held.push(batch);
        }
        Self { gaps, departed, state, held }
    }

    fn held(&self) -> impl Iterator<Item = &HistoryBatch> {
        self.held.iter()
    }

    fn covers(&self, number: Option<&u64>) -> bool {
        number.is_some_and(|n| self.gaps.iter().any(|(first, last)| first <= n && n <= last))
    }

    /// Whether an audit entry lies in a gap.
    pub fn audit_entry(&self, number: u64) -> bool {
        self.covers(Some(&number))
    }

    /// Whether an attempt's last change lies in a gap.
    pub fn attempt(&self, token: Token) -> bool {
        self.covers(self.departed.attempts.get(&token))
            && !self.held().flat_map(|held| &held.attempts).any(|row| row.view.token == token)
    }

    /// Whether the last change of a task's run for `fire_time` lies in a gap.
    pub fn run(&self, serial: u64, fire_time: Timestamp) -> bool {
        let is_it = |row: &RunRow| {
            (row.incarnation, row.view.scheduled_for) == (serial, fire_time)
                && row.view.retry_of.is_none()
        };
        self.covers(self.departed.runs.get(&(serial, fire_time)))
            && !self.held().flat_map(|held| &held.runs).any(is_it)
    }

    /// Whether a task's last change lies in a gap and the task has left memory. Tasks in memory are
    /// written again before a gap is recorded (decision 3).
    pub fn task(&self, id: &str, serial: u64) -> bool {
        self.covers(self.departed.tasks.get(&serial))
            && self.state.find(id).is_none_or(|found| found.serial.0 != serial)
            && !self.held().flat_map(|held| &held.tasks).any(|row| row.view.serial == serial)
    }
}

/// The ranges of changes that the database lost when it was restored from an older backup.
#[derive(Clone, Debug, Default)]
pub struct RolledBack(Vec<(u64, u64)>);

impl RolledBack {
    /// Records that the database went back from change `was` to change `is`.
    pub fn restored(&mut self, was: u64, is: u64) {
        if is < was {
            self.0.push((is + 1, was));
        }
    }
}

/// S18: a gap starts right after the cursor, moves the cursor to its end, and contains only lost
/// changes.
pub fn s18_batch_gap_was_lost(
    departed: &RowChanges,
    undone: &RolledBack,
    state: &State,
    batch: &HistoryBatch,
) -> Verdict {
    let Some(HistoryGap { from, to, dropped: _ }) = batch.gap else { return Ok(()) };
    hold!(
        "S18",
        from == batch.after + 1 && to == batch.through,
        "a gap {from}..={to} in a batch that moves the cursor from {} to {}",
        batch.after,
        batch.through
    );
    s18_a_named_gap_was_lost(departed, undone, state, (from, to))
}

/// S18: every change in the inclusive range was dropped from memory or lost in a restore of the
/// database.
pub fn s18_a_named_gap_was_lost(
    departed: &RowChanges,
    undone: &RolledBack,
    state: &State,
    (from, to): (u64, u64),
) -> Verdict {
    hold!("S18", from <= to, "gap {from}..={to} is empty");
    hold!("S18", to <= state.stored(), "gap {from}..={to} names changes still in memory");
    let mut lost: Vec<_> = departed.dropped.iter().chain(&undone.0).copied().collect();
    lost.sort_unstable();
    let mut next = from;
    for (first, last) in lost {
        if first <= next && last >= next {
            next = last + 1;
        }
    }
    hold!("S18", next > to, "gap {from}..={to}: change {next} was not lost");
    Ok(())
}
