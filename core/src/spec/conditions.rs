//! A task's optional settings: deadlines, placement, dependencies, notifications and retention.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::defaults;
use super::error::FieldError;
use super::error::excerpt;
use super::names::{check_name, is_key};
use super::qualify::check_qualified_id;
use super::secret;
use super::text::check_duration;
use super::upstream::OnFailure;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::member::LEVEL_2;

/// The task type of the notifications that are sent for a [`NotifyEvent`].
pub const NOTIFY_KIND: &str = "http";
pub const NOTIFY_QUEUE: &str = "notify";
/// The prefix of the label `worker=NAME`, which every worker has implicitly.
pub const WORKER_LABEL: &str = "worker=";

/// The value of [`Conditions::retain_ms`] that keeps history forever. Level 2.
pub const KEEP_FOREVER: u64 = 0;
/// [`KEEP_FOREVER`] in the API, where a zero is refused as too short.
pub const RETAIN_FOREVER: i64 = -1;
/// The entry of the API's `notify` map that sets [`Conditions::no_default_notify`].
pub const NO_DEFAULT_NOTIFY: (&str, &str) = ("default", "none");

/// The optional part of a [`Profile`](super::Profile), which most tasks lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conditions {
    /// The longest time that a run can wait in its queue.
    pub queue_timeout_ms: Option<u64>,
    /// The longest time from a run's fire time until it finishes.
    pub deadline_ms: Option<u64>,
    /// Do not retry an attempt whose outcome is unknown.
    pub at_most_once: bool,
    pub needs: WorkerRequirements,
    /// The sorted ids of the tasks that this one depends on.
    pub after: Vec<Box<str>>,
    pub on_failure: OnFailure,
    /// Notification URLs, sorted by event.
    pub notify: Vec<(NotifyEvent, Box<str>)>,
    /// The delay after which a run that has not started counts as late.
    pub late_after_ms: Option<u64>,
    /// How long history keeps finished runs, or [`KEEP_FOREVER`]. `None` uses the cluster default.
    pub retain_ms: Option<u64>,
    /// The task opts out of the cluster's default notifications. Level 2.
    pub no_default_notify: bool,
}

/// A run's requirements on workers, apart from its type and queue. Runs with different requirements
/// are in different ready queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerRequirements {
    /// Labels that a worker must have, as `key=value`.
    pub require: Vec<Box<str>>,
    /// Labels that rank the workers that have free slots.
    pub prefer: Vec<Box<str>>,
    /// The slots that a run needs in addition to the first.
    pub extra_slots: u32,
    /// Run one step on every matching worker.
    pub broadcast: bool,
}

/// An event that can trigger a notification. The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NotifyEvent {
    /// A run failed, and the previous run did not.
    Failure,
    /// A run succeeded after a failure.
    Recovered,
    /// A run has not started in time.
    Late,
    /// A fire time was skipped by `misfire` or `catch_up`. Level 2.
    Missed,
    /// A fire time was skipped because an earlier run has not finished. Level 2.
    Overlap,
}

impl NotifyEvent {
    /// All variants, in the order of their stored tags.
    pub const ALL: [Self; 5] =
        [Self::Failure, Self::Recovered, Self::Late, Self::Missed, Self::Overlap];

    /// The event's name in the CLI and API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Recovered => "recovered",
            Self::Late => "late",
            Self::Missed => "missed",
            Self::Overlap => "overlap",
        }
    }

    /// For an event that level 1 cannot decode: its description, and the feature level that it needs.
    pub const fn required_level(self) -> Option<(&'static str, u32)> {
        match self {
            Self::Failure | Self::Recovered | Self::Late => None,
            Self::Missed => Some(("the notify event `missed`", LEVEL_2)),
            Self::Overlap => Some(("the notify event `overlap`", LEVEL_2)),
        }
    }
}

/// The conditions of a task that sets none.
pub static NONE: Conditions = Conditions {
    queue_timeout_ms: None,
    deadline_ms: None,
    at_most_once: false,
    needs: WorkerRequirements {
        require: Vec::new(),
        prefer: Vec::new(),
        extra_slots: 0,
        broadcast: false,
    },
    after: Vec::new(),
    on_failure: OnFailure::Skip,
    notify: Vec::new(),
    late_after_ms: None,
    retain_ms: None,
    no_default_notify: false,
};

impl WorkerRequirements {
    pub const fn slots(&self) -> u32 {
        self.extra_slots.saturating_add(1)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_list(&self.require, |out, label| out.put_text(label));
        out.put_list(&self.prefer, |out, label| out.put_text(label));
        out.put_u32(self.extra_slots);
        out.put_flag(self.broadcast);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let label = |from: &mut Cursor<'_>| from.text().map(Box::from);
        Ok(Self {
            // A broadcast step has one more label, which selects its worker.
            require: from.list(limits::TASK_LABELS_MAX + 1, label)?,
            prefer: from.list(limits::TASK_LABELS_MAX, label)?,
            extra_slots: from.u32()?,
            broadcast: from.flag()?,
        })
    }
}

