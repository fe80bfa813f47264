//! Validates the conditions that a client sent.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::conditions::{
    Conditions, KEEP_FOREVER, NO_DEFAULT_NOTIFY, NotifyEvent, RETAIN_FOREVER, WorkerRequirements,
};
use crate::limits;
use crate::spec::error::{FieldError, excerpt};
use crate::spec::hooks::HooksDraft;
use crate::spec::names::{check_name, is_key};
use crate::spec::qualify::check_qualified_id;
use crate::spec::text::check_duration;
use crate::spec::workflows::steps;
use crate::spec::workflows::upstream::OnFailure;
use crate::spec::{defaults, secret};

/// Unvalidated [`Conditions`], as a client sent them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConditionsDraft<'a> {
    /// At least 1 second.
    pub queue_timeout_ms: Option<i64>,
    /// At least 1 millisecond.
    pub deadline_ms: Option<i64>,
    /// Also changes the default of `max_retries` to 0.
    pub at_most_once: bool,
    /// Label names and values, sorted by name.
    pub require: Vec<(&'a str, &'a str)>,
    pub prefer: Vec<(&'a str, &'a str)>,
    pub slots: Option<u32>,
    /// Not allowed for a workflow.
    pub broadcast: bool,
    /// Also changes the default of `max_retries` to 10.
    pub durable: bool,
    pub after: &'a [String],
    /// Valid only with `after`.
    pub on_failure: Option<OnFailure>,
    /// Event names and their URLs.
    pub notify: Vec<(&'a str, &'a str)>,
    /// Valid only with a URL for the event `late`.
    pub late_after_ms: Option<i64>,
    /// At least the deduplication window, or [`RETAIN_FOREVER`].
    pub retain_ms: Option<i64>,
    /// Empty means no key.
    pub unique: &'a str,
    /// Valid only with `unique`.
    pub unique_for_ms: Option<i64>,
    pub hooks: HooksDraft<'a>,
    /// Valid only with a hook.
    pub hook_retries: Option<u32>,
    /// Not allowed with `at_most_once`.
    pub lost_retries: Option<u32>,
}

