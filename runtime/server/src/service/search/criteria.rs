//! The search filters of a task list: its error, exit code, worker, finishing time and payload.
//!
//! They are evaluated here and not in SQL. They therefore mean the same in memory and in both
//! databases, and the text that a user searches for never reaches a query.

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, search};
use dtask_core::spec::ReasonCode;
use dtask_core::spec::workflows::steps;
use dtask_proto::v1::{self, ExecutionStatus, TaskStatus};
use serde_json::value::RawValue;

use crate::convert::{error_group, failure_text};

/// The most payload fields in one search. Each can parse a payload of 1 MB again.
const FIELDS_MAX: usize = 8;
/// The most bytes of one search text.
const TEXT_BYTES_MAX: usize = 1_024;
/// The most parts of a payload path.
const DEPTH_MAX: usize = 16;

/// Validated search filters. A task must match all of them.
#[derive(Debug, Default)]
pub(super) struct Criteria {
    /// In lower case.
    error: String,
    error_group: String,
    exit_code: Option<i32>,
    worker: String,
    finished_after: Option<i64>,
    finished_before: Option<i64>,
    /// Pairs of a path and a value.
    fields: Vec<(String, String)>,
    /// The request names the type of workflows.
    wants_workflows: bool,
}

impl Criteria {
    /// Removes the search filters from a request, and narrows the others where that is implied.
    pub(super) fn take(request: &mut v1::ListTasksRequest) -> Result<Option<Self>, ApiError> {
        if !search::is_search(request) {
            return Ok(None);
        }
        if request.payload_field.len() > FIELDS_MAX {
            let detail = format!("too many fields ({})", request.payload_field.len());
            let hint = format!("use at most {FIELDS_MAX}");
            return Err(ApiError::invalid("payload_field", detail, hint));
        }
        let fields = std::mem::take(&mut request.payload_field);
        let criteria = Self {
            error: take_text("error", &mut request.error)?.to_lowercase(),
            error_group: take_text("error_group", &mut request.error_group)?,
            exit_code: request.exit_code.take(),
            wants_workflows: request.r#type == steps::KIND,
            worker: take_text("worker", &mut request.worker)?,
            finished_after: request.finished_after.take(),
            finished_before: request.finished_before.take(),
            fields: fields.into_iter().map(parse_field).collect::<Result<_, _>>()?,
        };
        if !criteria.error_group.is_empty() && !error_group::is_id(&criteria.error_group) {
            let hint = "use the id that `dtask errors` shows, or search for text with `error`";
            let detail = format!("{:?} is not the id of an error group", criteria.error_group);
            return Err(ApiError::invalid("error_group", detail, hint));
        }
        if criteria.finished_after.zip(criteria.finished_before).is_some_and(|(from, to)| from > to)
        {
            let (detail, hint) = ("is later than `finished_before`", "swap the two times");
            return Err(ApiError::invalid("finished_after", detail, hint));
        }
        // The status index leaves out succeeded tasks, so this search does not depend on their number.
        let has_own_order = request.recurring || request.failing || !request.prefix.is_empty();
        if criteria.needs_failure() && request.status.is_empty() && !has_own_order {
            use TaskStatus::{Cancelled, Failed, Pending, Running, Skipped};
            request.status = [Pending, Running, Failed, Cancelled, Skipped].map(Into::into).into();
        }
        Ok(Some(criteria))
    }

    /// A checksum of the filters. It leaves out the times, because a relative one differs on each page.
    pub(super) fn fingerprint(&self) -> u32 {
        let Self { error, error_group, exit_code, worker, fields, .. } = self;
        crc32c::crc32c(format!("{:?}", (error, error_group, exit_code, worker, fields)).as_bytes())
    }

    fn needs_failure(&self) -> bool {
        !self.error.is_empty()
            || !self.error_group.is_empty()
            || self.exit_code.is_some_and(|code| code != 0)
    }

    pub(super) fn needs_attempt(&self) -> bool {
        self.needs_failure() || self.exit_code.is_some() || !self.worker.is_empty()
    }

    pub(super) const fn needs_payload(&self) -> bool {
        !self.fields.is_empty()
    }

    /// Checks the filters that need only the task's own row.
    pub(super) fn matches_task(&self, task: &v1::Task) -> bool {
        // A workflow's error names one failed step, but a retry would also repeat the others.
        if self.needs_failure() && task.r#type == steps::KIND && !self.wants_workflows {
            return false;
        }
        let end = task.finished_at;
        self.finished_after.is_none_or(|from| end.is_some_and(|end| end >= from))
            && self.finished_before.is_none_or(|to| end.is_some_and(|end| end < to))
            && !(self.needs_failure() && task.status() == TaskStatus::Succeeded)
    }

    /// Checks the task's latest attempt, if it has one.
    pub(super) fn matches_attempt(&self, task: &v1::Task, attempt: Option<&v1::Execution>) -> bool {
        use ExecutionStatus::{Failed, Lost, TimedOut};
        let failure = attempt.filter(|it| matches!(it.status(), Failed | TimedOut | Lost));
        let has_text = |text: &str| text.to_lowercase().contains(&self.error);
        // A run can also fail without an attempt, for example at its deadline.
        let reason = task.last_run.as_ref().map_or("", |run| &run.reason);
        let is_in_group =
            |line: &str| error_group::id(line).eq_ignore_ascii_case(&self.error_group);
        (self.worker.is_empty() || attempt.is_some_and(|it| it.worker_id == self.worker))
            && (self.exit_code.is_none() || attempt.and_then(|it| it.exit_code) == self.exit_code)
            && (self.error_group.is_empty()
                || failure.is_some_and(|it| is_in_group(&error_group::headline(it)))
                || task.status() == TaskStatus::Failed
                    && ReasonCode::of_failed(reason).is_some_and(|code| is_in_group(code.as_str())))
            && (has_text(reason)
                || failure
                    .is_some_and(|it| has_text(&failure_text(it)) || has_text(&it.error_class)))
    }

    /// A payload that is not JSON has no fields.
    pub(super) fn matches_payload(&self, payload: &[u8]) -> bool {
        let Ok(root) = serde_json::from_slice::<&RawValue>(payload) else { return false };
        self.fields.iter().all(|(path, wanted)| {
            // Numbers are compared as text, so that large ids are never rounded.
            path.split('.').try_fold(root, child).is_some_and(|found| {
                let text = serde_json::from_str::<String>(found.get());
                text.as_deref().unwrap_or(found.get()) == wanted
            })
        })
    }
}

