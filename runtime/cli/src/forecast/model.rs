//! The input of a forecast in the API's types, and its conversion to the engine's model.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_client::api::{ApiError, exec, http};
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::role::{self, Role};
use dtask_core::spec::workflows::steps;
use dtask_core::state::LimitsPatch;
use dtask_explain::forecast::{self as engine, Arrival, Sample};
use dtask_proto::v1;
use dtask_server::convert::limits::parse_limits;
use dtask_server::convert::spec::new_task;
use serde::{Deserialize, Deserializer, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::failure::Failure;
use crate::files;

/// The prefix of a concurrency key that was replaced by its hash.
const HASHED: &str = "hash-";

/// The workload and capacity of a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub workers: Vec<Worker>,
    pub queues: Vec<Queue>,
    pub calendars: Calendars,
    /// The schedules, and the one-off tasks of task files.
    pub tasks: Vec<Task>,
    /// The attempts to draw from, by task id, `ID~STEP` or `*TYPE`.
    pub durations: BTreeMap<Box<str>, Vec<Sample>>,
    /// The definitions that arrivals share. The id is the name under which they are reported.
    pub templates: Vec<v1::TaskSpec>,
    pub arrivals: Vec<Arrival>,
    /// The period at which the arrivals repeat.
    pub repeat: Option<Duration>,
    /// How far back the history of one-off tasks reached, if that was less than `repeat`.
    pub observed: Option<Duration>,
    /// Whether the history that the model was learned from was incomplete.
    pub partial: bool,
    /// With a backup: the ids of its tasks that a what-if deletes.
    pub removed: Vec<Box<str>>,
}

