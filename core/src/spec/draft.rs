//! Validates a submitted task ([`TaskDraft`]) and converts it to a [`NewTask`]. All errors are
//! collected, so that a client can fix them at once.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::calendars::CalendarRuleDraft;
use super::conditions::Conditions;
use super::conditions_draft::ConditionsDraft;
use super::cron::CronUnion;
use super::details::ScheduleDetails;
use super::error::{FieldError, InvalidReason, excerpt};
use super::excluded_date::ExcludedDate;
pub use super::keywords;
pub use super::keywords::parse_keyword;
pub use super::names::{check_id, check_name, check_time};
use super::names::{is_key, required_name};
use super::overlap::{Debounce, Overlap};
use super::qualify::{check_qualified_id, qualify_names};
use super::task::{
    Backoff, DstFold, DstGap, Misfire, NewTask, Profile, Recurrence, RecurrenceRule, RetryPolicy,
    Schedule, TaskMetadata, defaults,
};
use super::text::{check_duration, format_duration_ms};
use super::trace::TraceContext;
use super::workflows::steps;
use super::zone;
use crate::time::Timestamp;
use crate::{limits, namespace};

/// An unvalidated task from a client. `None` selects the default, and numbers have wire types.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskDraft<'a> {
    /// Required. The API layer generates a UUIDv7 if the client gave none (P8.3).
    pub id: &'a str,
    /// The display name. Empty means the id.
    pub name: &'a str,
    /// The task type. Required.
    pub kind: &'a str,
    /// An empty name means [`defaults::QUEUE`].
    pub queue: &'a str,
    pub payload: Bytes,
    /// From 0 to 9.
    pub priority: Option<u32>,
    /// Runs the task once, at or after this time. Excludes `every_ms` and `cron`.
    pub at: Option<Timestamp>,
    /// The interval of a schedule. Excludes `at` and `cron`.
    pub every_ms: Option<i64>,
    /// The origin of `every_ms` (by default the submit time), or the earliest time for `cron`.
    pub starts_at: Option<Timestamp>,
    pub ends_at: Option<Timestamp>,
    /// Dates on which `cron` does not fire: `2026-12-25`, or `12-25` for every year.
    pub except: &'a [String],
    pub calendar: CalendarRuleDraft<'a>,
    pub max_runs: Option<u32>,
    pub pause_after_failures: Option<u32>,
    pub jitter_ms: Option<i64>,
    /// Counts `every_ms` from the end of the previous run.
    pub from_finish: Option<bool>,
    /// A cron expression. Excludes `at` and `every_ms`.
    pub cron: Option<&'a str>,
    /// The IANA zone of `cron`. `None` means UTC. Without `cron`, it is validated and ignored.
    pub timezone: Option<&'a str>,
    pub dst_gap: Option<DstGap>,
    pub dst_fold: Option<DstFold>,
    /// The default is `fire_once`.
    pub misfire: Option<Misfire>,
    /// How old a fire time may be and still run.
    pub catch_up_ms: Option<i64>,
    /// For a schedule, `None` means `skip`, or `buffer_all` with `fire_all`. For a one-off task,
    /// this selects debouncing.
    pub overlap: Option<Overlap>,
    /// The maximum debounce delay.
    pub postpone_max_ms: Option<i64>,
    pub max_retries: Option<u32>,
    /// `None` means exponential backoff.
    pub backoff: Option<Backoff>,
    pub backoff_base_ms: Option<i64>,
    pub backoff_max_ms: Option<i64>,
    /// Exit codes that are not retried, in any order.
    pub no_retry_exit: &'a [i32],
    /// The time limit of one attempt.
    pub run_timeout_ms: Option<i64>,
    /// The concurrency key, or empty.
    pub key: &'a str,
    pub owner: &'a str,
    /// Tag names and values, sorted by name.
    pub tags: Vec<(&'a str, &'a str)>,
    pub conditions: ConditionsDraft<'a>,
    /// The W3C `traceparent` of the submit, or empty.
    pub traceparent: &'a str,
    /// The W3C `tracestate` of the submit, or empty.
    pub tracestate: &'a str,
}

