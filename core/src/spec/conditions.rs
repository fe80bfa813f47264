//! A task's optional settings: deadlines, placement, dependencies, hooks and retention.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::defaults;
use super::hooks::Hooks;
use super::workflows::upstream::OnFailure;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;

/// The task type of the notifications that are sent for a [`NotifyEvent`].
pub const NOTIFY_KIND: &str = super::destination::HTTP_KIND;
pub const NOTIFY_QUEUE: &str = "notify";
/// The prefix of the label `worker=NAME`, which every worker has implicitly.
pub const WORKER_LABEL: &str = "worker=";
/// The prefix of a required label that stands for a [destination](super::destination). Only the
/// leader adds it, and it is never stored. No task's own label has a control character.
pub const DESTINATION_LABEL: char = '\0';

/// The value of [`Conditions::retain_ms`] that keeps history forever.
pub const KEEP_FOREVER: u64 = 0;
/// [`KEEP_FOREVER`] in the API, where a zero is refused as too short.
pub const RETAIN_FOREVER: i64 = -1;
/// The entry of the API's `notify` map that sets [`Conditions::no_default_notify`].
pub const NO_DEFAULT_NOTIFY: (&str, &str) = ("default", "none");
/// An entry of the API's `notify` map that has no effect. The SDKs of 0.3.0 and 0.4.0 add it to
/// some specs, and outbox rows store it, so every release must accept it.
pub const LEVEL_3_MARK: (&str, &str) = ("needs_dtask_0.3.0", "");

/// The bits of the byte that ends encoded conditions, unless none is set.
const NO_DEFAULT_NOTIFY_BIT: u8 = 1;
const LEVEL_3_FIELDS_BIT: u8 = 2;

/// The values of `broadcast` and `durable` for each value of the byte that stores them.
const MODES: [(bool, bool); 4] = [(false, false), (true, false), (false, true), (true, true)];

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
    /// The unique key (P8.8). This field and the following ones belong to level 3.
    pub unique: Option<Box<str>>,
    /// How long after its creation the task keeps its unique key, even if it has finished.
    pub unique_for_ms: Option<u64>,
    pub hooks: Hooks,
    pub hook_retries: Option<u32>,
    /// The retries after lost attempts, which then do not count against `max_retries`.
    pub lost_retries: Option<u32>,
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
    /// The task is a durable function, so its worker must keep a journal. Level 3.
    pub durable: bool,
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
        durable: false,
    },
    after: Vec::new(),
    on_failure: OnFailure::Skip,
    notify: Vec::new(),
    late_after_ms: None,
    retain_ms: None,
    no_default_notify: false,
    unique: None,
    unique_for_ms: None,
    hooks: Hooks::NONE,
    hook_retries: None,
    lost_retries: None,
};

impl WorkerRequirements {
    pub const fn slots(&self) -> u32 {
        self.extra_slots.saturating_add(1)
    }

    /// These requirements, and that the worker may send a request to `destination`.
    #[must_use]
    pub fn with_destination(&self, destination: &str) -> Self {
        let mut needs = self.clone();
        needs.require.push(alloc::format!("{DESTINATION_LABEL}{destination}").into());
        needs
    }

    /// The destination that [`Self::with_destination`] has added.
    pub fn destination(&self) -> Option<&str> {
        self.require.last()?.strip_prefix(DESTINATION_LABEL)
    }

    /// The required labels, without the destination.
    pub fn labels(&self) -> &[Box<str>] {
        &self.require[..self.require.len() - usize::from(self.destination().is_some())]
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_list(&self.require, |out, label| out.put_text(label));
        out.put_list(&self.prefer, |out, label| out.put_text(label));
        out.put_u32(self.extra_slots);
        out.put_u8(u8::from(self.broadcast) | u8::from(self.durable) << 1);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let label = |from: &mut Cursor<'_>| from.text().map(Box::from);
        // A broadcast step has one more label, which selects its worker.
        let require = from.list(limits::TASK_LABELS_MAX + 1, label)?;
        let (prefer, extra_slots) = (from.list(limits::TASK_LABELS_MAX, label)?, from.u32()?);
        let (broadcast, durable) = from.one_of("a mode", &MODES)?;
        Ok(Self { require, prefer, extra_slots, broadcast, durable })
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

    /// Whether any of the fields behind [`LEVEL_3_FIELDS_BIT`] is set.
    fn has_level_3_fields(&self) -> bool {
        self.unique.is_some()
            || self.unique_for_ms.is_some()
            || self.hooks != Hooks::NONE
            || self.hook_retries.is_some()
            || self.lost_retries.is_some()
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
        let opt_out = if self.no_default_notify { NO_DEFAULT_NOTIFY_BIT } else { 0 };
        if self.has_level_3_fields() {
            out.put_u8(opt_out | LEVEL_3_FIELDS_BIT);
            out.put_option(self.unique.as_deref(), Vec::put_text);
            out.put_option(self.unique_for_ms, Vec::put_u64);
            self.hooks.put(out);
            out.put_option(self.hook_retries, Vec::put_u32);
            out.put_option(self.lost_retries, Vec::put_u32);
        } else if self.no_default_notify {
            out.put_u8(opt_out);
        }
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Box<Self>, DecodeError> {
        let text = |from: &mut Cursor<'_>| from.text().map(Box::from);
        let mut read = Self {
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
            ..Self::default()
        };
        let last = from.trailing(Cursor::u8)?;
        let has = |bit| last.is_some_and(|bits| bits & bit != 0);
        read.no_default_notify = has(NO_DEFAULT_NOTIFY_BIT);
        if has(LEVEL_3_FIELDS_BIT) {
            read.unique = from.option(text)?;
            read.unique_for_ms = from.option(Cursor::u64)?;
            read.hooks = Hooks::read(from)?;
            read.hook_retries = from.option(Cursor::u32)?;
            read.lost_retries = from.option(Cursor::u32)?;
        }
        if last
            .is_some_and(|bits| !(1..=NO_DEFAULT_NOTIFY_BIT | LEVEL_3_FIELDS_BIT).contains(&bits))
            || has(LEVEL_3_FIELDS_BIT) != read.has_level_3_fields()
        {
            return Err(DecodeError::Range("the last conditions"));
        }
        // Default conditions are never encoded, which keeps the encoding canonical.
        read.boxed().ok_or(DecodeError::Range("conditions"))
    }
}
