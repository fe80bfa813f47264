//! Finds the CronJobs in Kubernetes manifests, and converts their schedules and policies.

mod docker;
mod pod;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::BTreeSet;

use clap::Args;
use dtask_proto::v1;
use serde_json::{Map, Value};

use super::fields::{self, Fields};
use super::notes::Notes;
use super::report::{self, Entry, Report};
use super::{names, schedule};
use crate::failure::Failure;
use crate::files::input::{self, Foreign, ForeignError};

const HEADER: &str = "\
Written by `dtask import k8s`. These fields keep the behavior of Kubernetes; remove one to get DTask's default:
  overlap                      from concurrencyPolicy; by default an overlapping run is skipped
  max_retries, backoff_*       from backoffLimit; by default a run is retried 3 times, first after 1s
  dst_gap, dst_fold            a time that daylight saving skips does not run, and a repeated one runs twice";

const WORKER_NOTE: &str = "DTask does not start containers: a command runs directly on a worker \
    (`dtask work --allow-exec`), with the worker's files, user and network";

const DOCKER_NOTE: &str = "a command runs `docker run` on a worker (`dtask work --allow-exec`)";

const LIMITS_NOTE: &str = "It is stopped after 24h unless it has a `timeout`, and a missed fire time \
    runs however late it is unless it has `catch_up`";

const STATUS_NOTE: &str = "fields that the API server maintains are not carried over: `status`, \
    `uid`, `resourceVersion`, `generation`, `creationTimestamp`, `selfLink` and `managedFields`";
const SERVER_METADATA: [&str; 6] =
    ["uid", "resourceVersion", "generation", "creationTimestamp", "selfLink", "managedFields"];

/// The fields of a CronJob and of its Job that only tell Kubernetes how to manage its own objects.
const HARMLESS: [&str; 7] = [
    "successfulJobsHistoryLimit",
    "failedJobsHistoryLimit",
    "ttlSecondsAfterFinished",
    "podReplacementPolicy",
    "selector",
    "manualSelector",
    "managedBy",
];

const HINT: &str = "pass CronJob manifests, or the output of `kubectl get cronjobs -A -o yaml`";

/// The defaults of a Job: 6 retries, with a delay that starts at 10 s and doubles up to 6 minutes.
const BACKOFF_LIMIT: u32 = 6;
const BACKOFF_BASE_MS: i64 = 10_000;
const BACKOFF_MAX_MS: i64 = 360_000;

/// The options that say how a container becomes a command.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct ContainerOptions {
    /// Run each container in its image with `docker run`, which also works without a `command`
    #[arg(long)]
    pub(super) docker: bool,
    /// Take the `args` of a container without a `command` as its command, which is right if the
    /// image has no entrypoint
    #[arg(long, conflicts_with = "docker")]
    pub(super) args_as_command: bool,
}

/// Converts the CronJobs in YAML or JSON manifests. `timezone` is the controller manager's zone.
/// Fails if the text contains no CronJob and is not an empty list.
pub(super) fn import(
    text: &str,
    timezone: &str,
    options: ContainerOptions,
) -> Result<Report, Failure> {
    let documents = documents(text)?;
    let error = fields::api_error(documents.iter().map(|document| &document.value));
    let mut hidden = Vec::new();
    let repeats = repeated_keys(&documents, &mut hidden);
    let mut found = InputObjects::default();
    for document in documents {
        found.add(document.value, "");
    }
    report::check_count(found.cron_jobs.len().max(found.others.len()))?;
    if found.cron_jobs.is_empty() && !(found.has_list && found.others.is_empty()) {
        let detail = match found.others.first() {
            Some(first) if error.is_empty() => format!("; its first object is {first}"),
            _ => error,
        };
        let detail = repeats.iter().take(1).fold(detail, |detail, it| format!("{detail}; {it}"));
        return Err(Failure::usage(format!("the input contains no CronJob{detail}")).hint(HINT));
    }
    let place = if options.docker { DOCKER_NOTE } else { WORKER_NOTE };
    let mut report = Report::new(HEADER, &[&format!("{place}. {LIMITS_NOTE}"), STATUS_NOTE]);
    report.notes.extend(repeats);
    report.losses.jobs = hidden;
    if !found.others.is_empty() {
        let others = found.others.join(", ");
        report.notes.push(format!("objects other than CronJobs are not carried over: {others}"));
    }
    for (number, object) in (1_usize..).zip(found.cron_jobs) {
        let text = |section: &str, key: &str| object.get(section)?[key].as_str();
        let label = match (text("metadata", "namespace"), text("metadata", "name")) {
            (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
            (None, Some(name)) => name.to_owned(),
            (_, None) => format!("CronJob {number}"),
        };
        let source = text("spec", "schedule").map(|it| format!("schedule: {it}"));
        let users = object.get("spec").map(users_of).unwrap_or_default();
        let (mut notes, mut paused) = (Notes::default(), false);
        let task = convert(Fields::new(object), timezone, options, &mut paused, &mut notes);
        let source = source.unwrap_or_default();
        report.push(Entry { source, notes, paused, users, ..Entry::new(label, task) })?;
    }
    Ok(report)
}

/// The users that a CronJob's `spec` sets for its pod or its containers.
fn users_of(spec: &Value) -> Vec<String> {
    let pod = &spec["jobTemplate"]["spec"]["template"]["spec"];
    let lists = ["initContainers", "containers"].map(|list| pod[list].as_array());
    let parts = lists.into_iter().flatten().flatten().chain([pod]);
    let users = parts.map(|it| &it["securityContext"]["runAsUser"]).filter(|it| !it.is_null());
    users.map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned)).collect()
}