/// A member of an object, or an element of an array.
fn child<'a>(parent: &'a RawValue, key: &str) -> Option<&'a RawValue> {
    if parent.get().starts_with('[') {
        let elements: Vec<&RawValue> = serde_json::from_str(parent.get()).ok()?;
        return elements.get(key.parse::<usize>().ok()?).copied();
    }
    serde_json::from_str::<BTreeMap<String, &RawValue>>(parent.get()).ok()?.remove(key)
}

fn take_text(field: &str, text: &mut String) -> Result<String, ApiError> {
    if text.len() > TEXT_BYTES_MAX {
        let detail = format!("has {} bytes, but the limit is {TEXT_BYTES_MAX}", text.len());
        return Err(ApiError::invalid(field, detail, "search for a shorter text"));
    }
    Ok(std::mem::take(text))
}

fn parse_field(mut text: String) -> Result<(String, String), ApiError> {
    let text = take_text("payload_field", &mut text)?;
    let is_path = |path: &str| {
        !path.starts_with("$.")
            && path.split('.').count() <= DEPTH_MAX
            && !path.split('.').any(str::is_empty)
    };
    match text.split_once('=').filter(|(path, _)| is_path(path)) {
        Some((path, value)) => Ok((path.to_owned(), value.to_owned())),
        None => {
            let hint = format!(
                "use PATH=VALUE with up to {DEPTH_MAX} names or indexes, such as order.items.0.sku=A7"
            );
            Err(ApiError::invalid("payload_field", format!("{text:?} is not a valid field"), hint))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_field(field: &str) -> Result<Option<Criteria>, ApiError> {
        let payload_field = vec![field.to_owned()];
        Criteria::take(&mut v1::ListTasksRequest { payload_field, ..Default::default() })
    }

    #[test]
    fn payload_field_is_compared_exactly() {
        let payload = br#" {"id": 123456789012345678901234567, "who": {"n\u00e4me": "a=b, \"c\""},
            "items": [ {"sku": "7"}, null ], "ok": true, "none": ""}"#;
        for (field, is_match) in [
            ("id=123456789012345678901234567", true),
            ("id=123456789012345678901234568", false),
            ("who.näme=a=b, \"c\"", true),
            ("who.näme=A=b, \"c\"", false),
            ("items.0.sku=7", true),
            ("items.1=null", true),
            ("items.2=null", false),
            ("items.sku=7", false),
            ("ok=true", true),
            ("ok.0=true", false),
            ("none=", true),
            ("missing=", false),
        ] {
            let criteria = with_field(field).expect(field).expect("it is a search");
            assert_eq!(criteria.matches_payload(payload), is_match, "{field}");
            assert!(!criteria.matches_payload(b"\xff not JSON"));
        }
    }

    #[test]
    fn error_selects_a_workflow_only_together_with_its_type() {
        let workflow = v1::Task { r#type: steps::KIND.into(), ..Default::default() };
        for (kind, is_match) in [("", false), (steps::KIND, true)] {
            let (error, r#type) = ("tax".into(), kind.into());
            let criteria =
                Criteria::take(&mut v1::ListTasksRequest { error, r#type, ..Default::default() });
            assert_eq!(
                criteria.expect("valid").expect("a search").matches_task(&workflow),
                is_match
            );
        }
    }

    #[test]
    fn group_of_a_notification_selects_runs_that_failed_without_an_attempt() {
        let criteria = Criteria { error_group: error_group::id("deadline"), ..Default::default() };
        for (reason, is_match) in [("deadline", true), ("queue_timeout", false)] {
            let last_run = Some(v1::Run { reason: reason.into(), ..Default::default() });
            let status = TaskStatus::Failed.into();
            let task = v1::Task { status, last_run, ..Default::default() };
            assert_eq!(criteria.matches_attempt(&task, None), is_match);
        }
    }

    #[test]
    fn malformed_payload_field_is_refused() {
        let (deep, long) = (format!("{}a=1", "a.".repeat(16)), format!("a={}", "x".repeat(1_023)));
        for field in ["", "id", "=1", "a..b=1", "$.id=1", &deep, &long] {
            assert_eq!(with_field(field).expect_err(field).0.errors[0].field, "payload_field");
        }
    }
}
