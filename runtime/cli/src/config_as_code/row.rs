//! The result of `dtask apply` for one task, calendar or queue, and its text form.

use serde::Serialize;
use serde_json::Value;

use crate::failure::{Failure, code};
use crate::files::diff::Difference;
use crate::show::out::sanitize;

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Task,
    Calendar,
    Queue,
}

/// The report for one task, calendar or queue.
#[derive(Debug, Serialize)]
pub(crate) struct ApplyRow {
    pub(crate) id: String,
    pub(crate) result: ApplyResult,
    pub(crate) changes: Vec<Difference>,
    /// The reason for a `Left` or `Failed` result.
    pub(crate) note: String,
    /// Lines for standard error: a new schedule in words, and warnings.
    #[serde(skip)]
    pub(crate) messages: Vec<String>,
    #[serde(skip)]
    pub(crate) kind: Kind,
}

impl ApplyRow {
    pub(crate) fn new(id: String, result: ApplyResult) -> Self {
        let (changes, note, messages) = Default::default();
        Self { id, result, changes, note, messages, kind: Kind::Task }
    }

    /// The task's id, `calendar NAME` or `queue NAME`.
    pub(super) fn label(&self) -> String {
        match self.kind {
            Kind::Task => self.id.clone(),
            Kind::Calendar => format!("calendar {}", self.id),
            Kind::Queue => format!("queue {}", self.id),
        }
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
        let (id, Self { result, changes, note, .. }) = (self.label(), self);
        let is_calendar = self.kind == Kind::Calendar;
        let changes = changes.iter().map(|it| match (&it.from, &it.to) {
            (Value::Null, Value::Object(entry)) if is_calendar => entry_line('+', entry),
            (Value::Object(entry), Value::Null) if is_calendar => entry_line('-', entry),
            _ => it.line(),
        });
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

/// Hints that another apply resolves an unknown outcome.
pub(super) fn with_retry_hint(failure: Failure) -> Failure {
    if failure.code == code::UNKNOWN { failure.hint("run `dtask apply` again") } else { failure }
}

/// Formats an added or removed entry of a calendar, as in `+ date 12-25 (Christmas Day)`.
fn entry_line(sign: char, entry: &serde_json::Map<String, Value>) -> String {
    let words = entry.iter().map(|(field, value)| match (&**field, value.as_str().unwrap_or("")) {
        ("name", name) => format!(" ({name})"),
        (field, value) => format!(" {field} {value}"),
    });
    sanitize(&format!("{sign}{}", words.collect::<String>()))
}
