//! The JSON column `more` of `tasks`, which holds rarely used fields under their API names. It
//! omits defaults, and is NULL for most tasks.
//!
//! Put a new task field here unless lists must be sorted or filtered by it. That needs no
//! migration, and costs nothing for tasks that do not use it.

use std::collections::BTreeMap;

use dtask_core::spec::{
    Conditions, Debounce, ExcludedDate, ScheduleDetails, TaskMetadata, TraceContext,
};
use dtask_core::state::view::{PauseView, ScheduleProgress, TaskView};
use dtask_core::time::Timestamp;
use serde::{Deserialize, Serialize};
use sqlx::{Error, Result};

use super::calendars::{StoredLane, StoredRule, read_position, write_position};
use super::spans::FilterStrategy;
use super::sql::Sql;
use super::task_options::{StoredConditions, is_default};

/// The content of the column. Unknown fields from a newer release are ignored.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(super) struct MoreColumn {
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) key: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    debounce: Option<StoredDebounce>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<Box<str>, Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<StoredSchedule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    conditions: Option<StoredConditions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<StoredPause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failing_since: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) spec_changed_at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_run_moved_from: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counted_runs: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    phase: Option<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    position: Vec<StoredLane>,
    #[serde(skip_serializing_if = "str::is_empty")]
    traceparent: Box<str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    tracestate: Box<str>,
}

/// A task's pause, which a restore must not end (P14.4).
#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct StoredPause {
    since: i64,
    note: String,
}

#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct StoredDebounce {
    replaces: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    postpone_max: Option<u64>,
}