impl Conditions {
    /// Converts to the form that a profile stores, in which the default is `None`.
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != NONE).then(|| Box::new(self))
    }

    pub fn url(&self, event: NotifyEvent) -> Option<&str> {
        self.notify.iter().find(|(own, _)| *own == event).map(|(_, url)| &**url)
    }

    pub fn uses_default_notify(&self) -> bool {
        self.notify.is_empty() && !self.no_default_notify
    }

    /// The first feature that level 1 lacks, with the feature level that it needs.
    pub(super) fn newest_feature(&self) -> Option<(&'static str, u32)> {
        let has_secret = self.notify.iter().any(|(_, url)| url.starts_with(secret::URL_PREFIX));
        let features = [
            (has_secret, "a secret as a notification URL"),
            (self.no_default_notify, "opting out of default notifications"),
            (self.retain_ms == Some(KEEP_FOREVER), "`retain: forever`"),
        ];
        let other = features.into_iter().find_map(|(used, name)| used.then_some((name, LEVEL_2)));
        self.notify.iter().find_map(|(event, _)| event.required_level()).or(other)
    }

    /// How long after its fire time a run that has not started is late.
    pub fn late_after(&self) -> Duration {
        Duration::from_millis(self.late_after_ms.unwrap_or(defaults::LATE_AFTER_MS))
    }

    /// Conditions end their profile's encoding. Append a new field only when it is set, and read it
    /// with `Cursor::trailing`, so that tasks without it keep their bytes.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        for span in [self.queue_timeout_ms, self.deadline_ms, self.late_after_ms, self.retain_ms] {
            out.put_option(span, Vec::put_u64);
        }
        out.put_flag(self.at_most_once);
        self.needs.put(out);
        out.put_list(&self.after, |out, id| out.put_text(id));
        out.put_u8(self.on_failure as u8);
        out.put_list(&self.notify, |out, (event, url)| {
            out.put_u8(*event as u8);
            out.put_text(url);
        });
        if self.no_default_notify {
            out.put_flag(true);
        }
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Box<Self>, DecodeError> {
        let text = |from: &mut Cursor<'_>| from.text().map(Box::from);
        let read = Self {
            queue_timeout_ms: from.option(Cursor::u64)?,
            deadline_ms: from.option(Cursor::u64)?,
            late_after_ms: from.option(Cursor::u64)?,
            retain_ms: from.option(Cursor::u64)?,
            at_most_once: from.flag()?,
            needs: WorkerRequirements::read(from)?,
            after: from.list(limits::UPSTREAMS_MAX, text)?,
            on_failure: from.one_of("a rule for failures", &OnFailure::ALL)?,
            notify: from.list(NotifyEvent::ALL.len(), |from| {
                Ok((from.one_of("an event", &NotifyEvent::ALL)?, text(from)?))
            })?,
            no_default_notify: match from.trailing(Cursor::flag)? {
                Some(false) => return Err(DecodeError::Range("an opt-out")),
                flag => flag.is_some(),
            },
        };
        // Default conditions are never encoded, which keeps the encoding canonical.
        read.boxed().ok_or(DecodeError::Range("conditions"))
    }
}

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
    pub after: &'a [String],
    /// Valid only with `after`.
    pub on_failure: Option<OnFailure>,
    /// Event names and their URLs.
    pub notify: Vec<(&'a str, &'a str)>,
    /// Valid only with a URL for the event `late`.
    pub late_after_ms: Option<i64>,
    /// At least the deduplication window, or [`RETAIN_FOREVER`].
    pub retain_ms: Option<i64>,
}

impl ConditionsDraft<'_> {
    /// Validates every field. The result is meaningful only if no error was appended.
    pub fn check(&self, errors: &mut Vec<FieldError>) -> Option<Box<Conditions>> {
        if *self == Self::default() {
            return None;
        }
        let mut span = |field, given: Option<i64>, min| {
            check_duration(field, Some(given?), 0, min).map_err(|error| errors.push(error)).ok()
        };
        let checked = Conditions {
            queue_timeout_ms: span("queue_timeout", self.queue_timeout_ms, 1_000),
            deadline_ms: span("deadline", self.deadline_ms, 1),
            late_after_ms: span("late_after", self.late_after_ms, 1_000),
            retain_ms: self
                .retain_ms
                .and_then(|ms| check_retain(ms).map_err(|it| errors.push(it)).ok()),
            no_default_notify: self.notify.contains(&NO_DEFAULT_NOTIFY),
            at_most_once: self.at_most_once,
            needs: self.needs(errors),
            after: self.after(errors),
            on_failure: self.on_failure.unwrap_or_default(),
            notify: self.notify(errors),
        };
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

/// Validates a retention. It must outlast the reservation of a finished task's id.
pub(super) fn check_retain(ms: i64) -> Result<u64, FieldError> {
    if ms == RETAIN_FOREVER {
        return Ok(KEEP_FOREVER);
    }
    check_duration("retain", Some(ms), 0, limits::DEDUP_WINDOW.as_secs() * 1_000)
}

/// Validates the URL for an event. The error omits the URL, which may be secret.
pub(super) fn check_notify_url(event: &str, url: &str) -> Result<(), FieldError> {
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