fn documents(text: &str) -> Result<Vec<Foreign>, Failure> {
    let documents = match input::json_documents(text) {
        Err(ForeignError::Syntax { .. }) => input::yaml_documents(text),
        json => json,
    };
    documents.map_err(|error| match error {
        ForeignError::Limit(error) => Failure::usage(error),
        ForeignError::Syntax { detail, hint } => {
            let helm = "if this is a Helm chart, render it first with `helm template`";
            let hint = match hint.as_str() {
                _ if text.contains("{{") => helm,
                "" => HINT,
                cause => cause,
            };
            Failure::usage(format!("cannot read the manifests: {detail}")).hint(hint)
        }
    })
}

/// A note for each document with repeated keys. Adds those that hide an object to `hidden`.
fn repeated_keys(documents: &[Foreign], hidden: &mut Vec<(String, String)>) -> Vec<String> {
    let mut notes = Vec::new();
    for (number, Foreign { value, repeated }) in (1_usize..).zip(documents) {
        let paths = repeated.iter().map(|path| path.strip_prefix('.').unwrap_or(path));
        let paths: BTreeSet<&str> = paths.collect();
        if paths.is_empty() {
            continue;
        }
        let name = value["metadata"]["name"].as_str().map(|name| format!(" ({name})"));
        let effect = match paths.contains("kind") {
            true => "a `---` seems to be missing, so only its last object is read",
            false => "the last value is used, as in kubectl",
        };
        if paths.contains("kind") {
            hidden.push((format!("document {number}"), effect.to_owned()));
        }
        let (name, paths) = (name.unwrap_or_default(), Vec::from_iter(paths).join("`, `"));
        notes.push(format!("document {number}{name} has `{paths}` more than once; {effect}"));
    }
    if documents.iter().map(|it| it.repeated.len()).sum::<usize>() == input::MAX_REPEATED {
        notes.push(format!("only the first {} repeated keys are listed", input::MAX_REPEATED));
    }
    notes
}

/// The objects of the input, with lists flattened.
#[derive(Default)]
struct InputObjects {
    cron_jobs: Vec<Map<String, Value>>,
    /// The kind and name of every other object.
    others: Vec<String>,
    has_list: bool,
}

impl InputObjects {
    /// The items of a typed list such as `CronJobList` have no `kind`, so the list supplies it.
    fn add(&mut self, mut value: Value, default_kind: &str) {
        let kind = value["kind"].as_str().unwrap_or(default_kind).to_owned();
        let is_batch = value["apiVersion"].as_str().is_none_or(|it| it.starts_with("batch/"));
        if let Some(item_kind) = kind.strip_suffix("List")
            && let Some(items) = value.get_mut("items")
        {
            self.has_list = true;
            return self.add(items.take(), item_kind);
        }
        match value {
            Value::Null => {}
            Value::Array(items) => items.into_iter().for_each(|item| self.add(item, default_kind)),
            Value::Object(object) if kind == "CronJob" && is_batch => self.cron_jobs.push(object),
            _ if kind.is_empty() => self.others.push("a document without `kind`".to_owned()),
            other => {
                let name = other["metadata"]["name"].as_str().unwrap_or("without a name");
                self.others.push(match other["apiVersion"].as_str() {
                    Some(version) => format!("{kind} {name} ({version})"),
                    None => format!("{kind} {name}"),
                });
            }
        }
    }
}

