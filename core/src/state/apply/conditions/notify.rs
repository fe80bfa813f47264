//! Notifications are tasks, made by the entry in which their event happens: so there is exactly one,
//! whoever leads, and it is retried and kept as any other (P17.7). Upholds S40.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{RecordRef, Serial};
use crate::member::SECOND;
use crate::namespace;
use crate::spec::conditions::{NOTIFY_KIND, NOTIFY_QUEUE};
use crate::spec::steps::Work;
use crate::spec::task::defaults;
use crate::spec::text::Json;
use crate::spec::{Backoff, Conditions, Event, Profile, Retry};
use crate::state::State;
use crate::state::apply::Changes;
use crate::state::view::{RunCause, RunView, TaskStatus};

/// A receiver that is away for half an hour still hears of it.
const RETRY: Retry = Retry {
    max_retries: 10,
    backoff: Backoff::Exponential,
    backoff_base_ms: 10_000,
    backoff_max_ms: defaults::BACKOFF_MAX_MS * 2,
    no_retry_exit: Vec::new(),
};
const RUN_TIMEOUT_MS: u64 = 30_000;

/// One event to post.
pub(super) struct Notice {
    pub(super) event: Event,
    pub(super) url: Box<str>,
    /// The run that the event is about.
    pub(super) run: RunView,
    /// Makes the id of the notification task unique.
    pub(super) serial: Serial,
}

impl State {
    /// A run has just ended, and is not yet in its task's books.
    pub(in crate::state::apply) fn notify_of_end(
        &mut self,
        slot: u32,
        status: TaskStatus,
        changes: &mut Changes,
    ) {
        let task = self.parent_of(slot).and_then(|task| self.schedules.at(task.slot.0));
        let was_failing = task.is_some_and(|task| task.failures > 0);
        if status == TaskStatus::Failed && !was_failing {
            self.notify(slot, Event::Failure, changes);
        } else if status == TaskStatus::Succeeded && was_failing {
            self.notify(slot, Event::Recovered, changes);
        }
    }

    pub(in crate::state::apply) fn notify(
        &mut self,
        slot: u32,
        event: Event,
        changes: &mut Changes,
    ) {
        let named = self.reference(slot);
        let Some(url) = self.profile_of(named).and_then(|own| own.conditions().url(event)) else {
            return;
        };
        let Some(run) = self.run_view(slot).filter(|run| run.cause != RunCause::Backfill) else {
            return;
        };
        let notice = Notice { event, url: url.into(), run, serial: named.serial };
        self.post(named, &notice, changes);
    }

    /// Creates the task that posts a notice. `source` is the run or task whose spec asked for it.
    /// Returns false if the namespace or the cluster is full.
    pub(super) fn post(
        &mut self,
        source: RecordRef,
        notice: &Notice,
        changes: &mut Changes,
    ) -> bool {
        // P12.10: it may weigh a hundred times what its task does.
        if self.overflows(source.slot.0) {
            return false;
        }
        let (Some(own), Some(task)) = (self.profile_of(source), self.id_of(source)) else {
            return false;
        };
        let profile = Profile {
            kind: NOTIFY_KIND.into(),
            queue: namespace::whole(namespace::of(task), NOTIFY_QUEUE).into(),
            retry: RETRY,
            run_timeout_ms: RUN_TIMEOUT_MS,
            key: Box::default(),
            debounce: None,
            about: own.about.clone(),
            conditions: Conditions {
                retain_ms: own.conditions().retain_ms,
                ..Conditions::default()
            }
            .boxed(),
        };
        let payload = request(notice, task, self.meta.level).into();
        let work = Work { priority: defaults::PRIORITY, profile, payload, taken_over: None };
        let id = format!("{task}~{}.{}", notice.event.name(), notice.serial);
        // Refused only with twenty million records in memory.
        self.make_task((&id, ""), &work, changes).is_ok()
    }
}

/// The payload of a notification task. It is replicated state, so its wording is frozen like
/// everything in [`crate::stored_text`].
fn request(notice: &Notice, task: &str, level: u32) -> String {
    let Notice { event, url, run: RunView { run, scheduled_for, reason, .. }, .. } = notice;
    let text = match event {
        Event::Failure => format!("{task}: run {run} failed: {reason}"),
        Event::Recovered => format!("{task}: run {run} succeeded, after a failure"),
        Event::Late => format!("{task}: run {run} was due at {scheduled_for} and has not started"),
        Event::Missed => format!(
            "{task}: the fire time {scheduled_for} was missed ({reason}); \
             `dtask task backfill {task} --from {scheduled_for} --to {}` runs it, and a later \
             --to also runs any further missed fire times",
            scheduled_for.plus_micros(1_000_000)
        ),
        Event::Overlap => format!(
            "{task}: run {run}, due at {scheduled_for}, has not ended, so later fire times are \
             skipped; `dtask task cancel {task} --run {run}` ends it"
        ),
    };
    let text = if level >= SECOND { escape_markup(&text) } else { text };
    let [url, event, task, reason, text] = [&**url, event.name(), task, reason, &text].map(Json);
    let which =
        format!(r#""event":{event},"task":{task},"run":{run},"scheduled_for":"{scheduled_for}""#);
    format!(r#"{{"url":{url},"method":"POST","body":{{{which},"reason":{reason},"text":{text}}}}}"#)
}

/// Escapes the three characters that Slack reads as markup, so that an error message cannot mention
/// a channel or disguise a link.
fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
