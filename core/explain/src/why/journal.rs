//! Finds in the changes to a durable run's journal why each attempt ended, and what ended the wait.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::id::{RunNumber, Token};
use dtask_core::journal::{EntryKind, event_of};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::JournalAction;
use dtask_core::state::outbox::{AttemptRow, JournalRow};
use dtask_core::state::view::{AttemptView, WaitCode};
use dtask_core::time::Timestamp;

use super::source::{Reader, Source};
use super::{Span, words};

/// The most rows that are read. A wait has 3, and an answer has room for 100 waits.
const ROWS: u32 = 600;
/// The part of a divergence's error that a span shows.
const ERROR_BYTES_MAX: usize = 300;

/// The end of an attempt that was suspended or diverged.
pub(super) struct Suspension {
    /// `Sleep`, `Event` or `Diverged`.
    pub(super) code: WaitCode,
    pub(super) at: Timestamp,
    change: u64,
    message: String,
    /// The name of the timer or event.
    name: String,
    /// When the awaited entry was settled, if a row shows that.
    pub(super) settled_at: Option<Timestamp>,
}

/// The suspensions of one run, by the fencing token of the attempt.
#[derive(Default)]
pub(super) struct Suspensions {
    by_attempt: BTreeMap<Token, Suspension>,
    /// The task is durable, so its journal was read if it can explain anything.
    pub(super) is_durable: bool,
    /// The run has more rows than were read.
    pub(super) is_cut: bool,
}

impl Suspensions {
    /// Reads the rows of a durable run, and removes the attempts that they do not cover.
    pub(super) async fn read<S: Source>(
        reader: &mut Reader<'_, S>,
        run: RunNumber,
        attempts: &mut Vec<AttemptRow>,
    ) -> Result<Self, S::Error> {
        let is_durable = reader.question.task.profile.conditions().needs.durable;
        let is_interrupted = |it: &AttemptRow| it.view.outcome == Some(AttemptOutcome::Interrupted);
        if !is_durable || !attempts.iter().any(is_interrupted) {
            return Ok(Self { is_durable, ..Self::default() });
        }
        let limit = reader.allow(ROWS);
        let rows = reader.source.journal(run, limit).await?;
        reader.spend(rows.len());
        let is_cut = rows.len() >= limit as usize;
        if is_cut {
            let last = rows.iter().filter_map(|row| row.change.token).max();
            attempts.retain(|row| Some(row.view.token) < last);
        }
        let found = rows.iter().enumerate().filter_map(|(index, row)| {
            let attempt = attempts.iter().find(|it| Some(it.view.token) == row.change.token)?;
            Some((attempt.view.token, Suspension::of(&attempt.view, row, &rows[index..])?))
        });
        Ok(Self { by_attempt: found.collect(), is_durable, is_cut })
    }

    pub(super) fn after(&self, attempt: &AttemptView) -> Option<&Suspension> {
        self.by_attempt.get(&attempt.token)
    }

    /// The name of the timer or event that the attempt with this token was suspended for.
    pub(super) fn awaited(&self, token: Option<Token>) -> Option<&str> {
        self.by_attempt.get(&token?).map(|it| &*it.name)
    }

    /// How long the run spent in the waits that have ended, as the end of a summary.
    pub(super) fn summary(&self) -> String {
        let total = |code| {
            let waits = self.by_attempt.values().filter(|it| it.code == code);
            let total: Duration = waits.filter_map(|it| Some(it.settled_at?.since(it.at))).sum();
            (!total.is_zero()).then(|| words::duration(total))
        };
        match (total(WaitCode::Sleep), total(WaitCode::Event)) {
            (Some(slept), Some(waited)) => {
                format!("; it slept for {slept} and waited {waited} for events")
            }
            (Some(slept), None) => format!("; it slept for {slept}"),
            (None, Some(waited)) => format!("; it waited {waited} for events"),
            (None, None) => String::new(),
        }
    }
}

impl Suspension {
    /// The suspension that `row` records, if it records one.
    fn of(attempt: &AttemptView, row: &JournalRow, later: &[JournalRow]) -> Option<Self> {
        use JournalAction::{Diverged, Succeeded, Suspended, TimedOut};
        let entry = &row.change.name;
        let mut later = later.iter().map(|row| &row.change);
        let settled =
            later.find(|it| it.name == *entry && matches!(it.action, Succeeded | TimedOut));
        let (code, name, message) = match (row.change.action, row.change.kind) {
            (Suspended, Some(EntryKind::Timer)) => {
                (WaitCode::Sleep, &**entry, format!("it slept in {entry}"))
            }
            (Suspended, _) => {
                let event = event_of(entry);
                let place = if *event == **entry { String::new() } else { format!(" in {entry}") };
                let is_late = settled.is_some_and(|it| it.action == TimedOut);
                let end = if is_late { ", and timed out" } else { "" };
                (WaitCode::Event, event, format!("it waited for the event {event}{place}{end}"))
            }
            (Diverged, _) => {
                let error = attempt.error.lines().next().unwrap_or_default();
                let error = &error[..error.floor_char_boundary(ERROR_BYTES_MAX)];
                let cause = format!("it waited for {}", words::cause(WaitCode::Diverged));
                let message = if error.is_empty() { cause } else { format!("{cause}: {error}") };
                (WaitCode::Diverged, "", message)
            }
            _ => return None,
        };
        let (at, change, settled_at) = (row.change.at, row.number, settled.map(|it| it.at));
        Some(Self { code, at, change, message, name: name.into(), settled_at })
    }

    pub(super) fn span(&self) -> Span {
        Span::wait(self.code, self.message.clone())
    }

    /// Whether the awaited entry was certainly pending at `at`, which precedes the change number
    /// `before`. A gap in history may hide the row that settled it.
    pub(super) fn is_pending<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        at: Timestamp,
        before: u64,
    ) -> bool {
        self.code != WaitCode::Diverged
            && self
                .settled_at
                .map_or_else(|| reader.has_changes(self.change, before), |end| at < end)
    }
}
