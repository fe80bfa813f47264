//! Jobs of Dkron, as its API answers them. Its expressions have seconds, and are read by Go's robfig/cron,
//! which treats clocks that change, and steps in the two day fields, in its own way.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dtask_core::spec::cron::Expression;
use dtask_core::spec::draft::check_id;
use dtask_core::spec::zone;
use dtask_core::time::Timestamp;
use dtask_proto::json::{duration, moment};
use dtask_proto::v1;
use dtask_runtime::api::exec::EXEC;
use serde_json::{Map, Value, json};

use super::Entry;
use super::names::Names;
use crate::fail::Failure;
use crate::files::write;

/// What is true of all of them.
pub(super) const HEAD: &str = "\
Written by `dtask import dkron`. Where Dkron does otherwise than DTask, a task says Dkron's way:
  misfire: skip    what came due while nobody led is forgotten; by default the latest runs late
  overlap: allow   it starts beside a run that goes on; by default that time is skipped
  dst_gap, dst_fold   nothing runs in the hour that spring skips, all of it twice in autumn's
Take such a line out to have the default. Other than with Dkron, a job runs on one worker
(`dtask work --allow-exec`); it is stopped after 24h, unless `timeout` says otherwise; a retry waits, 1s
at first; and `every` counts from when the task was accepted. Owners and metadata are left out.";

/// Every job of a list, or the one that there is.
///
/// # Errors
/// It is no JSON.
pub(super) fn entries(text: &str, zone: &str, now: Timestamp) -> Result<Vec<Entry>, Failure> {
    let jobs: Value = serde_json::from_str(text).map_err(|error| {
        Failure::usage(format!("the jobs are no JSON: {error}"))
            .hint("GET /v1/jobs of a Dkron server answers them")
    })?;
    let jobs = match jobs {
        Value::Array(jobs) => jobs,
        job => vec![job],
    };
    let mut names = Names::default();
    let entry = |job: &Value| {
        let mut notes = Vec::new();
        let task = task(job, zone, now, &mut names, &mut notes);
        let source = match &task {
            Ok(task) if job["disabled"] == true => write::document(task).ok(),
            _ => None,
        };
        match source {
            Some(source) => Entry { source, notes, task: Err("it is disabled".to_owned()) },
            None => Entry { source: shown(job), notes, task },
        }
    };
    Ok(jobs.iter().map(entry).collect())
}

/// What somebody wrote of a job, without what Dkron counts.
fn shown(job: &Value) -> String {
    let told = ["name", "schedule", "parent_job", "executor", "executor_config"];
    let told = told.iter().filter(|key| !job[**key].is_null() && job[**key] != "");
    let told: Map<_, _> = told.map(|key| ((*key).to_owned(), job[*key].clone())).collect();
    Value::from(told).to_string()
}

fn text<'a>(job: &'a Value, key: &str) -> &'a str {
    job[key].as_str().unwrap_or_default()
}

fn task(
    job: &Value,
    zone: &str,
    now: Timestamp,
    names: &mut Names,
    notes: &mut Vec<String>,
) -> Result<v1::TaskSpec, String> {
    let name = text(job, "name");
    let id = names.of(name);
    let display = text(job, "displayname");
    let name = if display.is_empty() && check_id("id", name).is_err() { name } else { display };
    let when = schedule(job, zone, now)?;
    let payload = command(job, notes)?;
    differences(job, notes);
    let recurring = when.at.is_none();
    let timeout = match text(&job["executor_config"], "timeout") {
        "" => None,
        timeout => Some(duration::parse(timeout)?),
    };
    Ok(v1::TaskSpec {
        id,
        name: name.to_owned(),
        r#type: EXEC.to_owned(),
        payload: payload.to_string().into(),
        misfire: if recurring { v1::Misfire::Skip.into() } else { 0 },
        overlap: match text(job, "concurrency") {
            "forbid" => 0,
            _ if recurring => v1::Overlap::Allow.into(),
            _ => 0,
        },
        max_retries: Some(job["retries"].as_u64().and_then(|n| n.try_into().ok()).unwrap_or(0)),
        timeout,
        ..when
    })
}