impl ConditionsDraft<'_> {
    /// Validates every field. The result is meaningful only if no error was appended.
    pub fn check(&self, errors: &mut Vec<FieldError>) -> Option<Box<Conditions>> {
        if self.is_empty() {
            return None;
        }
        let mut span = |field, given: Option<i64>, min| {
            check_duration(field, Some(given?), 0, min).map_err(|error| errors.push(error)).ok()
        };
        let checked = Conditions {
            queue_timeout_ms: span("queue_timeout", self.queue_timeout_ms, 1_000),
            deadline_ms: span("deadline", self.deadline_ms, 1),
            late_after_ms: span("late_after", self.late_after_ms, 1_000),
            unique_for_ms: span("unique_for", self.unique_for_ms, 1),
            retain_ms: self
                .retain_ms
                .and_then(|ms| check_retain(ms).map_err(|it| errors.push(it)).ok()),
            no_default_notify: self.notify.contains(&NO_DEFAULT_NOTIFY),
            at_most_once: self.at_most_once,
            needs: self.needs(errors),
            after: self.after(errors),
            on_failure: self.on_failure.unwrap_or_default(),
            notify: self.notify(errors),
            unique: self.unique(errors),
            hooks: self.hooks.check(self.hook_retries.is_some(), errors),
            hook_retries: retries("hook_retries", self.hook_retries, errors),
            lost_retries: retries("lost_retries", self.lost_retries, errors),
        };
        if self.at_most_once && self.lost_retries.is_some_and(|retries| retries > 0) {
            let detail = "cannot be combined with at-most-once delivery, which never retries a \
                          lost attempt";
            errors.push(FieldError::invalid("lost_retries", detail, "remove one of the two"));
        }
        if self.late_after_ms.is_some() && checked.url(NotifyEvent::Late).is_none() {
            let hint = "add a `notify` URL for the event `late`, or remove late_after";
            errors.push(FieldError::invalid(
                "late_after",
                "has no effect without a notification for late runs",
                hint,
            ));
        }
        checked.boxed()
    }

    /// Whether no field is set. Comparing with the default would call `memcmp` for each empty text,
    /// which is slow for a dangling pointer, and every plain task comes through here.
    fn is_empty(&self) -> bool {
        let Self {
            queue_timeout_ms: None,
            deadline_ms: None,
            at_most_once: false,
            require,
            prefer,
            slots: None,
            broadcast: false,
            durable: false,
            after: [],
            on_failure: None,
            notify,
            late_after_ms: None,
            retain_ms: None,
            unique,
            unique_for_ms: None,
            hooks: HooksDraft { on_finish, on_failure, queue },
            hook_retries: None,
            lost_retries: None,
        } = self
        else {
            return false;
        };
        [require, prefer, notify].iter().all(|list| list.is_empty())
            && [unique, on_finish, on_failure, queue].iter().all(|text| text.is_empty())
    }

    pub(in crate::spec) const fn default_retries(&self) -> u16 {
        match (self.at_most_once, self.durable) {
            (true, _) => 0,
            (false, true) => defaults::DURABLE_RETRIES,
            (false, false) => defaults::MAX_RETRIES,
        }
    }

    /// Refuses the features that a durable task of this type cannot have.
    pub(in crate::spec) fn check_durable(
        &self,
        kind: &str,
        is_debounced: bool,
    ) -> Result<(), FieldError> {
        let (other, hint) = match kind {
            _ if !self.durable => return Ok(()),
            steps::KIND => ("steps", "remove the steps, and call them from the function"),
            _ if self.at_most_once => (
                "at-most-once delivery, because a step runs again if its worker is lost",
                "call that work as a child, which can be at-most-once",
            ),
            _ if self.broadcast => ("broadcast", "remove one of the two"),
            _ if is_debounced => (
                "the overlap of one-off tasks, which would skip a run between two of its steps",
                "use `unique` to avoid duplicates",
            ),
            _ => return Ok(()),
        };
        Err(FieldError::invalid("durable", format!("cannot be combined with {other}"), hint))
    }

    fn unique(&self, errors: &mut Vec<FieldError>) -> Option<Box<str>> {
        let (bytes, max) = (self.unique.len(), limits::UNIQUE_KEY_BYTES_MAX);
        let mut wrong =
            |field, detail: &str, hint| errors.push(FieldError::invalid(field, detail, hint));
        if bytes > max {
            wrong(
                "unique",
                &format!("is {bytes} bytes, but the limit is {max}"),
                "use a hash of the key",
            );
        } else if self.unique.contains('\0') {
            wrong("unique", "contains a NUL character", "use another separator");
        } else if bytes == 0 && self.unique_for_ms.is_some() {
            wrong("unique_for", "requires unique", "set a unique key, or remove this field");
        }
        let retain_ms = self.retain_ms.filter(|ms| *ms != RETAIN_FOREVER);
        if self.unique_for_ms.zip(retain_ms).is_some_and(|(unique_for, retain)| unique_for > retain)
        {
            let detail = "is longer than retain, so a submit could return a task that has expired";
            wrong("unique_for", detail, "raise retain or lower unique_for");
        }
        (bytes > 0).then(|| self.unique.into())
    }

    fn needs(&self, errors: &mut Vec<FieldError>) -> WorkerRequirements {
        let (slots, max) = (self.slots.unwrap_or(1), limits::WORKER_SLOTS_MAX);
        if !(1..=max).contains(&slots) {
            let hint = format!("use a value from 1 to {max}");
            errors.push(FieldError::invalid("slots", format!("{slots} is out of range"), hint));
        }
        WorkerRequirements {
            require: labels("require", &self.require, errors),
            prefer: labels("prefer", &self.prefer, errors),
            extra_slots: slots.saturating_sub(1),
            broadcast: self.broadcast,
            durable: self.durable,
        }
    }

    fn after(&self, errors: &mut Vec<FieldError>) -> Vec<Box<str>> {
        if self.after.len() > limits::UPSTREAMS_MAX {
            let detail = format!(
                "lists {} tasks, but the limit is {}",
                self.after.len(),
                limits::UPSTREAMS_MAX
            );
            errors.push(FieldError::invalid(
                "after_task",
                detail,
                "use a workflow with steps instead",
            ));
            return Vec::new();
        }
        if self.after.is_empty() && self.on_failure.is_some() {
            let (detail, hint) = ("requires after_task", "set after_task, or remove this field");
            errors.push(FieldError::invalid("on_upstream_failure", detail, hint));
        }
        errors
            .extend(self.after.iter().filter_map(|id| check_qualified_id("after_task", id).err()));
        let mut after: Vec<Box<str>> = self.after.iter().map(|id| id.as_str().into()).collect();
        after.sort_unstable();
        after.dedup();
        after
    }

    fn notify(&self, errors: &mut Vec<FieldError>) -> Vec<(NotifyEvent, Box<str>)> {
        let mut notify = Vec::new();
        for &(name, url) in self.notify.iter().filter(|entry| **entry != NO_DEFAULT_NOTIFY) {
            let Some(event) = NotifyEvent::ALL.into_iter().find(|event| event.name() == name)
            else {
                let hint = "use failure, recovered, late, missed or overlap; `default: none` opts \
                            out of the cluster's default notifications";
                errors.push(FieldError::invalid(
                    "notify",
                    format!("unknown event {:?}", excerpt(name)),
                    hint,
                ));
                break;
            };
            errors.extend(check_notify_url(name, url).err());
            notify.push((event, url.into()));
        }
        notify.sort_unstable();
        notify
    }
}

