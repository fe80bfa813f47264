//! Logs a warning while the worker cannot find a leader, with the last result from each server.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dtask_core::worker::WorkerEvent;
use tokio::time::Instant;

/// The delay before the first warning, which is longer than an election.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// The interval between further warnings.
const WARN_EVERY: Duration = Duration::from_secs(300);

/// The last result of connecting to each server since the worker lost its session. Sessions write
/// it, and the event loop reads it.
#[derive(Clone, Debug, Default)]
pub(super) struct ConnectResults(Arc<Mutex<BTreeMap<Box<str>, String>>>);

impl ConnectResults {
    pub(super) fn record(&self, server: &str, what: impl Into<String>) {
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
            let separator = if text.is_empty() { "" } else { "; " };
            let _ = write!(text, "{separator}{server}: {what}");
        }
        text
    }
}

/// Tracks how long the worker has been without a leader.
#[derive(Debug)]
pub(super) struct LeaderSearch {
    pub(super) results: ConnectResults,
    /// When the worker started or lost its last session. `None` while it has a session.
    since: Option<Instant>,
    warned_at: Option<Instant>,
}

impl LeaderSearch {
    pub(super) fn new() -> Self {
        Self { results: ConnectResults::default(), since: Some(Instant::now()), warned_at: None }
    }

    pub(super) fn on_event(&mut self, note: &WorkerEvent) {
        match note {
            WorkerEvent::SessionStarted { .. } => (self.since, self.warned_at) = (None, None),
            WorkerEvent::SessionEnded { .. } => {
                self.results.clear();
                self.since = Some(Instant::now());
            }
            WorkerEvent::Fenced { .. }
            | WorkerEvent::Aborted { .. }
            | WorkerEvent::Dismissed
            | WorkerEvent::Problem(_)
            | WorkerEvent::Declined { .. } => {}
        }
    }

    /// Returns the time until the next warning, or `None` during a session.
    pub(super) fn warn_if_due(&mut self) -> Option<Duration> {
        let now = Instant::now();
        let due = self.warned_at.map_or(self.since? + WARN_AFTER, |text| text + WARN_EVERY);
        if due > now {
            return Some(due - now);
        }
        self.warned_at = Some(now);
        tracing::warn!("cannot connect to a leader; still trying: {}", self.results.list());
        Some(WARN_EVERY)
    }
}