macro_rules! stored_schedule { ($($field:ident => $own:ident: $type:ty,)*) => {
    /// A schedule's optional settings. Times are in microseconds and durations in milliseconds.
    #[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
    #[serde(default)]
    pub(super) struct StoredSchedule {
        #[serde(skip_serializing_if = "Option::is_none")]
        starts_at: Option<i64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        ends_at: Option<i64>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        except: Vec<String>,
        $(#[serde(skip_serializing_if = "is_default")] $field: $type,)*
        #[serde(skip_serializing_if = "Option::is_none")]
        jitter: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        from_finish: Option<bool>,
        #[serde(skip_serializing_if = "Option::is_none")]
        calendar: Option<StoredRule>,
    }

    impl From<&ScheduleDetails> for StoredSchedule {
        fn from(details: &ScheduleDetails) -> Self {
            Self {
                starts_at: details.starts_at.map(Timestamp::as_micros),
                ends_at: details.ends_at.map(Timestamp::as_micros),
                except: details.except.iter().map(ToString::to_string).collect(),
                $($field: details.$own,)*
                jitter: Some(details.jitter_ms).filter(|jitter| *jitter > 0),
                from_finish: details.from_finish.then_some(true),
                calendar: details.calendar.as_deref().map(StoredRule::of),
            }
        }
    }

    impl TryFrom<StoredSchedule> for ScheduleDetails {
        type Error = Error;

        fn try_from(stored: StoredSchedule) -> Result<Self> {
            let day = |date: &String| {
                ExcludedDate::parse("except", date)
                    .map_err(|error| Error::Decode(error.to_string().into()))
            };
            Ok(Self {
                starts_at: stored.starts_at.map(Timestamp::from_micros),
                ends_at: stored.ends_at.map(Timestamp::from_micros),
                except: stored.except.iter().map(day).collect::<Result<_>>()?,
                $($own: stored.$field,)*
                jitter_ms: stored.jitter.unwrap_or(0),
                from_finish: stored.from_finish.unwrap_or(false),
                calendar: stored.calendar.map(StoredRule::read).transpose()?,
            })
        }
    }
}}
dtask_proto::plain_schedule!(stored_schedule);

impl MoreColumn {
    fn of(task: &TaskView) -> Self {
        Self {
            key: task.profile.key.clone(),
            debounce: task.profile.debounce.map(|debounce| StoredDebounce {
                replaces: debounce.overlap().replaces(),
                postpone_max: debounce.postpone_max_ms(),
            }),
            tags: task.profile.about.tags.iter().cloned().collect(),
            schedule: details(task).map(StoredSchedule::from),
            conditions: task.profile.conditions.as_deref().map(StoredConditions::from),
            paused: task.paused.as_ref().map(|pause| StoredPause {
                since: pause.since.as_micros(),
                // PostgreSQL's JSON cannot hold NUL.
                note: pause.note.replace('\0', "\u{fffd}"),
            }),
            failing_since: task.streak_start.map(Timestamp::as_micros),
            spec_changed_at: task.edited_at.map(Timestamp::as_micros),
            last_run_moved_from: task
                .last_run
                .as_ref()
                .and_then(|it| Some(it.moved_from?.as_micros())),
            counted_runs: task.progress.counted_runs,
            phase: task.progress.phase.map(Timestamp::as_micros),
            position: write_position(&task.progress.position),
            traceparent: task.trace.parent().into(),
            tracestate: task.trace.state().into(),
        }
    }

    pub(super) fn read(column: Option<&str>) -> Result<Self> {
        column.map_or_else(
            || Ok(Self::default()),
            |json| {
                serde_json::from_str(json).map_err(|error| Error::ColumnDecode {
                    index: "more".to_owned(),
                    source: Box::new(error),
                })
            },
        )
    }

    pub(super) fn details(self) -> Result<ScheduleDetails> {
        self.schedule.unwrap_or_default().try_into()
    }

    pub(super) fn debounce(&self) -> Option<Debounce> {
        self.debounce.as_ref().map(|stored| match stored.replaces {
            true => Debounce::BufferLatest { postpone_max_ms: stored.postpone_max },
            false => Debounce::BufferOne,
        })
    }

    pub(super) fn conditions(&self) -> Option<Box<Conditions>> {
        Conditions::from(self.conditions.as_ref()?).boxed()
    }

    /// The task's trace context. A damaged one is dropped, so that the task can still be read.
    pub(super) fn trace(&self) -> TraceContext {
        TraceContext::parse(&self.traceparent, &self.tracestate).unwrap_or_default()
    }

    pub(super) fn progress(&self) -> Result<ScheduleProgress> {
        let phase = self.phase.map(Timestamp::from_micros);
        let position = read_position(&self.position)?;
        Ok(ScheduleProgress { counted_runs: self.counted_runs, phase, position })
    }

    pub(super) fn paused(self) -> Option<PauseView> {
        let StoredPause { since, note } = self.paused?;
        Some(PauseView { since: Timestamp::from_micros(since), note: note.into() })
    }

    pub(super) fn about(self, owner: Option<&str>) -> TaskMetadata {
        TaskMetadata {
            owner: owner.unwrap_or_default().into(),
            tags: self.tags.into_iter().collect(),
        }
    }
}

/// Whether the column is NULL for this task.
pub(super) fn is_plain(task: &TaskView) -> bool {
    if task.paused.is_some()
        || !task.trace.is_empty()
        || !task.progress.is_empty()
        || task.streak_start.or(task.edited_at).is_some()
    {
        return false;
    }
    let profile = &task.profile;
    profile.about.tags.is_empty()
        && profile.key.is_empty()
        && profile.conditions.is_none()
        && details(task).is_none()
}

fn details(task: &TaskView) -> Option<&ScheduleDetails> {
    let details = &task.recurrence.as_ref()?.details;
    (*details != ScheduleDetails::default()).then_some(details)
}

pub(super) fn write(task: &TaskView) -> Option<String> {
    if is_plain(task) {
        return None;
    }
    // Serialization cannot fail, because all map keys are strings.
    serde_json::to_string(&MoreColumn::of(task)).ok()
}

/// Appends the condition that a task has a tag. PostgreSQL's index needs exactly this expression.
pub(super) fn with_tag(
    sql: &mut Sql,
    strategy: FilterStrategy,
    (name, value): &(Box<str>, Box<str>),
) {
    match strategy {
        FilterStrategy::Indexes => {
            sql.push("more IS NOT NULL AND more::jsonb -> 'tags' @> jsonb_build_object(");
            sql.text(name.clone()).push(", ").text(value.clone()).push(")");
        }
        FilterStrategy::Spans => {
            sql.push("EXISTS (SELECT 1 FROM json_each(more, '$.tags') AS tag WHERE tag.key = ");
            sql.text(name.clone()).push(" AND tag.value = ").text(value.clone()).push(")");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_copies_keep_the_stored_keys_and_their_order() {
        let schedule = r#"{"starts_at":1,"ends_at":2,"except":["12-25"],"max_runs":3,"pause_after_failures":4,"jitter":5,"from_finish":true}"#;
        let conditions = r#"{"queue_timeout":1,"deadline":2,"at_most_once":true,"require":["a=b"],"prefer":["c=d"],"slots":3,"broadcast":true,"after_task":["e"],"on_upstream_failure":"run","notify":{"late":"f"},"late_after":4,"retain":5,"no_default_notify":true}"#;
        let stored = format!(r#"{{"schedule":{schedule},"conditions":{conditions}}}"#);
        let read = MoreColumn::read(Some(&stored)).expect("it is valid");
        let conditions = read.conditions().as_deref().map(StoredConditions::from);
        let schedule = Some(StoredSchedule::from(&read.details().expect("it is valid")));
        let written = MoreColumn { schedule, conditions, ..MoreColumn::default() };
        assert_eq!(serde_json::to_string(&written).expect("it is JSON"), stored);
    }

    #[test]
    fn calendar_fields_that_no_command_could_hold_are_refused() {
        let read = |json: &str| MoreColumn::read(Some(json)).expect(json);
        let position = |second| format!(r#"{{"position":[{{"second":{second},"done":1}}]}}"#);
        assert!(read(&position(86_399)).progress().is_ok());
        assert!(read(&position(86_400)).progress().is_err());
        for (count, is_valid) in [(0, false), (8, true), (9, false)] {
            let rule = serde_json::json!({"names": vec!["a"; count], "on_closed": "next"});
            let json = format!(r#"{{"schedule":{{"calendar":{rule}}}}}"#);
            assert_eq!(read(&json).details().is_ok(), is_valid, "{json}");
        }
    }
}