#[derive(Clone, Debug)]
pub(super) struct Task {
    /// The result of [`strip`].
    pub spec: v1::TaskSpec,
    pub paused: bool,
    /// Whether the backup already has the task in this form.
    pub in_backup: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Worker {
    pub name: String,
    pub slots: u32,
    pub types: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Queue {
    pub name: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// `None` means no limit, as in the API.
    #[serde(default = "default_per_key")]
    pub per_key: Option<u32>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub key_rate: Option<String>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ordered: bool,
}

/// Reads an optional field, but refuses one without a value, which is usually a mistake.
pub(super) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

const fn default_per_key() -> Option<u32> {
    Some(1)
}

impl Queue {
    pub(super) fn unlimited(name: String) -> Self {
        v1::Queue { name, per_key: default_per_key(), ..v1::Queue::default() }.into()
    }

    /// A patch that sets or removes every limit.
    pub(super) fn limits(&self) -> Result<LimitsPatch, ApiError> {
        parse_limits(&files::queue::request(&self.view()))
    }

    /// The name and limits as the cluster would return them.
    pub(super) fn view(&self) -> v1::Queue {
        let Self { name, concurrency, rate, per_key, key_rate, burst, ordered, .. } = self.clone();
        let empty = v1::Queue::default();
        v1::Queue { name, concurrency, rate, per_key, key_rate, burst, ordered, ..empty }
    }
}

impl From<v1::Queue> for Queue {
    fn from(queue: v1::Queue) -> Self {
        let v1::Queue { name, concurrency, rate, per_key, key_rate, burst, ordered, .. } = queue;
        let paused = queue.paused.is_some();
        Self { name, paused, concurrency, rate, per_key, key_rate, burst, ordered }
    }
}

impl Model {
    /// The definitions of all tasks and templates.
    pub(super) fn specs(&self) -> impl Iterator<Item = &v1::TaskSpec> {
        self.tasks.iter().map(|task| &task.spec).chain(&self.templates)
    }

    /// Replaces every concurrency key by its hash, because keys often identify customers.
    pub(super) fn hash_keys(&mut self) {
        self.tasks.iter_mut().map(|task| &mut task.spec).for_each(hash_keys);
        self.templates.iter_mut().for_each(hash_keys);
        self.arrivals.iter_mut().for_each(|arrival| arrival.key = hash(&arrival.key).into());
    }

    pub(super) fn to_engine(&self) -> Result<engine::Model, Failure> {
        let mut model = engine::Model {
            removed: self.removed.clone(),
            calendars: self.calendars.clone(),
            arrivals: self.arrivals.clone(),
            arrivals_repeat: self.repeat,
            durations: self.durations.clone(),
            ..engine::Model::default()
        };
        for Task { spec, paused, .. } in self.tasks.iter().filter(|task| !task.in_backup) {
            let task = new_task(spec.clone(), String::new)?;
            model.tasks.push(engine::ModelTask { task, paused: *paused });
        }
        for spec in &self.templates {
            let mut task = new_task(with_valid_id(spec), String::new)?;
            task.id = spec.id.as_str().into();
            model.templates.push(task);
        }
        for queue in &self.queues {
            let (name, paused) = (queue.name.as_str().into(), queue.paused);
            // The empty name is the whole cluster, which has no limits.
            let limits =
                if queue.name.is_empty() { LimitsPatch::default() } else { queue.limits()? };
            model.queues.push(engine::ModelQueue { name, paused, limits });
        }
        let boxed = |names: &[String]| names.iter().map(|name| name.as_str().into()).collect();
        for worker in self.workers.iter().filter(|worker| worker.slots > 0) {
            let labels = worker.labels.iter().map(|(name, value)| format!("{name}={value}").into());
            model.workers.push(engine::ModelWorker {
                name: worker.name.as_str().into(),
                slots: worker.slots,
                kinds: boxed(&worker.types),
                queues: boxed(&worker.queues),
                labels: labels.collect(),
            });
        }
        Ok(model)
    }
}

/// A hashed key stays as it is, so the keys of task files still match those of a saved model.
fn hash(key: &str) -> String {
    let is_hash = |rest: &str| rest.len() == 12 && rest.bytes().all(|it| it.is_ascii_hexdigit());
    match key.is_empty() || key.strip_prefix(HASHED).is_some_and(is_hash) {
        true => key.to_owned(),
        false => format!("{HASHED}{:012x}", xxh3_64(key.as_bytes()) >> 16),
    }
}

pub(super) fn hash_keys(spec: &mut v1::TaskSpec) {
    spec.key = hash(&spec.key);
    spec.steps.iter_mut().for_each(|step| step.key = hash(&step.key));
}

/// The name under which the one-off tasks of a type are reported.
pub(super) fn group_name(kind: &str) -> String {
    format!("*{}", if kind.is_empty() { steps::KIND } else { kind }.replace('~', "-"))
}

/// A copy of a template that passes validation, which the name of a group does not.
pub(super) fn with_valid_id(template: &v1::TaskSpec) -> v1::TaskSpec {
    v1::TaskSpec { id: "one-off".to_owned(), ..template.clone() }
}

/// The payload that stands for every payload of a type. The built-in types require a valid one.
pub(super) fn placeholder(kind: &str) -> &'static str {
    match kind {
        exec::EXEC => r#"{"argv":["true"]}"#,
        http::HTTP => r#"{"url":"http://example.invalid/"}"#,
        _ => "",
    }
}

/// Removes payloads, URLs and other free text, none of which affects when a task runs.
pub(super) fn strip(mut spec: v1::TaskSpec) -> v1::TaskSpec {
    spec.payload = Bytes::from(placeholder(&spec.r#type));
    spec.steps.iter_mut().for_each(|step| step.payload = placeholder(&step.r#type).into());
    // A forecast does not model hooks, for which it has no durations.
    (spec.on_finish, spec.on_failure, spec.hook_queue, spec.hook_retries) = Default::default();
    let (name, tags, notify, traceparent, tracestate) = Default::default();
    let (retain, late_after) = (None, None);
    v1::TaskSpec { name, tags, notify, traceparent, tracestate, retain, late_after, ..spec }
}

pub(super) fn is_schedule(spec: &v1::TaskSpec) -> bool {
    spec.every.is_some() || !spec.cron_expr.is_empty()
}

/// The task or group that a row of the report belongs to. The row of a step is `ID~STEP`. The
/// id of a hook or a notification has that form too, but a child or compensation is its own task.
pub(super) fn owner_of(row: &str) -> &str {
    let is_own = |id: &&str| Role::of(id).is_created_by_function();
    Some(row).filter(is_own).unwrap_or_else(|| role::root_of(row))
}
