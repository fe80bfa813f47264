//! The detail of the audit entries `update` and `limit_queue`: the old and new value of each field
//! that changed. It is replicated state, so its wording is frozen with feature level 2. A newer
//! field adds one line here, which changes nothing for tasks without it. Other new entries store
//! data, and their text is built when they are read.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use xxhash_rust::xxh3::xxh3_128;

use crate::spec::draft::keywords;
use crate::spec::text::{JsonString, format_duration_ms};
use crate::spec::{Conditions, Debounce, OnFailure, Profile, Recurrence, RecurrenceRule};
use crate::state::rows::limits::UNLIMITED;
use crate::state::view::TaskView;
use crate::state::{Command, State};

/// A longer value is cut, so that an entry stays small however many tags a task has.
const VALUE_CHARS_MAX: usize = 100;
/// Fields whose values can hold secrets. The detail says only that they changed.
const HIDDEN: [&str; 2] = ["payload", "notify"];

/// The fields of a task or queue as text, under their names in the API. An unset field is `None`.
#[derive(Debug, Default)]
pub(super) struct FieldValues {
    revision: Option<u32>,
    fields: Vec<(&'static str, Option<String>)>,
}

/// The current values of the task or queue that a command edits, if any.
pub(super) fn values_edited_by(state: &State, command: &Command<'_>) -> Option<FieldValues> {
    let mut values = FieldValues::default();
    if !state.rules().audits_changed_fields() {
        return None;
    } else if let Command::Update(update) = command {
        let payload = xxh3_128(state.record(update.target)?.body.payload());
        values.task(&state.task_brief(update.target)?, payload);
    } else if let Command::Limit { queue, .. } = command {
        let limits = state.gate_of(queue).limits;
        values.optional("concurrency", limits.concurrency);
        values.optional("rate", limits.rate);
        values.optional("per_key", Some(limits.per_key).filter(|max| *max != UNLIMITED));
        values.optional("key_rate", limits.key_rate);
        values.optional("burst", Some(limits.burst));
        values.optional("ordered", Some(limits.ordered));
    } else {
        return None;
    }
    Some(values)
}

impl FieldValues {
    /// Describes the change from these values to `after`, which are of the same task or queue.
    pub(super) fn difference(&self, after: &Self) -> String {
        let changed = self.fields.iter().zip(&after.fields).filter(|(old, new)| old != new);
        let changes = changed.map(|((name, old), (_, new))| {
            let (old, new) = (truncated(old.as_deref()), truncated(new.as_deref()));
            match HIDDEN.contains(name) || old == new {
                true => format!("{name} changed"),
                false => format!("{name} {old} -> {new}"),
            }
        });
        let changes = changes.collect::<Vec<_>>().join("; ");
        match after.revision.filter(|_| self.revision != after.revision) {
            Some(revision) if changes.is_empty() => format!("revision {revision}"),
            Some(revision) => format!("revision {revision}: {changes}"),
            None if changes.is_empty() => "no change".into(),
            None => changes,
        }
    }

    fn task(&mut self, task: &TaskView, payload_hash: u128) {
        let Profile { kind, queue, retry, run_timeout_ms, key, debounce, about, conditions: _ } =
            &*task.profile;
        self.revision = Some(task.revision);
        self.text("name", &task.name);
        self.text("type", kind);
        self.text("queue", queue);
        self.optional("at", task.at);
        if let Some(recurrence) = &task.recurrence {
            self.schedule(recurrence);
        }
        self.optional("payload", Some(payload_hash));
        self.optional("priority", Some(task.priority));
        self.optional("max_retries", Some(retry.max_retries));
        self.word("backoff", &keywords::BACKOFF, Some(&retry.backoff));
        self.duration("backoff_base", Some(retry.backoff_base_ms));
        self.duration("backoff_max", Some(retry.backoff_max_ms));
        self.list("no_retry_exit", &retry.no_retry_exit);
        self.duration("timeout", Some(*run_timeout_ms));
        self.text("key", key);
        self.word("overlap", &keywords::OVERLAP, debounce.map(Debounce::overlap).as_ref());
        self.duration("postpone_max", debounce.and_then(Debounce::postpone_max_ms));
        self.text("owner", &about.owner);
        self.list("tags", about.tags.iter().map(|(name, value)| format!("{name}={value}")));
        self.conditions(task.profile.conditions());
    }

