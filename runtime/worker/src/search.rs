//! Logs a warning while the worker cannot find a leader, with the last result from each server.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dtask_core::worker::Note;
use tokio::time::Instant;

/// The delay before the first warning, which is longer than an election.
const SAY_AFTER: Duration = Duration::from_secs(2);
/// The interval between further warnings.
const SAY_EVERY: Duration = Duration::from_secs(300);

/// The last result of connecting to each server since the worker lost its session. Sessions write
/// it, and the event loop reads it.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings(Arc<Mutex<BTreeMap<Box<str>, String>>>);

impl Findings {
    pub(super) fn note(&self, server: &str, what: impl Into<String>) {
        let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        found.insert(server.into(), what.into());
    }

    fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    fn list(&self) -> String {
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut text = String::new();
        for (server, what) in &*found {
            let apart = if text.is_empty() { "" } else { "; " };
            let _ = write!(text, "{apart}{server}: {what}");
        }
        text
    }
}

/// Tracks how long the worker has been without a leader.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) findings: Findings,
    /// When the worker started or lost its last session. `None` while it has a session.
    since: Option<Instant>,
    said: Option<Instant>,
}

impl Search {
    pub(super) fn begin() -> Self {
        Self { findings: Findings::default(), since: Some(Instant::now()), said: None }
    }

    pub(super) fn follow(&mut self, note: &Note) {
        match note {
            Note::Joined { .. } => (self.since, self.said) = (None, None),
            Note::Parted { .. } => {
                self.findings.clear();
                self.since = Some(Instant::now());
            }
            Note::Fenced { .. }
            | Note::Aborted { .. }
            | Note::Dismissed
            | Note::Problem(_)
            | Note::Declined { .. } => {}
        }
    }

    /// Logs the warning if it is due. Returns the time until the next one, or `None` during a
    /// session.
    pub(super) fn look(&mut self) -> Option<Duration> {
        let now = Instant::now();
        let due = self.said.map_or(self.since? + SAY_AFTER, |said| said + SAY_EVERY);
        if due > now {
            return Some(due - now);
        }
        self.said = Some(now);
        tracing::warn!("cannot connect to a leader; still trying: {}", self.findings.list());
        Some(SAY_EVERY)
    }
}
