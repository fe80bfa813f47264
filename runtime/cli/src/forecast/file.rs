//! Reads and writes the model file of `dtask forecast` (docs/reference/forecast.md).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_core::limits::WORKER_SLOTS_MAX;
use dtask_core::spec::FieldError;
use dtask_core::spec::text::{format_duration_ms, parse_duration_ms, parse_time};
use dtask_explain::forecast::{Arrival, Outcome, Sample};
use dtask_proto::v1;
use dtask_server::convert::calendars::view;
use dtask_server::convert::spec::{invalid_fields, new_task};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::model::{self, Model, Queue, Task, Worker};
use crate::failure::Failure;
use crate::files::declared::Declared;
use crate::files::document::Document;
use crate::files::{SourceFile, calendar, write};

/// The suffix of each outcome, as in `3s/failed`.
const OUTCOMES: [(&str, Outcome); 4] = [
    ("", Outcome::Succeeded),
    ("/failed", Outcome::Failed),
    ("/fatal", Outcome::FailedPermanently),
    ("/timed_out", Outcome::TimedOut),
];

/// The key that merges mappings in YAML, even in quotes. No task has it as an id or requires it as
/// a label.
const MERGE_KEY: &str = "<<";
/// YAML limits a key to 1,024 characters. The name of a task or step is much shorter.
const KEY_BYTES_MAX: usize = 1_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ModelFile {
    #[serde(default)]
    partial: bool,
    #[serde(default)]
    workers: Vec<Worker>,
    #[serde(default)]
    queues: Vec<Queue>,
    #[serde(default)]
    calendars: Vec<Map<String, Value>>,
    #[serde(default)]
    schedules: Vec<Map<String, Value>>,
    #[serde(default)]
    durations: BTreeMap<String, Value>,
    #[serde(default, deserialize_with = "model::present")]
    repeat: Option<Value>,
    #[serde(default, deserialize_with = "model::present")]
    observed: Option<Value>,
    #[serde(default)]
    one_offs: Vec<OneOffs>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OneOffs {
    task: Map<String, Value>,
    arrivals: Vec<Value>,
}

pub(super) fn read(source: &SourceFile) -> Result<Model, Failure> {
    let (document, file) = Document::parse::<ModelFile>(source)?;
    let at = |section, index: usize, error| document.error(&[section, &index.to_string()], error);
    let mut model = Model { partial: file.partial, ..Model::default() };
    for (index, worker) in file.workers.into_iter().enumerate() {
        check_worker(&worker).map_err(|error| at("workers", index, error))?;
        model.workers.push(worker);
    }
    let twice = |field, name: &str| {
        ApiError::invalid(field, format!("{name:?} appears twice"), "remove one of the entries")
    };
    let mut names = BTreeSet::new();
    for (index, queue) in file.queues.into_iter().enumerate() {
        queue.limits().map_err(|error| at("queues", index, error))?;
        if queue.name.is_empty() {
            return Err(at("queues", index, ApiError::invalid("name", "must not be empty", "")));
        } else if !names.insert(queue.name.clone()) {
            return Err(at("queues", index, twice("name", &queue.name)));
        }
        model.queues.push(queue);
    }
    for (index, fields) in file.calendars.into_iter().enumerate() {
        let calendar =
            Document::calendar(&fields.into()).map_err(|it| at("calendars", index, it))?;
        if model.calendars.contains_key(&*calendar.name) {
            return Err(at("calendars", index, twice("calendar", &calendar.name)));
        }
        super::calendars::insert(&mut model.calendars, calendar)?;
    }
    let mut ids = BTreeSet::new();
    for (index, fields) in file.schedules.into_iter().enumerate() {
        let task = schedule(&document, fields).map_err(|error| at("schedules", index, error))?;
        if !ids.insert(task.spec.id.clone()) {
            return Err(at("schedules", index, twice("id", &task.spec.id)));
        }
        model.tasks.push(task);
    }
    for (name, value) in file.durations {
        if name == MERGE_KEY || flow(&json!(name)).len() > KEY_BYTES_MAX {
            let detail = format!("`{name:.40}` cannot be the name of a task");
            let error = ApiError::invalid("body", detail, "use a task's id, ID~STEP or *TYPE");
            return Err(document.error(&["durations"], error));
        }
        let samples = words(&value).and_then(|words| words.iter().map(|it| sample(it)).collect());
        let samples = samples.map_err(|error| document.error(&["durations", &name], api(error)))?;
        model.durations.insert(name.into(), samples);
    }
    let repeat = file.repeat.map(|value| super::span("repeat", &word(&value))).transpose();
    model.repeat = repeat.map_err(|error| document.error(&[], api(error)))?;
    let observed = file.observed.map(|value| parse_duration_ms("observed", &word(&value)));
    let observed = observed.transpose().map_err(|error| document.error(&[], api(error)))?;
    model.observed = observed.map(Duration::from_millis);
    for (index, group) in file.one_offs.into_iter().enumerate() {
        let place = index.to_string();
        let spec = template(&document, group.task);
        model.templates.push(spec.map_err(|it| document.error(&["one_offs", &place, "task"], it))?);
        for (item, value) in group.arrivals.iter().enumerate() {
            model.arrivals.push(arrival(index, value).map_err(|error| {
                document.error(&["one_offs", &place, "arrivals", &item.to_string()], api(error))
            })?);
        }
    }
    Ok(model)
}

fn api(error: FieldError) -> ApiError {
    invalid_fields(&[error])
}

fn check_worker(worker: &Worker) -> Result<(), ApiError> {
    if worker.name.is_empty() {
        Err(ApiError::invalid("name", "must not be empty", ""))
    } else if worker.slots > WORKER_SLOTS_MAX {
        let detail = format!("{} is above the maximum of {WORKER_SLOTS_MAX}", worker.slots);
        Err(ApiError::invalid("slots", detail, "list several workers instead"))
    } else if worker.types.is_empty() {
        Err(ApiError::invalid("types", "must not be empty", "list task types, such as [exec]"))
    } else if worker.labels.contains_key(MERGE_KEY) {
        Err(ApiError::invalid("labels", "no task can require the label `<<`", "remove it"))
    } else {
        Ok(())
    }
}

/// Reads a task whose payloads may be absent.
fn task(document: &Document<'_>, fields: Map<String, Value>) -> Result<Declared, ApiError> {
    let mut declared = document.task(&fields.into())?;
    declared.spec = model::strip(declared.spec);
    Ok(declared)
}

fn schedule(document: &Document<'_>, fields: Map<String, Value>) -> Result<Task, ApiError> {
    let Declared { spec, paused, .. } = task(document, fields)?;
    new_task(spec.clone(), String::new)?;
    if !model::is_schedule(&spec) {
        let hint = "list one-off tasks under `one_offs`";
        return Err(ApiError::invalid("body", "a schedule needs `cron_expr` or `every`", hint));
    }
    Ok(Task { spec, paused: paused.unwrap_or(false), in_backup: false })
}

fn template(document: &Document<'_>, fields: Map<String, Value>) -> Result<v1::TaskSpec, ApiError> {
    let refused = ["id", "at", "every", "cron_expr", "after_task", "paused"];
    if let Some(field) = refused.into_iter().find(|field| fields.contains_key(*field)) {
        let hint = "remove it; `arrivals` says when these tasks are due";
        return Err(ApiError::invalid(field, "is not allowed here", hint));
    }
    let spec = task(document, fields)?.spec;
    new_task(model::with_valid_id(&spec), String::new)?;
    Ok(v1::TaskSpec { id: model::group_name(&spec.r#type), ..spec })
}

fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The items of a list, or a single value.
fn words(value: &Value) -> Result<Vec<String>, FieldError> {
    match value {
        Value::Array(items) if !items.is_empty() => Ok(items.iter().map(word).collect()),
        Value::String(_) | Value::Number(_) => Ok(vec![word(value)]),
        Value::Array(_) | Value::Null | Value::Bool(_) | Value::Object(_) => {
            let detail =
                format!("expected a value or a list of values, but found {:.40}", word(value));
            Err(FieldError::invalid("body", detail, "see docs/reference/forecast.md"))
        }
    }
}

/// Parses an attempt such as `90s` or `3s/failed`.
fn sample(word: &str) -> Result<Sample, FieldError> {
    let (duration, suffix) = word.split_at(word.find('/').unwrap_or(word.len()));
    let duration = Duration::from_millis(parse_duration_ms("body", duration)?);
    let (_, outcome) = OUTCOMES.iter().find(|(name, _)| *name == suffix).ok_or_else(|| {
        let hint = "use /failed, /fatal or /timed_out, or no suffix for a success";
        FieldError::invalid("body", format!("{word:.40} has an unknown outcome"), hint)
    })?;
    Ok(Sample { duration, outcome: *outcome })
}

/// Parses `[TIME, key=KEY, ATTEMPT…]`, in which only the time is required.
fn arrival(template: usize, value: &Value) -> Result<Arrival, FieldError> {
    let words = words(value)?;
    let at = parse_time("body", &words[0], None)?;
    let key = words.get(1).and_then(|word| word.strip_prefix("key="));
    let attempts = words[1 + usize::from(key.is_some())..].iter().map(|word| sample(word));
    let attempts = attempts.collect::<Result<_, _>>()?;
    Ok(Arrival { at, template, key: key.unwrap_or_default().into(), attempts })
}

/// Formats a model without payloads, and with hashed concurrency keys.
pub(super) fn text(model: &Model) -> Result<String, ApiError> {
    let mut model = model.clone();
    model.hash_keys();
    for worker in &mut model.workers {
        worker.labels.remove(MERGE_KEY);
    }
    let mut schedules = Vec::new();
    for task in &model.tasks {
        let mut fields = fields(&task.spec)?;
        if task.paused {
            fields.shift_insert(1, "paused".to_owned(), true.into());
        }
        schedules.push(fields);
    }
    let mut head = Map::new();
    head.extend(model.partial.then(|| ("partial".to_owned(), true.into())));
    head.insert("workers".to_owned(), json!(model.workers));
    head.insert("queues".to_owned(), json!(model.queues));
    if !model.calendars.is_empty() {
        let all = model.calendars.iter().map(|(name, it)| calendar::fields(&view(name, it)));
        head.insert("calendars".to_owned(), all.collect());
    }
    head.insert("schedules".to_owned(), json!(schedules));
    let mut text =
        format!("# A model for `dtask forecast --model`.\n{}", write::document_of(head)?);
    // The long lists are written in flow style, with one line for each task.
    text += if model.durations.is_empty() { "" } else { "durations:\n" };
    for (name, samples) in &model.durations {
        let samples: Vec<_> = samples.iter().map(sample_text).collect();
        let _ = writeln!(text, "  {}: [{}]", flow(&json!(name)), samples.join(", "));
    }
    for (name, span) in [("repeat", model.repeat), ("observed", model.observed)] {
        if let Some(span) = span {
            let _ = writeln!(text, "{name}: {}", format_duration_ms(span.as_millis() as u64));
        }
    }
    let mut groups: BTreeMap<usize, String> = BTreeMap::new();
    for Arrival { at, template, key, attempts } in &model.arrivals {
        let key = (!key.is_empty()).then(|| json!(format!("key={key}")).to_string());
        let words = [format!("\"{at}\"")].into_iter().chain(key);
        let words: Vec<_> = words.chain(attempts.iter().map(sample_text)).collect();
        let _ = writeln!(groups.entry(*template).or_default(), "  - [{}]", words.join(", "));
    }
    text += if groups.is_empty() { "" } else { "one_offs:\n" };
    for (template, arrivals) in groups {
        let mut task = fields(&model::with_valid_id(&model.templates[template]))?;
        task.shift_remove("id");
        let _ = write!(text, "- task: {}\n  arrivals:\n{arrivals}", flow(&task.into()));
    }
    Ok(text)
}

/// Formats a value as JSON, and escapes the characters that YAML forbids or reads as line ends.
fn flow(value: &Value) -> String {
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
            format!("\\u{:04x}", u32::from(c))
        }
        c => c.to_string(),
    };
    value.to_string().chars().map(escape).collect()
}

/// The fields of a task that differ from their defaults, without the placeholder payloads.
fn fields(spec: &v1::TaskSpec) -> Result<Map<String, Value>, ApiError> {
    let mut fields = write::fields(spec)?;
    fields.shift_remove("payload");
    let steps = fields.get_mut("steps").and_then(Value::as_array_mut).into_iter().flatten();
    steps.filter_map(Value::as_object_mut).for_each(|step| drop(step.shift_remove("payload")));
    Ok(fields)
}

fn sample_text(sample: &Sample) -> String {
    let suffix = OUTCOMES.iter().find(|(_, outcome)| *outcome == sample.outcome);
    let duration = format_duration_ms(sample.duration.as_millis() as u64);
    format!("{duration}{}", suffix.map_or("", |(suffix, _)| suffix))
}