    fn schedule(
        &mut self,
        Recurrence { rule, misfire, catch_up_ms, overlap, details }: &Recurrence,
    ) {
        let (every, start, cron, gap, fold) = match rule {
            RecurrenceRule::Every { period_ms, start } => {
                (Some(*period_ms), *start, ("", ""), None, None)
            }
            RecurrenceRule::Cron { expr, zone, gap, fold } => {
                (None, details.starts_at, (&**expr, &**zone), Some(gap), Some(fold))
            }
        };
        self.duration("every", every);
        self.text("cron_expr", cron.0);
        self.text("timezone", cron.1);
        self.word("dst_gap", &keywords::DST_GAP, gap);
        self.word("dst_fold", &keywords::DST_FOLD, fold);
        self.word("misfire", &keywords::MISFIRE, Some(misfire));
        self.duration("catch_up", Some(*catch_up_ms));
        self.word("overlap", &keywords::OVERLAP, Some(overlap));
        self.optional("starts_at", start);
        self.optional("ends_at", details.ends_at);
        self.list("except", &details.except);
        let calendar = details.calendar.as_deref();
        self.list("calendars", calendar.iter().flat_map(|it| &it.names));
        self.word("on_closed", &keywords::ON_CLOSED, calendar.map(|it| &it.on_closed));
        self.optional("business_day", calendar.and_then(|it| it.business_day));
        self.optional("max_runs", details.max_runs);
        self.optional("pause_after_failures", details.pause_after_failures);
        self.duration("jitter", Some(details.jitter_ms).filter(|jitter| *jitter > 0));
        self.optional("every_from", Some(if details.from_finish { "finish" } else { "start" }));
    }

    fn conditions(&mut self, conditions: &Conditions) {
        // Naming every field makes a new one fail to compile here. `after` and the unique key
        // cannot be updated.
        let Conditions {
            queue_timeout_ms,
            deadline_ms,
            at_most_once,
            needs,
            after: _,
            on_failure,
            notify,
            late_after_ms,
            retain_ms,
            no_default_notify,
            unique: _,
            unique_for_ms: _,
            hooks,
            hook_retries,
            lost_retries,
        } = conditions;
        self.duration("queue_timeout", *queue_timeout_ms);
        self.duration("deadline", *deadline_ms);
        let delivery = if *at_most_once { "at_most_once" } else { "at_least_once" };
        self.optional("delivery", Some(delivery));
        self.list("require", &needs.require);
        self.list("prefer", &needs.prefer);
        self.optional("slots", Some(needs.slots()));
        self.optional("broadcast", Some(needs.broadcast));
        self.optional("durable", Some(needs.durable));
        let on_failure = match on_failure {
            OnFailure::Skip => "skip",
            OnFailure::Run => "run",
            OnFailure::Fail => "fail",
            OnFailure::Only => "only",
        };
        self.optional("on_upstream_failure", Some(on_failure));
        let urls = notify.iter().map(|(event, url)| format!("{}={url}", event.name()));
        self.list("notify", urls.chain(no_default_notify.then(|| "off".into())));
        self.duration("late_after", *late_after_ms);
        let retain = |ms| if ms == 0 { "forever".into() } else { format_duration_ms(ms) };
        self.optional("retain", retain_ms.map(retain));
        self.text("on_finish", hooks.on_finish.as_deref().unwrap_or(""));
        self.text("on_failure", hooks.on_failure.as_deref().unwrap_or(""));
        self.text("hook_queue", hooks.queue.as_deref().unwrap_or(""));
        self.optional("hook_retries", *hook_retries);
        self.optional("lost_retries", *lost_retries);
    }

    fn optional(&mut self, name: &'static str, value: Option<impl Display>) {
        self.fields.push((name, value.map(|value| value.to_string())));
    }

    /// A user's text is quoted, so that it cannot pass for another part of the detail.
    fn text(&mut self, name: &'static str, text: &str) {
        self.optional(name, (!text.is_empty()).then_some(JsonString(text)));
    }

    fn list(&mut self, name: &'static str, items: impl IntoIterator<Item = impl Display>) {
        let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
        self.text(name, &items.join(","));
    }

    fn duration(&mut self, name: &'static str, millis: Option<u64>) {
        self.optional(name, millis.map(format_duration_ms));
    }

    fn word<T: PartialEq>(&mut self, name: &'static str, words: &[(&str, T)], value: Option<&T>) {
        self.optional(name, words.iter().find(|(_, it)| Some(it) == value).map(|(word, _)| word));
    }
}

fn truncated(value: Option<&str>) -> Box<str> {
    let value = value.unwrap_or("none");
    match value.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...\"", &value[..end]).into(),
        None => value.into(),
    }
}