fn convert(
    mut cron_job: Fields,
    default_zone: &str,
    options: ContainerOptions,
    paused: &mut bool,
    notes: &mut Notes,
) -> Result<v1::TaskSpec, String> {
    cron_job.skip(&["apiVersion", "kind", "status"]);
    let mut spec = cron_job.object("spec")?;
    let mut task = read_schedule(&mut spec, default_zone, notes)?;
    read_metadata(cron_job.object("metadata")?, &mut task, notes)?;

    let overlap = match spec.text("concurrencyPolicy")?.as_str() {
        "" | "Allow" => v1::Overlap::Allow,
        "Replace" => v1::Overlap::CancelRunning,
        "Forbid" => {
            notes.push(
                "`concurrencyPolicy: Forbid` is imported as DTask's default, `overlap: skip`. \
                 Kubernetes can start the skipped run once the previous one ends; `overlap: \
                 buffer_latest` does that"
                    .to_owned(),
            );
            v1::Overlap::Skip
        }
        other => {
            return Err(format!(
                "`spec.concurrencyPolicy` must be Allow, Forbid or Replace, not {other:?}"
            ));
        }
    };
    task.overlap = overlap.into();
    task.catch_up = millis(&mut spec, "startingDeadlineSeconds")?;
    *paused = spec.flag("suspend")?;
    if *paused {
        notes.push("the CronJob is suspended, so it is imported with `paused: true`".to_owned());
    }

    let mut job = template_spec(spec.object("jobTemplate")?, notes)?;
    task.max_retries = Some(job.number("backoffLimit")?.unwrap_or(BACKOFF_LIMIT));
    if task.max_retries != Some(0) {
        (task.backoff_base, task.backoff_max) = (Some(BACKOFF_BASE_MS), Some(BACKOFF_MAX_MS));
    }
    task.deadline = millis(&mut job, "activeDeadlineSeconds")?;
    if task.deadline.is_some() {
        notes.push(
            "`activeDeadlineSeconds` is imported as `deadline`, which counts from the fire time \
             rather than from the start of the Job, so a late run has less time"
                .to_owned(),
        );
    }
    for key in ["parallelism", "completions"] {
        match job.number(key)? {
            None | Some(1) => {}
            Some(0) => return Err(format!("`{}` is 0, so no pod ever runs", job.path(key))),
            Some(count) => notes.drop_field(
                key,
                format!(
                    "`{}` ({count}) is not carried over: each run executes the command once",
                    job.path(key)
                ),
            ),
        }
    }
    if job.flag("suspend")? {
        return Err(format!("`{}` is true, so no pod ever runs", job.path("suspend")));
    }
    if !matches!(job.text("completionMode")?.as_str(), "" | "NonIndexed") {
        let text = "`completionMode` is not carried over: the command gets no index";
        notes.drop_field("completionMode", text.to_owned());
    }
    let mut pod = template_spec(job.object("template")?, notes)?;
    // A pod's own deadline limits one attempt. Without it, the Job's replaces the default of 24h.
    task.timeout = millis(&mut pod, "activeDeadlineSeconds")?.or(task.deadline);
    pod::read(pod, options, &mut task, notes)?;
    for fields in [job, spec, cron_job] {
        fields.finish(&HARMLESS, notes);
    }
    Ok(task)
}

fn read_schedule(
    spec: &mut Fields,
    default_zone: &str,
    notes: &mut Notes,
) -> Result<v1::TaskSpec, String> {
    let (text, field_zone) = (spec.text("schedule")?, spec.text("timeZone")?);
    let (inline_zone, text) = schedule::split_zone(&text);
    if text.is_empty() {
        return Err("`spec.schedule` is missing".to_owned());
    }
    let field_zone = Some(field_zone.as_str()).filter(|zone| !zone.is_empty());
    if let (Some(inline), Some(field)) = (inline_zone, field_zone)
        && inline != field
    {
        return Err(format!(
            "`spec.schedule` names the zone {inline}, but `spec.timeZone` is {field}"
        ));
    }
    let zone = inline_zone.or(field_zone);
    let task = schedule::robfig(text, 5, zone.unwrap_or(default_zone), &mut notes.texts)?;
    match (task.every, zone) {
        (Some(_), Some(_)) => notes.push("`timeZone` is not carried over: @every has no zone".into()),
        (None, None) => notes.push(format!(
            "the CronJob has no `timeZone`, so the schedule uses {default_zone}; pass `--timezone` if \
             the controller manager has another zone"
        )),
        (Some(_), None) | (None, Some(_)) => {}
    }
    Ok(task)
}

fn read_metadata(
    mut metadata: Fields,
    task: &mut v1::TaskSpec,
    notes: &mut Notes,
) -> Result<(), String> {
    let (name, namespace) = (metadata.text("name")?, metadata.text("namespace")?);
    if name.is_empty() {
        return Err("`metadata.name` is missing".to_owned());
    }
    // Kubernetes names cannot contain a colon, so ids of different namespaces cannot collide.
    let full_name = match namespace.as_str() {
        "" | "default" => name,
        namespace => format!("{namespace}:{name}"),
    };
    task.id = names::id(&full_name);
    if task.id != full_name {
        names::set_name(task, &full_name, &mut notes.texts);
    }
    let namespace = (!namespace.is_empty()).then(|| ("namespace".to_owned(), namespace));
    names::add_tags(task, namespace.into_iter().chain(metadata.pairs("labels")?), &mut notes.texts);
    metadata.skip(&SERVER_METADATA);
    metadata.finish_description(notes);
    Ok(())
}

/// The `spec` of a Job or pod template. Its other fields are reported as not carried over.
fn template_spec(mut template: Fields, notes: &mut Notes) -> Result<Fields, String> {
    let spec = template.object("spec")?;
    let mut metadata = template.object("metadata")?;
    metadata.skip(&SERVER_METADATA);
    metadata.finish_description(notes);
    template.finish(&[], notes);
    Ok(spec)
}

fn millis(fields: &mut Fields, key: &str) -> Result<Option<i64>, String> {
    Ok(fields.number(key)?.map(|seconds| i64::from(seconds) * 1_000))
}