/// When a job runs, in a task that says nothing else.
fn schedule(job: &Value, zone: &str, now: Timestamp) -> Result<v1::TaskSpec, String> {
    let when = text(job, "schedule").trim();
    let none = v1::TaskSpec::default();
    let parent = text(job, "parent_job");
    if !parent.is_empty() {
        return Err(format!("it ran after the job {parent}, and DTask has no such order"));
    }
    if when.is_empty() || when == "@manually" {
        return Err("it ran only when somebody asked: so does `dtask submit`".to_owned());
    }
    if let Some(period) = when.strip_prefix("@every ") {
        return Ok(v1::TaskSpec { every: Some(duration::parse(period.trim())?), ..none });
    }
    if let Some(at) = when.strip_prefix("@at ") {
        let at = moment::parse(at.trim())?;
        return match at > now.as_micros() {
            true => Ok(v1::TaskSpec { at: Some(at), ..none }),
            false => Err("its time has passed".to_owned()),
        };
    }
    let cron_expr = match when {
        "@minutely" => "* * * * *".to_owned(),
        when => days(when),
    };
    let named = text(job, "timezone");
    let zone = if named.is_empty() { zone } else { named };
    // Where both follow real time DTask's default is the same.
    let fixed = Expression::parse(&cron_expr).is_ok_and(|it| !it.follows_real_time());
    let (dst_gap, dst_fold) = match fixed && zone != zone::UTC {
        true => (v1::DstGap::Skip.into(), v1::DstFold::Both.into()),
        false => (0, 0),
    };
    Ok(v1::TaskSpec { cron_expr, timezone: zone.to_owned(), dst_gap, dst_fold, ..none })
}

/// To DTask a day field that begins with `*` must fit together with the other one. To robfig/cron it must
/// not once it has a step: so it is written as the range that it is.
fn days(expr: &str) -> String {
    let mut fields: Vec<_> = expr.split_whitespace().map(str::to_owned).collect();
    if let [_, _, _, of_month, _, of_week] = &mut fields[..] {
        for (field, all) in [(of_month, "1-31/"), (of_week, "0-6/")] {
            if let Some(step) = field.strip_prefix("*/").filter(|step| *step != "1") {
                *field = format!("{all}{step}");
            }
        }
    }
    fields.join(" ")
}

/// The payload of an exec task.
fn command(job: &Value, notes: &mut Vec<String>) -> Result<Value, String> {
    let config = &job["executor_config"];
    let executor = text(job, "executor");
    if executor != "shell" {
        return Err(format!(
            "its executor is {executor:?}: `dtask work --handler` runs a program for it"
        ));
    }
    let command = text(config, "command");
    let mut payload = Map::new();
    let argv = match text(config, "shell") {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => json!(["/bin/sh", "-c", command]),
        _ => words(command)?.into(),
    };
    payload.insert("argv".to_owned(), argv);
    let env = text(config, "env").split(',').filter_map(|pair| pair.split_once('='));
    let env: Map<_, _> = env.map(|(name, value)| (name.to_owned(), json!(value))).collect();
    if !env.is_empty() {
        payload.insert("env".to_owned(), env.into());
    }
    if !text(config, "cwd").is_empty() {
        payload.insert("cwd".to_owned(), config["cwd"].clone());
    }
    if !text(config, "payload").is_empty() {
        let input = STANDARD.decode(text(config, "payload")).ok().map(String::from_utf8);
        let input = input.and_then(Result::ok).ok_or("its input is no text")?;
        payload.insert("stdin".to_owned(), input.into());
    }
    if !text(config, "su").is_empty() {
        notes.push(format!("It ran as the user {}.", text(config, "su")));
    }
    Ok(payload.into())
}

/// What a task cannot say.
fn differences(job: &Value, notes: &mut Vec<String>) {
    let nodes = job["tags"].as_object().into_iter().flatten();
    let nodes: Vec<_> =
        nodes.map(|(tag, of)| format!("{tag}={}", of.as_str().unwrap_or(""))).collect();
    notes.push(match nodes.is_empty() {
        true => "It ran on every node at once; here one worker runs it.".to_owned(),
        false => format!(
            "It ran on nodes with {}; here on one worker. A `queue` that only some of them serve says which.",
            nodes.join(" and ")
        ),
    });
    if let Some(processors) = job["processors"].as_object().filter(|it| !it.is_empty()) {
        let names: Vec<_> = processors.keys().map(String::as_str).collect();
        notes.push(format!("Its output went to: {}.", names.join(", ")));
    }
    if let Some(until) = job["expires_at"].as_str() {
        notes.push(format!("It ended at {until}; here it goes on."));
    }
    if job["ephemeral"] == true {
        notes.push("It was deleted after its first success; here it goes on.".to_owned());
    }
}

