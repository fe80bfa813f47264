//! Collects the tasks that share a trouble, and words it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::api::{AffectedTask, Trouble, TroubleKind};
use crate::state::State;
use crate::stored_text;
use crate::time::Timestamp;

/// The most tasks that one trouble lists.
pub(super) const LISTED_MAX: usize = 20;
/// The most schedules, journals or paused tasks that one request scans, since it runs on the event loop.
pub(super) const SCAN_MAX: usize = 2_000;

/// Collects the tasks that share one trouble.
#[derive(Debug)]
pub(super) struct TroubleGroup {
    pub(super) since: Timestamp,
    pub(super) count: u64,
    pub(super) tasks: Vec<AffectedTask>,
}

impl TroubleGroup {
    pub(super) const fn new() -> Self {
        Self { since: Timestamp::MAX, count: 0, tasks: Vec::new() }
    }

    pub(super) fn add(&mut self, state: &State, since: Timestamp, id: &str) {
        self.since = self.since.min(since);
        self.count += 1;
        if self.tasks.len() < LISTED_MAX {
            self.tasks.push(AffectedTask::find(state, id, since));
        }
    }

    /// Adds a run. A task is listed once, however many of its runs are affected.
    pub(super) fn add_run(&mut self, state: &State, since: Timestamp, id: &str) {
        let listed = self.tasks.len();
        self.add(state, since, id);
        if self.tasks[..listed].iter().any(|task| *task.id == *id) {
            self.tasks.truncate(listed);
        }
    }

    /// The trouble, with the summary and advice from `one` for a single task or `many` for several.
    pub(super) fn into_trouble(
        self,
        kind: TroubleKind,
        one: impl FnOnce(&str) -> TroubleText,
        many: impl FnOnce(u64) -> TroubleText,
    ) -> Option<Trouble> {
        let Self { since, count, tasks } = self;
        let text = match (count, tasks.first()) {
            (0, _) | (_, None) => return None,
            (1, Some(task)) => one(&task.id),
            (_, Some(_)) => many(count),
        };
        Some(Trouble { tasks, ..text.trouble(kind, since, count) })
    }
}

pub(super) struct TroubleText {
    pub(super) summary: String,
    pub(super) advice: String,
}

impl TroubleText {
    pub(super) fn new(summary: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { summary: summary.into(), advice: advice.into() }
    }

    pub(super) fn trouble(self, kind: TroubleKind, since: Timestamp, count: u64) -> Trouble {
        let Self { summary, advice } = self;
        let (error, tasks) = (String::new(), Vec::new());
        Trouble { kind, cause: None, since, count, summary, advice, error, tasks }
    }
}

pub(super) fn because(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {}", stored_text::display(reason)) }
}