fn retries(field: &str, given: Option<u32>, errors: &mut Vec<FieldError>) -> Option<u32> {
    let max = limits::RETRIES_MAX;
    if let Some(count) = given.filter(|count| *count > max.into()) {
        let hint = format!("use a value from 0 to {max}");
        errors.push(FieldError::invalid(field, format!("{count} is out of range"), hint));
    }
    given
}

/// Validates a retention. It must outlast the reservation of a finished task's id.
pub(in crate::spec) fn check_retain(ms: i64) -> Result<u64, FieldError> {
    if ms == RETAIN_FOREVER {
        return Ok(KEEP_FOREVER);
    }
    check_duration("retain", Some(ms), 0, limits::DEDUP_WINDOW.as_secs() * 1_000)
}

/// Validates the URL for an event. The error omits the URL, which may be secret.
pub(in crate::spec) fn check_notify_url(event: &str, url: &str) -> Result<(), FieldError> {
    let (is_valid, hint) = if let Some(name) = url.strip_prefix(secret::URL_PREFIX) {
        (secret::is_valid_name(name), secret::NAME_RULE.into())
    } else {
        let max = limits::URL_BYTES_MAX;
        let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
        let plain = url.len() <= max && url.bytes().all(|it| it.is_ascii_graphic());
        let hint = format!("use an http:// or https:// URL of at most {max} bytes, or secret:NAME");
        (plain && host.is_some_and(|host| !host.is_empty()), hint)
    };
    if is_valid {
        return Ok(());
    }
    Err(FieldError::invalid("notify", format!("the URL for {event} is invalid"), hint))
}

fn labels(field: &str, given: &[(&str, &str)], errors: &mut Vec<FieldError>) -> Vec<Box<str>> {
    if given.len() > limits::TASK_LABELS_MAX {
        let detail =
            format!("has {} labels, but the limit is {}", given.len(), limits::TASK_LABELS_MAX);
        errors.push(FieldError::invalid(field, detail, "use fewer labels"));
        return Vec::new();
    }
    for (name, value) in given {
        if !is_key(name) {
            let hint = "a name must not be empty, contain `=`, or be `<<`";
            errors.push(FieldError::invalid(
                field,
                format!("{:?} is not a valid label name", excerpt(name)),
                hint,
            ));
        }
        errors.extend(check_name(field, name).and(check_name(field, value)).err());
    }
    given.iter().map(|(name, value)| format!("{name}={value}").into()).collect()
}
