//! S81: checks that wait entries are bounded and become rows.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::state::outbox::WaitRow;
use dtask_core::state::view::AttemptView;
use dtask_core::state::{Applied, LineReason, WaitEntry, WaitEvent};
use dtask_core::time::Timestamp;

use super::Ledger;
use crate::check::{Verdict, hold};

/// The most entries about lines in one log entry.
const LINE_ENTRIES_MAX: usize = 100;
/// How often a line can get new holders in a row, and the time that it must wait for each further
/// one.
const ADDITIONS_BURST: u64 = 16;
const ADDITION_SECONDS: u64 = 120;
/// An attempt that starts this late records when its run was queued. A leader that is this late
/// records that it is behind.
const LATE: Duration = Duration::from_secs(1);

/// The wait entries of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitModel {
    /// The rows that the current log entry must produce.
    expected: Vec<WaitEntry>,
    /// All rows, by change number.
    rows: BTreeMap<u64, WaitEntry>,
    /// The time and reason of each line's latest entry since that of the leader.
    lines: BTreeMap<Box<str>, (Timestamp, Option<LineReason>)>,
    /// For each line with an open reason: since when, and how often holders were added to it.
    additions: BTreeMap<Box<str>, (Timestamp, u64)>,
    /// The time of the latest leader's entry.
    leader_at: Timestamp,
    /// The time of the latest entry of a leader or about its backlog, and whether it is behind.
    backlog: (Timestamp, bool),
    /// An entry about the backlog follows the latest leader's entry. The first need not be a change.
    has_backlog_entry: bool,
}

impl Ledger {
    /// S81: the leader writes a wait entry only if it reports a change.
    pub(super) fn s81_wait_entry_is_news(&mut self, entry: &WaitEntry, answer: Applied) -> Verdict {
        hold!("S81", answer == Applied::Done, "{entry:?} is answered {answer:?}");
        let (waits, mut row) = (&mut self.waits, entry.clone());
        row.at = row.at.min(self.at);
        match &entry.event {
            WaitEvent::Leader { overdue_since, last_active_at, .. } => {
                let is_ordered =
                    overdue_since.is_none_or(|it| (*last_active_at..self.at).contains(&it));
                hold!("S81", is_ordered, "{entry:?} has its times out of order at {}", self.at);
                (row.at, waits.leader_at) = (self.at, self.at);
                waits.lines.clear();
                waits.additions.clear();
                (waits.backlog, waits.has_backlog_entry) = ((self.at, false), false);
            }
            WaitEvent::Overdue { is_behind } => {
                let (since, before) = std::mem::replace(&mut waits.backlog, (row.at, *is_behind));
                let is_first = !std::mem::replace(&mut waits.has_backlog_entry, true);
                let is_news = row.at >= since && (*is_behind != before || is_first);
                hold!("S81", is_news, "{entry:?} follows {before} since {since}");
                let has_lasted = !is_behind || self.at.since(row.at) >= LATE;
                hold!("S81", has_lasted, "{entry:?} is written at {} already", self.at);
            }
            WaitEvent::Line { line, reason } => {
                let last = waits.lines.insert(line.clone(), (row.at, reason.clone()));
                let (since, before) = last.unwrap_or((waits.leader_at, None));
                hold!(
                    "S81",
                    row.at >= since && *reason != before,
                    "{entry:?} follows {before:?} since {since}"
                );
                let fits = reason.as_ref().is_none_or(|reason| {
                    reason.holders.is_sorted_by(|a, b| a.slots >= b.slots)
                        && reason.holders.iter().all(|holder| self.by_id.contains_key(&holder.task))
                });
                hold!("S81", fits, "{entry:?} names unknown holders, or not the largest first");
                let (first, count) = waits.additions.entry(line.clone()).or_insert((row.at, 0));
                let same = before.zip(reason.as_ref()).filter(|(old, new)| old.code == new.code);
                *count += u64::from(same.is_some_and(|(old, new)| {
                    !new.holders.iter().all(|it| old.holders.contains(it))
                }));
                let most = ADDITIONS_BURST + self.at.since(*first).as_secs() / ADDITION_SECONDS;
                hold!("S81", *count <= most, "{entry:?} adds holders {count} times since {first}");
                if reason.is_none() {
                    waits.additions.remove(line);
                }
            }
        }
        waits.expected.push(row);
        Ok(())
    }

    /// S81: a log entry adds one row for each wait entry, and at most 100 about lines.
    pub fn s81_wait_rows_match(&mut self, rows: Vec<WaitRow>) -> Verdict {
        let expected = std::mem::take(&mut self.waits.expected);
        let lines = expected.iter().filter(|it| matches!(it.event, WaitEvent::Line { .. })).count();
        hold!("S81", lines <= LINE_ENTRIES_MAX, "one entry reports {lines} lines");
        let is_equal = rows.iter().map(|row| &row.entry).eq(&expected);
        hold!("S81", is_equal, "history gets {rows:?} for {expected:?}");
        self.waits.rows.extend(rows.into_iter().map(|row| (row.number, row.entry)));
        Ok(())
    }

    /// The lines that have an open reason, by name.
    pub fn line_reasons(&self) -> impl Iterator<Item = (&str, &LineReason)> {
        self.waits.lines.iter().filter_map(|(line, (_, reason))| Some((&**line, reason.as_ref()?)))
    }

    /// All wait entries of the log, ordered by change number.
    pub fn wait_entries(&self) -> impl Iterator<Item = (u64, &WaitEntry)> {
        self.waits.rows.iter().map(|(number, entry)| (*number, entry))
    }
}

/// S81: exactly the attempts that start late record when their run was queued.
pub(super) fn s81_late_attempt_has_ready_time(view: &AttemptView) -> Verdict {
    let AttemptView { token, scheduled_for, ready_at, opened_at, .. } = *view;
    let since = ready_at.map_or(scheduled_for, |ready_at| ready_at.min(scheduled_for));
    let is_expected = opened_at.since(since) >= LATE;
    hold!(
        "S81",
        ready_at.is_some() == is_expected && ready_at <= Some(opened_at),
        "attempt {token} for {scheduled_for} opens at {opened_at}, and was queued at {ready_at:?}"
    );
    Ok(())
}