impl TaskDraft<'_> {
    /// Validates every field. The errors are in field order, and the list is never empty.
    pub fn check(self) -> Result<NewTask, Vec<FieldError>> {
        let mut errors = FieldErrors(Vec::new());
        errors.collect(check_qualified_id("id", self.id));
        errors.collect(check_name("name", self.name));
        let kind = errors.collect(required_name("type", self.kind));
        let queue = if self.queue.is_empty() { defaults::QUEUE } else { self.queue };
        errors.collect(check_name("queue", queue));
        errors.collect(check_payload(&self.payload));
        let priority = errors.collect(within(
            "priority",
            u64::from(self.priority.unwrap_or(u32::from(defaults::PRIORITY))),
            u64::from(limits::PRIORITY_MAX),
        ));
        let retry = self.retry(&mut errors);
        let run_timeout_ms = errors.collect(check_duration(
            "timeout",
            self.run_timeout_ms,
            defaults::RUN_TIMEOUT_MS,
            1,
        ));
        let schedule = self.schedule(&mut errors);
        errors.collect(check_name("key", self.key));
        let is_one_off = self.every_ms.is_none() && self.cron.is_none();
        let overlap = self.overlap.filter(|_| is_one_off);
        let debounce = Debounce::check(overlap, self.postpone_max_ms, self.key, &mut errors.0);
        let about = self.about(&mut errors);
        let conditions = self.conditions(&mut errors);
        errors.collect(self.conditions.check_durable(self.kind, debounce.is_some()));
        // A schedule's runs would all join the trace of the deploy that created it.
        let trace = errors
            .collect(TraceContext::parse(self.traceparent, self.tracestate))
            .filter(|_| is_one_off);
        match (kind, priority, retry, run_timeout_ms, schedule) {
            (Some(kind), Some(priority), Some(retry), Some(run_timeout_ms), Some(schedule))
                if errors.0.is_empty() =>
            {
                let mut task = NewTask {
                    id: self.id.into(),
                    name: self.name.into(),
                    payload: self.payload,
                    priority: priority as u8,
                    schedule,
                    profile: Profile {
                        kind: kind.into(),
                        queue: queue.into(),
                        retry,
                        run_timeout_ms,
                        key: self.key.into(),
                        debounce,
                        about,
                        conditions,
                    },
                    archived_upstreams: Vec::new(),
                    absent_as_of: None,
                    trace: trace.unwrap_or_default(),
                };
                let Profile { queue, conditions, .. } = &mut task.profile;
                qualify_names(self.id, queue, conditions.as_deref_mut())
                    .map_err(|wrong| alloc::vec![wrong])?;
                Ok(task)
            }
            _ => Err(errors.0),
        }
    }

    /// Validates the conditions, and their combination with the other fields.
    fn conditions(&self, errors: &mut FieldErrors) -> Option<Box<Conditions>> {
        let conditions = self.conditions.check(&mut errors.0)?;
        let mut wrong =
            |field, detail: &str, hint| errors.0.push(FieldError::invalid(field, detail, hint));
        let is_schedule = self.every_ms.is_some() || self.cron.is_some();
        if conditions.unique.is_some() && is_schedule {
            wrong("unique", "cannot be used with a schedule", "use `overlap` to limit its runs");
        }
        if !conditions.after.is_empty() && is_schedule {
            wrong(
                "after_task",
                "cannot be used with a schedule",
                "use a scheduled workflow with both tasks as steps",
            );
        }
        if conditions
            .after
            .iter()
            .any(|id| namespace::qualify(namespace::of(self.id), id) == self.id)
        {
            wrong("after_task", "a task cannot depend on itself", "use the id of another task");
        }
        let (bytes, max) = (self.payload.len(), limits::BROADCAST_PAYLOAD_BYTES_MAX);
        if conditions.needs.broadcast && self.kind == steps::KIND {
            wrong("broadcast", "cannot be combined with steps", "remove either broadcast or steps");
        } else if conditions.needs.broadcast && bytes > max {
            let hint = "store the data elsewhere and pass a reference to it";
            wrong(
                "payload",
                &format!("is {bytes} bytes, but the limit for a broadcast is {max}"),
                hint,
            );
        }
        Some(conditions)
    }

    fn about(&self, errors: &mut FieldErrors) -> TaskMetadata {
        errors.collect(check_name("owner", self.owner));
        let (tags, max) = (self.tags.len(), limits::TAGS_MAX);
        if tags > max {
            let detail = format!("has {tags} tags, but the limit is {max}");
            errors.0.push(FieldError::invalid("tags", detail, "use fewer tags"));
            return TaskMetadata::default();
        }
        for (name, value) in &self.tags {
            if !is_key(name) {
                let detail = format!("{:?} is not a valid tag name", excerpt(name));
                let hint = "a name must not be empty, contain `=`, or be `<<`";
                errors.0.push(FieldError::invalid("tags", detail, hint));
            }
            errors.collect(check_name("tags", name));
            errors.collect(check_name("tags", value));
        }
        let tags = self.tags.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        TaskMetadata { owner: self.owner.into(), tags: tags.collect() }
    }

    fn retry(&self, errors: &mut FieldErrors) -> Option<RetryPolicy> {
        let retries = self.conditions.default_retries();
        let max_retries = errors.collect(within(
            "max_retries",
            u64::from(self.max_retries.unwrap_or(u32::from(retries))),
            u64::from(limits::RETRIES_MAX),
        ));
        let base = errors.collect(check_duration(
            "backoff_base",
            self.backoff_base_ms,
            defaults::BACKOFF_BASE_MS,
            0,
        ));
        // A base above the default maximum raises that default.
        let fallback = defaults::BACKOFF_MAX_MS.max(base.unwrap_or(0));
        let max = errors.collect(check_duration("backoff_max", self.backoff_max_ms, fallback, 0));
        if let (Some(base), Some(max)) = (base, max)
            && base > max
        {
            errors.0.push(FieldError::invalid(
                "backoff_base",
                format!(
                    "{} is longer than backoff_max ({})",
                    format_duration_ms(base),
                    format_duration_ms(max)
                ),
                "raise backoff_max or lower backoff_base",
            ));
        }
        let mut no_retry_exit = self.no_retry_exit.to_vec();
        no_retry_exit.sort_unstable();
        no_retry_exit.dedup();
        if no_retry_exit.len() > limits::NO_RETRY_EXIT_MAX {
            errors.0.push(FieldError::invalid(
                "no_retry_exit",
                format!(
                    "lists {} exit codes, but the limit is {}",
                    no_retry_exit.len(),
                    limits::NO_RETRY_EXIT_MAX
                ),
                "list fewer exit codes",
            ));
        }
        if let Some(code) = no_retry_exit.iter().find(|code| !limits::EXIT_CODES.contains(*code)) {
            errors.0.push(FieldError::invalid(
                "no_retry_exit",
                format!("{code} is not a valid exit code"),
                "use 0 to 255, or a negative signal number such as -9",
            ));
        }
        Some(RetryPolicy {
            max_retries: max_retries? as u16,
            backoff: self.backoff.unwrap_or(Backoff::Exponential),
            backoff_base_ms: base?,
            backoff_max_ms: max?,
            no_retry_exit,
        })
    }

    fn schedule(&self, errors: &mut FieldErrors) -> Option<Schedule> {
        errors.collect(check_time("at", self.at));
        errors.collect(check_time("starts_at", self.starts_at));
        errors.collect(check_time("ends_at", self.ends_at));
        let rules = [self.at.is_some(), self.every_ms.is_some(), self.cron.is_some()];
        if rules.iter().filter(|given| **given).count() > 1 {
            errors.0.push(FieldError::invalid(
                if self.cron.is_some() { "cron_expr" } else { "every" },
                "only one of at, every and cron_expr can be set",
                "remove the others",
            ));
            return None;
        }
        if self.cron.is_none() {
            self.reject_cron_fields(errors);
        }
        let rule = match (self.every_ms, self.cron) {
            (Some(_), _) => {
                let period_ms = errors.collect(check_duration(
                    "every",
                    self.every_ms,
                    0,
                    limits::EVERY_MS_MIN,
                ))?;
                RecurrenceRule::Every { period_ms, start: self.starts_at }
            }
            (None, Some(expr)) => errors.collect(self.cron_rule(expr))?,
            (None, None) => {
                self.reject_schedule_fields(errors);
                errors.collect(self.calendar.check(self.id, None, false));
                return Some(self.at.map_or(Schedule::Now, Schedule::At));
            }
        };
        let misfire = self.misfire.unwrap_or(Misfire::FireOnce);
        let (overlap, catch_up_ms) = match misfire {
            Misfire::Skip => (Overlap::Skip, defaults::CATCH_UP_MS),
            Misfire::FireOnce => (Overlap::Skip, defaults::CATCH_UP_UNLIMITED_MS),
            Misfire::FireAll => (Overlap::BufferAll, defaults::CATCH_UP_MS),
        };
        if misfire == Misfire::FireAll && self.overlap == Some(Overlap::Skip) {
            errors.0.push(FieldError::invalid(
                "overlap",
                "skip cannot be combined with misfire fire_all, because it would skip nearly all \
                 catch-up runs",
                "remove this field to get buffer_all, or choose another policy",
            ));
        }
        let details = self.details(&rule, errors)?;
        Some(Schedule::Recurring(Box::new(Recurrence {
            rule,
            misfire,
            catch_up_ms: errors.collect(check_duration(
                "catch_up",
                self.catch_up_ms,
                catch_up_ms,
                0,
            ))?,
            overlap: self.overlap.unwrap_or(overlap),
            details,
        })))
    }

    fn details(&self, rule: &RecurrenceRule, errors: &mut FieldErrors) -> Option<ScheduleDetails> {
        if self.cron.is_none() && !self.except.is_empty() {
            errors.0.push(FieldError::invalid(
                "except",
                "requires cron_expr",
                "set cron_expr, such as \"0 * * * *\" for every hour",
            ));
        }
        if self.every_ms.is_none() && self.from_finish.is_some() {
            errors.0.push(FieldError::invalid(
                "every_from",
                "requires `every`",
                "set `every`, or remove this field",
            ));
        }
        if let (Some(start), Some(end)) = (self.starts_at, self.ends_at)
            && end < start
        {
            let (detail, hint) = ("is earlier than starts_at", "use a later time");
            errors.0.push(FieldError::invalid("ends_at", detail, hint));
        }
        for (field, count) in
            [("max_runs", self.max_runs), ("pause_after_failures", self.pause_after_failures)]
        {
            if count == Some(0) {
                let hint = "use 1 or more, or remove this field";
                errors.0.push(FieldError::invalid(field, "must not be 0", hint));
            }
        }
        let mut except = Vec::with_capacity(self.except.len().min(limits::EXCEPT_MAX));
        for date in self.except.iter().take(limits::EXCEPT_MAX + 1) {
            except.push(errors.collect(ExcludedDate::parse("except", date))?);
        }
        except.sort_unstable();
        except.dedup();
        if self.except.len() > limits::EXCEPT_MAX {
            let detail = format!(
                "lists {} dates, but the limit is {}",
                self.except.len(),
                limits::EXCEPT_MAX
            );
            let hint = "remove dates that are in the past";
            errors.0.push(FieldError::invalid("except", detail, hint));
        }
        Some(ScheduleDetails {
            calendar: errors.collect(self.calendar.check(
                self.id,
                Some(rule),
                !except.is_empty(),
            ))?,
            starts_at: self.starts_at.filter(|_| self.cron.is_some()),
            ends_at: self.ends_at,
            except,
            max_runs: self.max_runs,
            pause_after_failures: self.pause_after_failures,
            jitter_ms: errors.collect(check_duration("jitter", self.jitter_ms, 0, 0))?,
            from_finish: self.from_finish.unwrap_or(false),
        })
    }

    fn cron_rule(&self, expr: &str) -> Result<RecurrenceRule, FieldError> {
        let gap = self.dst_gap.unwrap_or(DstGap::Auto);
        let fold = self.dst_fold.unwrap_or(DstFold::Auto);
        let calendars = CronUnion::parse(expr, self.timezone.unwrap_or(zone::UTC), gap, fold)?;
        let zone = zone::canonical_name(calendars.zone()).into();
        Ok(RecurrenceRule::Cron { expr: calendars.source(), zone, gap, fold })
    }

    /// Rejects the fields that need a cron expression, for a task without one.
    fn reject_cron_fields(&self, errors: &mut FieldErrors) {
        if let Some(name) = self.timezone {
            errors.collect(zone::find("timezone", name).map(drop));
        }
        for (field, given) in
            [("dst_gap", self.dst_gap.is_some()), ("dst_fold", self.dst_fold.is_some())]
        {
            if given {
                errors.0.push(FieldError::invalid(
                    field,
                    "requires cron_expr",
                    "set cron_expr, or remove this field",
                ));
            }
        }
    }

    fn reject_schedule_fields(&self, errors: &mut FieldErrors) {
        for (field, given) in [
            ("misfire", self.misfire.is_some()),
            ("catch_up", self.catch_up_ms.is_some()),
            ("starts_at", self.starts_at.is_some()),
            ("ends_at", self.ends_at.is_some()),
            ("except", !self.except.is_empty()),
            ("max_runs", self.max_runs.is_some()),
            ("pause_after_failures", self.pause_after_failures.is_some()),
            ("jitter", self.jitter_ms.is_some()),
            ("every_from", self.from_finish.is_some()),
        ] {
            if given {
                errors.0.push(FieldError::invalid(
                    field,
                    "requires every or cron_expr",
                    "set every or cron_expr, or remove this field",
                ));
            }
        }
    }
}

fn check_payload(payload: &[u8]) -> Result<(), FieldError> {
    let (bytes, max) = (payload.len(), limits::PAYLOAD_BYTES_MAX);
    if bytes > max {
        return Err(FieldError::invalid(
            "payload",
            format!("is {bytes} bytes, but the limit is {max}"),
            "store the data elsewhere and pass a reference to it",
        )
        .with_reason(InvalidReason::PayloadTooLarge));
    }
    Ok(())
}

fn within(field: &str, value: u64, max: u64) -> Result<u64, FieldError> {
    if value > max {
        let detail = format!("{value} is above the maximum of {max}");
        return Err(FieldError::invalid(field, detail, format!("use a value from 0 to {max}")));
    }
    Ok(value)
}

struct FieldErrors(Vec<FieldError>);

impl FieldErrors {
    fn collect<T>(&mut self, result: Result<T, FieldError>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }
}