/// A command's words as a shell takes them apart, which does nothing else with them.
fn words(command: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(chars.next()),
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    match quote {
        Some(open) => Err(format!("a quote {open} of its command has no end")),
        None => Ok(words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{Source, read};
    use crate::import::written;

    fn import(jobs: &Value) -> (String, Vec<v1::TaskSpec>) {
        let now = Timestamp::from_seconds(1_767_603_600);
        let entries = entries(&jobs.to_string(), "Europe/Paris", now).expect("JSON");
        let (text, _) = written("", entries);
        let source = Source { name: "dkron.yaml".to_owned(), text: text.clone() };
        let tasks = read::tasks(&[source]).unwrap_or_else(|wrong| panic!("{wrong}\n{text}"));
        (text, tasks)
    }

    fn job(name: &str, schedule: &str, more: Value) -> Value {
        let mut job = json!({
            "id": name, "name": name, "displayname": "", "timezone": "", "schedule": schedule,
            "owner": "ann", "success_count": 7, "disabled": false, "tags": null, "metadata": null,
            "retries": 0, "dependent_jobs": null, "parent_job": "", "processors": null,
            "concurrency": "allow", "executor": "shell", "expires_at": null,
            "executor_config": {"command": "/opt/run 'a b' c\\ d", "shell": "false"},
        });
        job.as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().unwrap_or_default());
        job
    }

    #[test]
    fn a_job_becomes_a_task_that_says_what_dkron_did() {
        let more = json!({"retries": 2, "tags": {"role": "web:1"}, "processors": {"log": {}}});
        let (text, _) = import(&json!([job("nightly", "0 30 2 * * *", more)]));
        let expected = "\n---\n# It ran on nodes with role=web:1; here on one worker. A `queue` that \
                        only some of them serve says which.\n# Its output went to: log.\n\
                        id: nightly\ncron_expr: 0 30 2 * * *\ntimezone: Europe/Paris\n\
                        dst_gap: skip\ndst_fold: both\nmisfire: skip\noverlap: allow\ntype: exec\n\
                        payload:\n  argv:\n  - /opt/run\n  - a b\n  - c d\nmax_retries: 2\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn each_kind_of_schedule_keeps_its_meaning() {
        let (text, tasks) = import(&json!([
            job("a", "@every 1h30m0s", json!({"concurrency": "forbid"})),
            job("b", "@at 2030-01-02T15:04:00Z", json!({})),
            job("c", "@minutely", json!({"timezone": "Asia/Tokyo"})),
            job("d", "0 0 9 */2 * 1", json!({"timezone": "UTC"})),
        ]));
        assert_eq!(tasks.len(), 4, "{text}");
        assert_eq!((tasks[0].every, tasks[0].overlap), (Some(5_400_000), 0));
        assert!(tasks[1].at.is_some());
        assert_eq!((&*tasks[2].cron_expr, &*tasks[2].timezone), ("* * * * *", "Asia/Tokyo"));
        assert_eq!(tasks[2].dst_gap, 0);
        assert_eq!(tasks[3].cron_expr, "0 0 9 1-31/2 * 1");
    }

    #[test]
    fn what_cannot_be_carried_over_stays_as_a_comment_with_the_reason() {
        let (text, tasks) = import(&json!([
            job("a", "@manually", json!({})),
            job("b", "", json!({"parent_job": "a"})),
            job("c", "@at 2020-01-02T15:04:00Z", json!({})),
            job("d", "@daily", json!({"executor": "http"})),
            job("e", "@daily", json!({"disabled": true})),
            job("f", "0 ~ * * * *", json!({})),
        ]));
        assert!(tasks.is_empty(), "{text}");
        for why in ["only when somebody asked", "after the job a", "has passed", "\"http\""] {
            assert!(text.contains(why), "{why}: {text}");
        }
        assert!(text.contains("it is disabled\n#   id: e\n#   cron_expr: '@daily'\n"), "{text}");
        assert_eq!(text.matches("Not carried over").count(), 6, "{text}");
    }
}
