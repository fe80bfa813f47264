//! A worker that finds no leader says so: which servers it asked, and what it found there.
//!
//! Sessions write down how they went; the host looks once a second.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dtask_core::worker::Note;
use tokio::time::Instant;

/// How long a search may take before it is worth a line: an election is shorter.
const SAY_AFTER: Duration = Duration::from_secs(2);
/// How often the line is repeated.
const SAY_EVERY: Duration = Duration::from_secs(300);

/// What was found at each server since the worker last had a session.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings(Arc<Mutex<BTreeMap<Box<str>, String>>>);

impl Findings {
    /// The newest word about a server.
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

/// The search for a leader.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) findings: Findings,
    /// Since when there is no session; `None` while one stands.
    since: Option<Instant>,
    said: Option<Instant>,
}

impl Search {
    pub(super) fn begin() -> Self {
        Self { findings: Findings::default(), since: Some(Instant::now()), said: None }
    }

    /// Follows what the worker says of its sessions.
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

    /// Says what was found when the search has taken long; when to look again.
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
