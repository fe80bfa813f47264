//! The result of `dtask apply` for one task, and its text form.

use serde::Serialize;

use crate::failure::Failure;
use crate::files::diff::Difference;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ApplyResult {
    Created,
    Removed,
    Updated,
    Unchanged,
    /// Left as it is: a one-off task that has started, a task that was already submitted, or
    /// one whose unique key another task holds.
    Left,
    Failed,
}

/// The report for one task.
#[derive(Debug, Serialize)]
pub(crate) struct ApplyRow {
    pub(super) id: String,
    pub(crate) result: ApplyResult,
    pub(crate) changes: Vec<Difference>,
    /// The reason for a `Left` or `Failed` result.
    pub(crate) note: String,
    /// Lines for standard error: a new schedule in words, and warnings.
    #[serde(skip)]
    pub(super) messages: Vec<String>,
}

impl ApplyRow {
    pub(crate) fn new(id: String, result: ApplyResult) -> Self {
        Self { id, result, changes: Vec::new(), note: String::new(), messages: Vec::new() }
    }

    pub(crate) fn failed(id: String, failure: &Failure) -> Self {
        let hint = &failure.hint;
        let note = match hint.is_empty() {
            true => failure.message.clone(),
            false => format!("{} ({hint})", failure.message),
        };
        Self { note, ..Self::new(id, ApplyResult::Failed) }
    }

    /// Formats the row as text: `+` created, `-` deleted, `~` one line per change, `!` not applied.
    pub(crate) fn lines(&self) -> String {
        let Self { id, result, changes, note, messages: _ } = self;
        let changes = changes.iter().map(Difference::line);
        match result {
            ApplyResult::Created => format!("+ {id}"),
            ApplyResult::Removed => format!("- {id}"),
            ApplyResult::Updated => {
                changes.map(|it| format!("~ {id}: {it}")).collect::<Vec<_>>().join("\n")
            }
            ApplyResult::Unchanged => String::new(),
            ApplyResult::Left | ApplyResult::Failed => {
                let changes = changes.map(|it| format!("\n    {it}"));
                format!("! {id}: {note}{}", changes.collect::<String>())
            }
        }
    }
}
